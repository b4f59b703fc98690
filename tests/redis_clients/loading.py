"""Checks that ioredis, started before the cluster exists, holds its command and then succeeds."""

import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack, suppress

from failover import PATIENCE, free_base_port, spawn

LISTENERS = ("client", "internal", "admin", "redis")
NAMES = ("node-0", "node-1", "node-2")


def start_nodes(binary: str, base: int, stack: ExitStack) -> None:
    """The nodes wait for `coterie init`."""
    directory = stack.enter_context(tempfile.TemporaryDirectory())
    for node, name in enumerate(NAMES):
        ports = enumerate(LISTENERS, base + node * len(LISTENERS))
        settings = [
            f"node.name={name}",
            f"node.data={directory}/{name}",
            f"bootstrap.founders={','.join(NAMES)}",
            f"bootstrap.seeds=127.0.0.1:{base + LISTENERS.index('internal')}",
            "log.level=error",
            *(f"listen.{listener}=127.0.0.1:{port}" for port, listener in ports),
        ]
        spawn(stack, [binary, "serve", "--exit-with-parent", *(f"--set={it}" for it in settings)])


def first_reply(port: int) -> str:
    """Waits for the port to open, and sends a SET."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        address = ("127.0.0.1", port)
        with suppress(ConnectionRefusedError), socket.create_connection(address, PATIENCE) as node:
            node.sendall(b"SET probe 1\r\n")
            return node.makefile().readline()
        time.sleep(0.05)
    raise AssertionError("the Redis port did not open")


def main(binary: str) -> None:
    with ExitStack() as stack:
        base = free_base_port()
        start_nodes(binary, base, stack)
        port = base + LISTENERS.index("redis")
        assert (reply := first_reply(port)).startswith("-LOADING"), reply
        app = spawn(stack, ["node", "loading.js", str(port)], stdout=subprocess.PIPE)
        watchdog = threading.Timer(2 * PATIENCE, app.kill)
        watchdog.start()
        stack.callback(watchdog.cancel)
        assert (said := app.stdout.readline()) == "waiting\n", f"ioredis did not wait: {said}"
        subprocess.run([binary, "init", f"--addr=127.0.0.1:{base}"], check=True)
        assert (said := app.stdout.readline()) == "OK\n", f"ioredis waited, but got: {said}"
        print("ioredis waited for the cluster to form, and its SET succeeded")


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    main(sys.argv[1])
