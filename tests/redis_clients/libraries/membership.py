"""Takes cluster clients with default settings through a join, a decommission and a kill.

cluster_app.py, .js and .php take the seed ports as arguments. They read one JSON request a line,
[OPERATION, KEYS], and answer with {"value": ...} or {"error": TEXT}:

- set: stores each key with its name as the value. get: returns the values.
- keys, scan, dbsize: cover the whole cluster, in the library's usual way.
- version: returns the library's name and version.
"""

import itertools
import json
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any

from redis import Redis

from launcher import PATIENCE, exit_on_sigterm, spawn
from nodes import Nodes
from table import compare

APPS = {
    "redis-py": [sys.executable, "cluster_app.py"],
    "ioredis": ["node", "cluster_app.js", "ioredis"],
    "node-redis 4": ["node", "cluster_app.js", "redis4"],
    "node-redis 5": ["node", "cluster_app.js", "redis5"],
    "node-redis 6": ["node", "cluster_app.js", "redis"],
    "phpredis": ["php", "cluster_app.php"],
}
# Keys per read request.
BATCH = 50
# Keys per write request, so that a request also reaches live masters while one is dead.
BURST = 8
# Seconds between requests.
PAUSE = 0.25


class App:
    """A running application, and the keys whose writes were acknowledged to it."""

    def __init__(self, name: str, ports: list[int], stack: ExitStack) -> None:
        self.name, self.keys = name, list[str]()
        self.errors = Counter[str]()
        self.process = spawn(stack, [*APPS[name], *map(str, ports)], stdout=subprocess.PIPE)

    def ask(self, operation: str, keys: Sequence[str] = ()) -> Any:
        """Repeats a request while it fails with an error. A wrong result is never repeated."""
        deadline = time.monotonic() + PATIENCE
        while True:
            print(json.dumps([operation, keys]), file=self.process.stdin, flush=True)
            watchdog = threading.Timer(PATIENCE, self.process.kill)
            watchdog.start()
            line = self.process.stdout.readline()
            watchdog.cancel()
            assert line, f"{self.name} hung or exited in `{operation}`: {self.process.wait()}"
            if "value" in (reply := json.loads(line)):
                return reply["value"]
            self.errors[f"{operation}: {reply['error'][:80]}"] += 1
            assert time.monotonic() < deadline, f"{self.name} did not recover: {self.errors}"
            time.sleep(PAUSE)

    def write(self, count: int) -> None:
        keys = [f"{self.name}:{len(self.keys) + number}" for number in range(count)]
        self.ask("set", keys)
        self.keys += keys

    def write_until(self, stop: threading.Event) -> None:
        while not stop.wait(PAUSE):
            self.write(BURST)
        # So many keys reach every master.
        self.write(BATCH)

    def check(self, expected: list[str]) -> None:
        for start in range(0, len(self.keys), BATCH):
            keys = self.keys[start : start + BATCH]
            values = self.ask("get", keys)
            assert values == keys, f"{self.name} wrote {keys}, but read {values}"
        for operation in "keys", "scan":
            listed = Counter(self.ask(operation))
            missing, extra = Counter(expected) - listed, listed - Counter(expected)
            problem = f"misses {missing.total()} keys, and has {extra.total()} too many"
            assert not missing and not extra, f"`{operation}` of {self.name} {problem}"
        count = self.ask("dbsize")
        assert count == len(expected), f"{self.name} counts {count} of {len(expected)} keys"


def wait_for_map(ports: list[int]) -> None:
    """Waits until all nodes give the same slot map, whose masters are these nodes."""
    deadline = time.monotonic() + PATIENCE
    while True:
        maps = [Redis("127.0.0.1", port).execute_command("CLUSTER", "SLOTS") for port in ports]
        masters = [sorted({master[1] for _, _, master, *_ in slots}) for slots in maps]
        if masters[0] == ports and all(a == b for a, b in itertools.pairwise(maps)):
            return
        assert time.monotonic() < deadline, f"the maps of {ports} have the masters {masters}"
        time.sleep(PAUSE)


def step(name: str, change: Callable[[], None], nodes: Nodes, apps: list[App]) -> None:
    """Makes the change while all applications write, and then checks what each one sees."""
    began, stop = time.monotonic(), threading.Event()
    with ThreadPoolExecutor(len(apps)) as pool:
        writers = [pool.submit(app.write_until, stop) for app in apps]
        try:
            change()
            wait_for_map(nodes.ports("redis_cluster"))
        finally:
            stop.set()
        failures = [writer.exception() for writer in writers]
        assert not any(failures), f"{name}: {[*filter(None, failures)]}"
        expected = [key for app in apps for key in app.keys]
        failures = [check.exception() for check in [pool.submit(a.check, expected) for a in apps]]
        assert not any(failures), f"{name}: {[*filter(None, failures)]}"
    print(f"{name}: every client sees {len(expected)} keys, after {time.monotonic() - began:.0f} s")
    for app in apps:
        if app.errors:
            print(f"  {app.name} retried: {dict(app.errors)}")
            app.errors.clear()


def main(binary: str) -> None:
    with ExitStack() as stack:
        nodes = Nodes(binary, stack)
        wait_for_map(nodes.ports("redis_cluster"))
        apps = [App(name, nodes.ports("redis_cluster"), stack) for name in APPS]
        step("start", lambda: None, nodes, apps)
        step("join", lambda: nodes.start(3), nodes, apps)
        step("decommission", lambda: nodes.decommission(0), nodes, apps)
        step("kill", lambda: nodes.kill(1), nodes, apps)
        step("restart", lambda: nodes.start(1), nodes, apps)
        compare("Work in", {app.ask("version") for app in apps})


if __name__ == "__main__":
    exit_on_sigterm()
    main(sys.argv[1])
