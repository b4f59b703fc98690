"""Checks that cluster clients get each sharded channel once after a node has restarted."""

import itertools
import json
import subprocess
import sys
import time
from collections import Counter
from contextlib import ExitStack

from redis import Redis

from launcher import PATIENCE, Process, exit_on_sigterm, spawn
from membership import wait_for_map
from nodes import Nodes

PACKAGES = ("ioredis", "redis4", "redis5", "redis")
CHANNELS = 30
# Seconds in which the clients read keys without the node, and in which a message may arrive twice.
OUTAGE, DELIVERY = 3, 1
MESSAGES = map(str, itertools.count())


def arrivals(app: Process, message: str) -> Counter[int]:
    """How many channels have delivered the message how often."""
    print(message, file=app.stdin, flush=True)
    return Counter(json.loads(app.stdout.readline()))


def wait_for_channels(step: str, nodes: Nodes, apps: dict[str, Process]) -> None:
    """Publishes on every channel, until each client gets each message of one round once."""
    deadline, publisher = time.monotonic() + PATIENCE, Redis(port=nodes.port(0, "redis"))
    for message in MESSAGES:
        for channel in range(CHANNELS):
            publisher.spublish(f"room:{channel}", message)
        time.sleep(DELIVERY)
        counts = {name: arrivals(app, message) for name, app in apps.items()}
        wrong = {name: dict(it) for name, it in counts.items() if it[1] != CHANNELS}
        if not wrong:
            print(f"{step}: every client gets {CHANNELS} channels once")
            return
        assert time.monotonic() < deadline, f"{step}: channels by number of arrivals: {wrong}"


def main(binary: str) -> None:
    with ExitStack() as stack:
        nodes = Nodes(binary, stack)
        ports = nodes.ports("redis_cluster")
        wait_for_map(ports)
        arguments = [str(it) for it in (CHANNELS, *ports)]
        apps = {
            name: spawn(stack, ["node", "channels.js", name, *arguments], stdout=subprocess.PIPE)
            for name in PACKAGES
        }
        wait_for_channels("start", nodes, apps)
        for node, end in (2, nodes.kill), (1, nodes.stop):
            end(node)
            wait_for_map(nodes.ports("redis_cluster"))
            time.sleep(OUTAGE)
            nodes.start(node)
            wait_for_map(ports)
            wait_for_channels(end.__name__, nodes, apps)


if __name__ == "__main__":
    exit_on_sigterm()
    main(sys.argv[1])
