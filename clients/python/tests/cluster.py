"""A real cluster on free loopback ports."""

import contextlib
import json
import os
import random
import signal
import socket
import subprocess
import time

from coterie_client import Client, CoterieError, Credentials

# Generous, because the tests share their machine. No passing test waits this long.
PATIENCE = 30


def eventually(condition):
    """Waits until the condition is true and raises no CoterieError."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with contextlib.suppress(CoterieError):
            if condition():
                return
        time.sleep(0.05)
    raise AssertionError("the condition did not become true")


def free_base_port(nodes):
    """Finds room for the nodes below the range of outgoing connections."""
    for base in random.sample(range(12_000, 30_000, 30), 50):
        with contextlib.ExitStack() as sockets, contextlib.suppress(OSError):
            for port in range(base, base + 10 * (nodes - 1) + 3):
                sockets.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return base
    raise AssertionError("no free ports")


class Cluster:
    def __init__(self, directory, *flags, nodes=3):
        self.binary = os.environ["COTERIE_BINARY"]
        self.directory = directory
        self.security = directory / "security"
        self._flags, self._nodes = flags, nodes

    def __enter__(self):
        command = [self.binary, "local", "--data", self.directory, "--nodes", str(self._nodes)]
        command += ["--port", str(free_base_port(self._nodes))]
        command += ["--durability", "buffered", "-o", "json", *self._flags]
        self._processes = [subprocess.Popen(command, stdout=subprocess.PIPE, text=True)]
        try:
            text = ""
            while (line := self._processes[0].stdout.readline()) not in ("]\n", ""):
                text += line
            nodes = json.loads(text + line)
            self.addresses = [node["client"] for node in nodes]
            self._pids = [node["process"] for node in nodes]
            self.wait_until_healthy()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *exception):
        for process in self._processes:
            process.terminate()
        for process in self._processes:
            process.communicate(timeout=PATIENCE)

    def credentials(self, **identity):
        return Credentials(ca_file=self.security / "ca.crt", **identity)

    def admin(self):
        if not self.security.exists():
            return None
        return self.credentials(token_file=self.security / "clients/admin.token")

    def secure(self, *arguments):
        command = [self.binary, "security", "--dir", self.security, *arguments]
        subprocess.run(command, check=True, capture_output=True)

    def wait_until_healthy(self):
        for address in self.addresses:
            with Client(address, credentials=self.admin(), consistency="all", strict=True) as node:
                eventually(lambda: node.set("healthy", "yes"))

    @contextlib.contextmanager
    def killed(self, *nodes):
        """Kills the nodes, and starts them again at the end."""
        for node in nodes:
            os.kill(self._pids[node], signal.SIGKILL)
            eventually(lambda node=node: not self._listens(node))
        try:
            yield
        finally:
            for node in nodes:
                config = self.directory / f"node-{node}.toml"
                command = [self.binary, "serve", "--config", config]
                with config.with_suffix(".log").open("a") as log:
                    self._processes.append(subprocess.Popen(command, stdout=log, stderr=log))
                self._pids[node] = self._processes[-1].pid
            self.wait_until_healthy()

    @contextlib.contextmanager
    def frozen(self, node):
        os.kill(self._pids[node], signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self._pids[node], signal.SIGCONT)
            self.wait_until_healthy()

    def _listens(self, node):
        host, port = self.addresses[node].split(":")
        with socket.socket() as probe:
            return probe.connect_ex((host, int(port))) == 0
