"""A cluster that can grow and shrink, and whose nodes open both Redis ports."""

from contextlib import ExitStack

from launcher import PATIENCE, Launcher, Process, free_base_port, kill, stop

LISTENERS = ("client", "internal", "admin", "redis", "redis_cluster")


class Nodes:
    """Starts three nodes, with room for a fourth. `stack` stops them."""

    def __init__(self, binary: str, stack: ExitStack, *settings: str) -> None:
        self.launcher = stack.enter_context(Launcher(binary))
        self.base = free_base_port()
        seeds = ",".join(f"127.0.0.1:{self.port(seed, 'internal')}" for seed in range(3))
        self.settings = [f"bootstrap.seeds={seeds}", *settings]
        self.running: dict[int, Process] = {}
        self.start(0, 1, 2)

    def port(self, node: int, listener: str) -> int:
        return self.base + node * len(LISTENERS) + LISTENERS.index(listener)

    def ports(self, listener: str) -> list[int]:
        return [self.port(node, listener) for node in sorted(self.running)]

    def start(self, *nodes: int) -> None:
        is_new = not self.launcher.processes
        for node in nodes:
            name, ports = f"node-{node}", {it: self.port(node, it) for it in LISTENERS}
            self.running[node] = self.launcher.start_node(name, "127.0.0.1", ports, *self.settings)
        if is_new:
            self.admin(nodes[0], "init")
        for node in self.running:
            self.admin(node, "status", "--exit-when-healthy", f"--timeout={5 * PATIENCE}s")

    def decommission(self, node: int) -> None:
        process = self.running.pop(node)
        self.admin(min(self.running), "decommission", f"node-{node}", "--wait")
        process.wait(PATIENCE)

    def kill(self, node: int) -> None:
        kill(self.running.pop(node))

    def stop(self, node: int) -> None:
        stop(self.running.pop(node))

    def admin(self, node: int, *arguments: str) -> None:
        address = f"--addr=127.0.0.1:{self.port(node, 'client')}"
        self.launcher.run(self.launcher.binary, *arguments, address, timeout=6 * PATIENCE)
