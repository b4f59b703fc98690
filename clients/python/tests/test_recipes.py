"""The programs of docs/recipes.md, as they are printed there, against races and killed nodes."""

import contextlib
import io
import itertools
import json
import re
import subprocess
import threading
import time
from concurrent.futures import FIRST_COMPLETED, ThreadPoolExecutor, wait
from datetime import timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
from cluster import PATIENCE, eventually

from coterie_client import (
    LockLostError,
    OutcomeUnknownError,
    RegisterGroup,
    Registers,
    UnavailableError,
)

PAGE = (Path(__file__).parents[3] / "docs/recipes.md").read_text()
SECTIONS = dict(section.split("\n", 1) for section in PAGE.split("\n## ")[1:])
PROGRAM = re.compile(r"```python\n(.*?)```\n\n```text\n(.*?)```", re.DOTALL)
WORKERS = 4


def repeat(call, *arguments):
    """Calls again after a failure, as the page advises."""
    deadline = time.monotonic() + PATIENCE
    while time.monotonic() < deadline:
        with contextlib.suppress(UnavailableError, OutcomeUnknownError):
            return call(*arguments)
    return call(*arguments)


@pytest.fixture(scope="module")
def programs(cluster):
    """Runs each program, checks what it prints, and keeps its names under its heading."""
    programs = {}
    with contextlib.ExitStack() as clients:
        for heading, section in SECTIONS.items():
            ((code, shown),) = PROGRAM.findall(section)
            code, count = re.subn(r'"127\.0\.0\.1:7400[^"]*"', repr(cluster.addresses), code)
            assert count == 1
            names = {}
            with contextlib.redirect_stdout(io.StringIO()) as printed:
                exec(code, names)
            clients.enter_context(names["client"])
            assert printed.getvalue() == shown
            programs[heading] = SimpleNamespace(**names)
        yield programs


class Attack:
    """In each round, all workers call `step` at once with its number. `check` runs at the end."""

    def __init__(self, recipe):
        self.recipe, self.registers = recipe, recipe.client.registers


class Logout(Attack):
    """One worker logs out while the others load and save the session."""

    def __init__(self, recipe):
        super().__init__(recipe)
        self.tokens, self.ended = {}, []

    def step(self, worker, number):
        recipe = self.recipe
        token = self.tokens.setdefault(number, repeat(recipe.log_in, "ada"))
        data = repeat(recipe.load, token)
        if worker == 0:
            assert data == b"ada"
            repeat(recipe.log_out, token)
            self.ended.append(token)
        # For worker 0, this is a request that loaded the session before the logout.
        if data:
            repeat(recipe.save, token, data)

    def check(self):
        assert not any(repeat(self.recipe.load, token) for token in self.ended)


class Cart(Attack):
    """All workers add the same product, and send every click twice."""

    def __init__(self, recipe):
        super().__init__(recipe)
        self.clicks = []

    def step(self, worker, number):
        for _ in range(2):
            repeat(self.recipe.add, "racer", "milk", 2, f"{worker}-{number}")
        self.clicks.append(number)

    def check(self):
        eventually(lambda: self.recipe.contents("racer") == {"milk": 2 * len(self.clicks)})


class Stock(Attack):
    """All workers report one delivery, which is too small for their orders, and order twice."""

    def __init__(self, recipe):
        super().__init__(recipe)
        self.placed = {}

    def step(self, worker, number):
        product = f"product-{number}"
        repeat(self.recipe.restock, product, "delivery", 5)
        first, second = (repeat(self.recipe.order, product, worker, 2) for _ in range(2))
        assert first == second
        self.placed.setdefault(product, {})[f"order/{worker}".encode()] = first

    def check(self):
        for product, answers in self.placed.items():
            items = {it.sort: it.value for it in self.registers.group(f"stock/{product}").query()}
            orders = {name for name, is_placed in answers.items() if is_placed}
            assert orders == {name for name in items if name.startswith(b"order/")}
            assert len(orders) == min(len(answers), 2)
            assert int(items[b"left"]) == 5 - 2 * len(orders)


class RateLimit(Attack):
    """All workers call for the same user, who has a limit of 2."""

    def __init__(self, recipe):
        super().__init__(recipe)
        self.allowed = []

    def step(self, worker, number):
        if repeat(self.recipe.allow, f"user-{number}", 2, 3600):
            self.allowed.append(number)

    def check(self):
        assert max(map(self.allowed.count, self.allowed)) == 2


class Fencing(Attack):
    """Every holder loses its lock in the middle of an edit, as if it had paused beyond the TTL."""

    def __init__(self, recipe):
        super().__init__(recipe)
        self.stored = []

    def step(self, worker, number):
        name, word = f"text-{number}", f"{worker};".encode()

        def change(text):
            repeat(self.registers.delete, f"lock/{name}")
            time.sleep(0.1)  # Invites the next holder to overtake. No assertion depends on it.
            return text + word

        try:
            repeat(self.recipe.edit, name, change)
        except LockLostError as error:
            # The client raises this one only after a block that ran to its end.
            if not str(error).endswith("was lost"):
                return
        self.stored.append((name, word))

    def check(self):
        assert self.stored
        for name, word in self.stored:
            assert word in self.registers.group(f"document/{name}").get("text").value


class Queue(Attack):
    """All workers submit the same job, and compete for it. No lease expires by itself."""

    def __init__(self, recipe):
        super().__init__(recipe)
        self.submitted, self.taken = set(), []

    def step(self, worker, number):
        repeat(self.recipe.submit, f"{number:06}", str(number))
        self.submitted.add(number)
        self.work()

    def work(self):
        if taken := repeat(self.recipe.take, 3600):
            self.taken.append(int(taken[0].value))
            repeat(self.recipe.finish, *taken)
        return taken

    def check(self):
        # A take with an unknown outcome can leave a lease that no worker knows of.
        self.recipe.queue.delete_range(prefix="lease/")
        for _ in self.submitted:
            if not self.work():
                break
        assert sorted(self.taken) == sorted(self.submitted)


class Lookup(Attack):
    """All workers move the same user, each to another city."""

    def __init__(self, recipe):
        super().__init__(recipe)
        self.numbers = set()

    def step(self, worker, number):
        repeat(self.recipe.save, f"user-{number}", {"city": f"{number}-{worker}"})
        self.numbers.add(number)

    def check(self):
        for number in self.numbers:
            home = json.loads(self.registers.get(f"users/user-{number}").value)["city"]
            for city in (f"{number}-{worker}" for worker in range(WORKERS)):
                assert self.recipe.find(city) == ([f"user-{number}"] if city == home else [])


ATTACKS = {
    "A session with logout": Logout,
    "A cart that stays writable in a split": Cart,
    "Stock with orders": Stock,
    "A rate limit": RateLimit,
    "A lock with fencing": Fencing,
    "A work queue with leases": Queue,
    "A lookup by a second attribute": Lookup,
}


def first_replica(cluster, group):
    """The node that proposes for a register group while all nodes are up."""
    command = [cluster.binary, "explain", "--register", group.name, "--sort", "any", "-o", "json"]
    command += ["--addr", cluster.addresses[0]]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE, timeout=PATIENCE).stdout)
    return int(report["replicas"][0]["name"].removeprefix("node-"))


@pytest.fixture(scope="module")
def attacked(cluster, programs):
    """Runs all attacks at once, so that they share the time of killing and restarting a node.

    Each round has new names, so some of them have their proposer on the node that is killed.
    """
    attacks = {heading: ATTACKS[heading](recipe) for heading, recipe in programs.items()}
    steps, numbers = {heading: [] for heading in attacks}, itertools.count()

    def start_round():
        number, started = next(numbers), []
        for worker, heading in itertools.product(range(WORKERS), attacks):
            started.append(threads.submit(attacks[heading].step, worker, number))
            steps[heading].append(started[-1])
        return started

    victim = first_replica(cluster, programs["A work queue with leases"].queue)
    with ThreadPoolExecutor(3 * WORKERS * len(attacks)) as threads:
        wait(start_round())
        running = [step for _ in range(3) for step in start_round()]
        wait(running, return_when=FIRST_COMPLETED)
        with cluster.killed(victim):
            wait(running)
            wait(start_round())
            start_round()
    return attacks, steps


@pytest.mark.parametrize("heading", ATTACKS)
def test_a_guarantee_holds_through_races_and_killed_nodes(attacked, heading):
    attacks, steps = attacked
    for step in steps[heading]:
        step.result()
    attacks[heading].check()


def test_using_a_session_extends_it(programs):
    recipe = programs["A session with logout"]
    token, registers = recipe.log_in("ada"), recipe.registers
    for use in [lambda: None, lambda: recipe.load(token), lambda: recipe.save(token, "ada")]:
        use()
        assert timedelta(minutes=20) < registers.get(f"session/{token}").ttl < timedelta(minutes=31)
        registers.expire(f"session/{token}", 600)


def test_a_cart_works_on_the_last_node_and_loses_nothing(programs, cluster):
    recipe = programs["A cart that stays writable in a split"]
    recipe.add("alone", "milk", 1, "before")
    recipe.add("alone", "tea", 1, "before")
    cart = recipe.client.group("carts/alone")
    cart.set_many({it.sort: it.value for it in cart.query()}, consistency="all")
    with cluster.killed(1, 2), ThreadPoolExecutor() as threads:
        added = threads.submit(recipe.add, "alone", "milk", 2, "during")
        threads.submit(recipe.remove, "alone", "tea").result()
        added.result()
        assert recipe.contents("alone") == {"milk": 3}
    eventually(lambda: recipe.contents("alone") == {"milk": 3})


def test_rejected_calls_do_not_extend_the_window_of_a_rate_limit(programs):
    recipe = programs["A rate limit"]
    assert recipe.allow("impatient", 1, 0.3)
    eventually(lambda: recipe.allow("impatient", 1, 0.3))


def test_a_paused_holder_cannot_write_once_the_next_one_has_read(programs):
    recipe = programs["A lock with fencing"]
    has_read, may_write = threading.Event(), threading.Event()

    def pause(text):
        has_read.set()
        assert may_write.wait(PATIENCE)
        return text + b"late;"

    def overtake(text):
        may_write.set()
        assert isinstance(paused.exception(PATIENCE), LockLostError)
        assert recipe.client.registers.group("document/paused").get("text") is None
        return text + b"next;"

    with ThreadPoolExecutor() as threads:
        paused = threads.submit(recipe.edit, "paused", pause)
        assert has_read.wait(PATIENCE)
        recipe.client.registers.delete("lock/paused")
        recipe.edit("paused", overtake)
    assert recipe.client.registers.group("document/paused").get("text").value == b"next;"


def test_the_job_of_a_dead_worker_goes_to_another_and_is_finished_once(programs):
    recipe = programs["A work queue with leases"]
    recipe.submit("abandoned", "payload")
    first = recipe.take(0.2)
    eventually(lambda: recipe.queue.get(b"lease/" + first[0].sort) is None)
    second = recipe.take(3600)
    assert second[0].value == b"payload"
    assert [recipe.finish(*it) for it in [first, second, second]] == [False, True, False]
    recipe.submit("abandoned", "payload")
    assert recipe.take(3600) is None


def test_a_lookup_is_right_after_a_writer_died_between_its_writes(programs, monkeypatch):
    recipe = programs["A lookup by a second attribute"]
    recipe.save("mover", {"city": "Oslo"})
    write, writes = Registers.set, itertools.count()

    def write_once(*arguments, **options):
        if next(writes):
            raise InterruptedError
        return write(*arguments, **options)

    for kind in [Registers, RegisterGroup]:
        monkeypatch.setattr(kind, "set", write_once)
    with pytest.raises(InterruptedError):
        recipe.save("mover", {"city": "Rome"})
    assert (recipe.find("Oslo"), recipe.find("Rome")) == (["mover"], [])
