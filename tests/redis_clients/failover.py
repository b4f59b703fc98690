"""Kills and then freezes the node that Redis clients use, and checks what they saw.

app.py and app.js take the Redis ports as arguments, and go through three stages. Lines on
standard input start the second stage, stop it, and start the third:

1. Take a leader lock, and keep it.
2. Repeat three workloads: store and read sessions, compete for a shared lock and for the other
   application's leader lock, and count requests in a shared rate limiter.
3. Release the leader lock, and read all sessions again.

They print one JSON event for each step, with times from the machine's monotonic clock.
"""

import contextlib
import itertools
import json
import subprocess
import sys
import threading
import time
from collections import Counter

from launcher import PATIENCE, LocalCluster, exit_on_sigterm, free_base_port, spawn

APPS = {"redis-py": [sys.executable, "app.py"], "ioredis": ["node", "app.js"]}
WORKLOADS = ("session", "lock", "limiter")
# The requests that the applications admit per second.
LIMIT = 5
# The least time, in seconds, that the applications run before, during and after a fault.
STAGE = 0.5


class App:
    """A running application, and the events that it has printed."""

    def __init__(self, name, ports, stack):
        self.name, self.events = name, []
        self.process = spawn(stack, [*APPS[name], *map(str, ports)], stdout=subprocess.PIPE)
        self.reader = threading.Thread(target=self.read, daemon=True)
        self.reader.start()

    def read(self):
        for line in self.process.stdout:
            self.events.append(json.loads(line))

    def proceed(self):
        print(file=self.process.stdin, flush=True)

    def of(self, kind):
        return [event for event in self.events if event["kind"] == kind]

    def port(self):
        return self.of("session")[-1]["port"]

    def wait_for(self, kind, since=0, avoiding=0):
        """Returns the first step of this kind after `since`, on another port than `avoiding`."""
        deadline = time.monotonic() + PATIENCE
        while True:
            is_running = self.reader.is_alive()
            for event in self.of(kind):
                if event["began"] > since and event["port"] != avoiding:
                    return event
            problem = f"{self.name} reported no `{kind}`. Last errors: {self.of('error')[-3:]}"
            assert is_running and time.monotonic() < deadline, problem
            time.sleep(0.05)


def wait_for_progress(apps):
    """Waits until each application has completed every workload, and has held the shared lock."""
    since = time.monotonic() + STAGE
    for app, kind in itertools.product(apps, [*WORKLOADS, "hold"]):
        app.wait_for(kind, since)


def inject(fault, ports, apps):
    """Applies the fault to the node of each application. They usually share one."""
    pending = list(apps)
    while pending:
        port = pending[0].port()
        affected = [app for app in pending if app.port() == port]
        with fault(ports.index(port)):
            began = time.monotonic()
            for app in affected:
                steps = [app.wait_for(kind, began, avoiding=port) for kind in WORKLOADS]
                seconds = max(step["ended"] for step in steps) - began
                print(f"{app.name} recovered from a {fault.__name__} node in {seconds:.2f} s")
                pending.remove(app)
            wait_for_progress(apps)
        wait_for_progress(apps)


def check_sessions(app):
    end = app.wait_for("end")
    assert all(step["found"] for step in app.of("session")), f"{app.name} missed a session"
    assert not end["lost"], f"{app.name} lost sessions: {end['lost']}"
    assert 0 < end["ttl"] < 600, f"the first session of {app.name} has a TTL of {end['ttl']}"
    errors = Counter(event["error"] for event in app.of("error"))
    print(f"{app.name} kept all {end['sessions']} sessions. Errors: {dict(errors) or 'none'}")


def check_locks(apps):
    stolen = [step for app in apps for step in app.of("lock") if step["stolen"]]
    assert not stolen, f"a leader lock was taken from its holder: {stolen}"
    holds = [(hold["began"], hold["until"]) for app in apps for hold in app.of("hold")]
    # If the reply came after the lease had ended, the lock was never held.
    holds = sorted((began, until) for began, until in holds if began < until)
    for first, second in itertools.pairwise(holds):
        assert first[1] <= second[0], f"the lock had two holders: {first} and {second}"
    print(f"the lock had one holder at a time, in {len(holds)} acquisitions")


def check_limiter(apps):
    steps = [step for app in apps for step in app.of("limiter")]
    # A resent INCR can count twice, so counts may have gaps. They must never repeat.
    counts = Counter((step["key"], step["count"]) for step in steps)
    assert max(counts.values()) == 1, f"a count was returned twice: {counts.most_common(1)}"
    admitted = Counter(step["key"] for step in steps if step["admitted"])
    assert max(admitted.values()) == LIMIT, f"the limit is {LIMIT}, but it admitted {admitted}"
    assert admitted.total() < len(steps), "the limiter refused nothing"
    print(f"the limiter admitted {admitted.total()} of {len(steps)}, at most {LIMIT} per window")


def main(binary):
    with contextlib.ExitStack() as stack:
        cluster = stack.enter_context(LocalCluster(binary, free_base_port()))
        ports = [int(node["redis"].split(":")[1]) for node in cluster.nodes]
        apps = [App(name, ports, stack) for name in APPS]
        advance(apps, "leader")
        wait_for_progress(apps)
        inject(cluster.killed, ports, apps)
        inject(cluster.frozen, ports, apps)
        for app in apps:
            app.proceed()
        advance(apps, "stopped")
        for app in apps:
            check_sessions(app)
        check_locks(apps)
        check_limiter(apps)


def advance(apps, kind):
    """Lets the applications continue, once all of them have reported `kind`."""
    for app in apps:
        app.wait_for(kind)
    for app in apps:
        app.proceed()


if __name__ == "__main__":
    exit_on_sigterm()
    main(sys.argv[1])
