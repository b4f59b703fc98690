"""Checks that ioredis, started before the cluster exists, holds its command and then succeeds."""

import socket
import subprocess
import sys
import threading
from contextlib import ExitStack
from functools import partial

from launcher import PATIENCE, Launcher, exit_on_sigterm, free_base_port, spawn, wait_until

LISTENERS = ("client", "internal", "admin", "redis")


def start_nodes(launcher: Launcher, base: int) -> None:
    """The nodes wait for `coterie init`."""
    seeds = f"bootstrap.seeds=127.0.0.1:{base + LISTENERS.index('internal')}"
    for node in range(3):
        ports = {name: port for port, name in enumerate(LISTENERS, base + node * len(LISTENERS))}
        launcher.start_node(f"node-{node}", "127.0.0.1", ports, seeds, "log.level=error")


def first_reply(port: int) -> str:
    """Waits for the port to open, and sends a SET."""
    connect = partial(socket.create_connection, ("127.0.0.1", port), PATIENCE)
    with wait_until("the Redis port opens", connect, ConnectionRefusedError) as node:
        node.sendall(b"SET probe 1\r\n")
        return node.makefile().readline()


def main(binary: str) -> None:
    with ExitStack() as stack:
        launcher = stack.enter_context(Launcher(binary))
        base = free_base_port()
        start_nodes(launcher, base)
        port = base + LISTENERS.index("redis")
        assert (reply := first_reply(port)).startswith("-LOADING"), reply
        app = spawn(stack, ["node", "loading.js", str(port)], stdout=subprocess.PIPE)
        watchdog = threading.Timer(2 * PATIENCE, app.kill)
        watchdog.start()
        stack.callback(watchdog.cancel)
        assert (said := app.stdout.readline()) == "waiting\n", f"ioredis did not wait: {said}"
        launcher.run(launcher.binary, "init", f"--addr=127.0.0.1:{base}")
        assert (said := app.stdout.readline()) == "OK\n", f"ioredis waited, but got: {said}"
        print("ioredis waited for the cluster to form, and its SET succeeded")


if __name__ == "__main__":
    exit_on_sigterm()
    main(sys.argv[1])
