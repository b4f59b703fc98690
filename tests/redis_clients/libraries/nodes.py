"""A cluster that can grow and shrink, and whose nodes open both Redis ports."""

import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from failover import PATIENCE, free_base_port, spawn

LISTENERS = ("client", "internal", "admin", "redis", "redis_cluster")


class Nodes:
    """Starts three nodes, with room for a fourth. `stack` stops them."""

    def __init__(self, binary: str, stack: ExitStack, *settings: str) -> None:
        self.binary, self.stack, self.settings = binary, stack, settings
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.base: int = free_base_port()
        self.running: dict[int, subprocess.Popen[str]] = {}
        self.start(0, 1, 2)

    def port(self, node: int, listener: str) -> int:
        return self.base + node * len(LISTENERS) + LISTENERS.index(listener)

    def ports(self, listener: str) -> list[int]:
        return [self.port(node, listener) for node in sorted(self.running)]

    def start(self, *nodes: int) -> None:
        is_new = not (self.directory / "0.log").exists()
        seeds = ",".join(f"127.0.0.1:{self.port(seed, 'internal')}" for seed in range(3))
        for node in nodes:
            settings = [
                f"node.name=node-{node}",
                f"node.data={self.directory}/{node}",
                f"bootstrap.seeds={seeds}",
                "bootstrap.founders=node-0,node-1,node-2",
                *(f"listen.{name}=127.0.0.1:{self.port(node, name)}" for name in LISTENERS),
                *self.settings,
            ]
            command = [self.binary, "serve", "--exit-with-parent"]
            command += [f"--set={setting}" for setting in settings]
            with (self.directory / f"{node}.log").open("a") as log:
                self.running[node] = spawn(self.stack, command, stdout=log, stderr=log)
        if is_new:
            self.admin(nodes[0], "init")
        for node in self.running:
            self.admin(node, "status", "--exit-when-healthy", f"--timeout={5 * PATIENCE}s")

    def decommission(self, node: int) -> None:
        process = self.running.pop(node)
        self.admin(min(self.running), "decommission", f"node-{node}", "--wait")
        process.wait(PATIENCE)

    def kill(self, node: int) -> None:
        self.running.pop(node).kill()

    def stop(self, node: int) -> None:
        process = self.running.pop(node)
        process.terminate()
        process.wait(PATIENCE)

    def admin(self, node: int, *arguments: str) -> None:
        command = [self.binary, *arguments, f"--addr=127.0.0.1:{self.port(node, 'client')}"]
        done = subprocess.run(command, capture_output=True, text=True, timeout=6 * PATIENCE)
        log = (self.directory / f"{node}.log").read_text()
        assert done.returncode == 0, done.stdout + done.stderr + log[-2000:]
