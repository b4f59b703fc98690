"""Starts and stops the nodes of every test suite that is written in Python.

It runs in each suite's environment, so it may use only the standard library of Python 3.10.
"""

import itertools
import json
import os
import random
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, TypeVar

# In seconds. Generous, because the suites share their machine. No passing run waits this long.
PATIENCE = 60
# The suites run at the same time. Both ranges are below that of outgoing connections.
REDIS_AND_BALANCER_PORTS = range(10_000, 11_970, 30)
PYTHON_CLIENT_PORTS = range(12_000, 30_000, 30)

Process = subprocess.Popen[str]
T = TypeVar("T")


class Launcher:
    """Runs programs in a directory. On exit it stops them, and after a failure shows their logs."""

    patience = PATIENCE

    def __init__(self, binary: str, directory: Path | None = None) -> None:
        """Without a directory, it uses a temporary one."""
        self._cleanup = ExitStack()
        self.directory = directory or Path(self._cleanup.enter_context(TemporaryDirectory()))
        self.binary, self.env = str(Path(binary).absolute()), dict(os.environ)
        self.processes: list[Process] = []

    def __enter__(self) -> "Launcher":
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        with self._cleanup:
            if isinstance(error, Exception):
                print(self.logs(), file=sys.stderr)
            stop(*self.processes, patience=self.patience)

    def start_node(self, name: str, host: str, ports: Mapping[str, int], *settings: str) -> Process:
        """Starts a node without a configuration file. `ports` has the port of each listener."""
        own = [f"node.name={name}", f"node.data={self.directory / name}"]
        own += [f"listen.{listener}={host}:{port}" for listener, port in ports.items()]
        own.append("bootstrap.founders=node-0,node-1,node-2")
        return self.serve(name, *(f"--set={setting}" for setting in [*own, *settings]))

    def serve(self, name: str, *flags: str) -> Process:
        return self.start(name, self.binary, "serve", "--exit-with-parent", *flags)

    def start(self, name: str, *command: str) -> Process:
        """Starts a program, and appends its output to NAME.log."""
        with (self.directory / f"{name}.log").open("a") as log:
            return self._start(command, stdout=log, stderr=log)

    def run(self, *command: str | Path, stdin: str = "", timeout: int = 2 * PATIENCE) -> str:
        """Runs a program that must succeed, and returns its output."""
        options: dict[str, Any] = {"cwd": self.directory, "env": self.env, "timeout": timeout}
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, **options)
        assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
        return str(done.stdout)

    def logs(self) -> str:
        """The end of each log in the directory."""
        logs = sorted(self.directory.glob("*.log"))
        return "".join(f"--- {it.name}\n{it.read_text(errors='replace')[-2000:]}" for it in logs)

    def _start(self, command: Sequence[str], **options: Any) -> Process:
        process = _popen(command, cwd=self.directory, env=self.env, **options)
        self.processes.append(process)
        return process


class LocalCluster(Launcher):
    """Runs `coterie local`, which is healthy once entered. `nodes` is the list that it prints."""

    def __init__(self, binary: str, port: int, *flags: str, directory: Path | None = None) -> None:
        super().__init__(binary, directory)
        self._flags = [f"--data={self.directory}", f"--port={port}", "--output=json", *flags]

    def __enter__(self) -> "LocalCluster":
        with ExitStack() as on_failure:
            on_failure.push(self)
            local = self._start([self.binary, "local", *self._flags], stdout=subprocess.PIPE)
            assert local.stdout
            lines = itertools.takewhile(lambda line: line != "]\n", local.stdout)
            self.nodes: list[dict[str, Any]] = json.loads("".join(lines) + "]")
            self.addresses: list[str] = [node["client"] for node in self.nodes]
            self.wait_until_healthy()
            on_failure.pop_all()
        return self

    def wait_until_healthy(self) -> None:
        for address in self.addresses:
            flags = ["--exit-when-healthy", f"--timeout={self.patience}s", f"--addr={address}"]
            self.run(self.binary, "status", *flags)

    @contextmanager
    def killed(self, *numbers: int) -> Iterator[None]:
        """Kills the nodes. At the end, starts them again and waits until the cluster is healthy."""
        nodes = [self.nodes[number] for number in numbers]
        for node in nodes:
            os.kill(node["process"], signal.SIGKILL)
        try:
            yield
        finally:
            for node in nodes:
                config = self.directory / f"{node['name']}.toml"
                node["process"] = self.serve(node["name"], f"--config={config}").pid
            self.wait_until_healthy()

    @contextmanager
    def frozen(self, number: int) -> Iterator[None]:
        """Freezes the node. At the end, thaws it and waits until the cluster is healthy."""
        try:
            with frozen(self.nodes[number]["process"]):
                yield
        finally:
            self.wait_until_healthy()


def free_base_port(bases: range = REDIS_AND_BALANCER_PORTS, count: int = 24) -> int:
    """The first of `count` free ports on 127.0.0.1. Three nodes of `coterie local` span 24."""
    for base in random.sample(bases, 50):
        with ExitStack() as sockets, suppress(OSError):
            for port in range(base, base + count):
                sockets.enter_context(socket.socket()).bind(("127.0.0.1", port))
            return base
    raise AssertionError("no free ports")


def require_free(host: str, port: int) -> None:
    """Guards a fixed address, because a test must never reach someone's own cluster."""
    try:
        socket.create_server((host, port)).close()
    except OSError as error:
        raise AssertionError(f"cannot use {host}:{port}: {error}") from error


def spawn(stack: ExitStack, command: Sequence[str], **options: Any) -> Process:
    """Starts a client program in the current directory. `stack` stops it."""
    process = _popen(command, **options)
    stack.callback(stop, process)
    return process


def wait_until(
    what: str,
    condition: Callable[[], T],
    ignoring: type[Exception] = OSError,
    patience: int = PATIENCE,
) -> T:
    """Returns the first result of `condition` that is true."""
    deadline = time.monotonic() + patience
    while time.monotonic() < deadline:
        with suppress(ignoring):
            if result := condition():
                return result
        time.sleep(0.05)
    raise AssertionError(f"timed out waiting until {what}")


def stop(*processes: Process, patience: int = PATIENCE) -> None:
    for process in processes:
        process.terminate()
    for process in processes:
        process.wait(patience)


def kill(*processes: Process) -> None:
    """Freezes them all first, so that none sees another fail."""
    for number, process in itertools.product([signal.SIGSTOP, signal.SIGKILL], processes):
        process.send_signal(number)
    for process in processes:
        process.wait()


@contextmanager
def frozen(pid: int) -> Iterator[None]:
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


def exit_on_sigterm() -> None:
    """Lets the `with` blocks thaw and stop the nodes if this process is terminated."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))


def _popen(command: Sequence[str], **options: Any) -> Process:
    # The pipe closes when this process ends, which is what --exit-with-parent waits for.
    process: Process = subprocess.Popen(command, stdin=subprocess.PIPE, text=True, **options)
    return process
