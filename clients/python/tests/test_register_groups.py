"""Register groups on a real cluster, and their retry rules against a scripted node."""

import runpy
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta, timezone
from pathlib import Path

import grpc
import pytest
from fakes import fail

import coterie_client
from coterie_client import OutcomeUnknownError, RefusedError, RegisterEntry
from coterie_client import _proto as proto
from coterie_client.transaction import Delete, Expire, Get, Increment, Set

REFUSED = fail(grpc.StatusCode.UNAVAILABLE, "QUORUM_NOT_REACHED")
UNKNOWN = fail(grpc.StatusCode.DEADLINE_EXCEEDED, "OUTCOME_UNKNOWN", "unknown", "unsafe")
MIB = 1 << 20


def answer(succeeded):
    return lambda request, _: proto.TransactResponse(
        succeeded=succeeded, results=[proto.TransactResult() for _ in request.steps]
    )


def sorts(items):
    return b"".join(it.sort for it in items).decode()


@pytest.fixture
def group(client, key):
    return client.registers.group(key)


@pytest.fixture(scope="module")
def inbox_type():
    return runpy.run_path(str(Path(__file__).parents[3] / "examples/python/inbox.py"))["Inbox"]


def test_a_transaction_applies_every_step_with_one_version(group):
    kept = group.set("kept", "k").register
    group.transact(Set("gone", "g"), Set("short", "s"), Set("long", "l", ttl=600))
    outcome = group.transact(
        Set("new", b"\xff", ttl=60, if_absent=True),
        Increment("", -3),
        Delete("gone", if_value="g"),
        Expire("short", 60, if_present=True),
        Set("long", "m", keep_ttl=True),
        Get("kept", if_version=kept.version),
        Delete("absent"),
    )
    new, count, gone, short, long, read, absent = outcome.steps
    assert outcome
    assert (new.register.value, count.integer, read.register) == (b"\xff", -3, kept)
    assert (gone.register, gone.deleted, absent.deleted) == (None, True, False)
    assert len({it.register.version for it in (new, count, short, long)}) == 1
    items = {it.sort: it for it in group.query()}
    assert [it.value for it in items.values()] == [b"-3", b"k", b"m", b"\xff", b"s"]
    assert items[b"kept"].ttl is None
    assert items[b"short"].ttl < timedelta(seconds=90) < items[b"long"].ttl
    assert items[b"new"].version == new.register.version


def test_a_failed_condition_changes_nothing_and_shows_the_states(group):
    taken = group.set("taken", "first").register
    outcome = group.transact(Increment("count"), Set("taken", "second", if_absent=True))
    assert not outcome
    states = [(it.register, it.condition_failed) for it in outcome.steps]
    assert states == [(None, False), (taken, True)]
    assert not group.transact(Delete("taken"), Expire("absent", 60))
    assert [it.value for it in group.query()] == [b"first"]


def test_a_refused_transaction_changes_nothing(group):
    for sort in "abcde":
        group.set(sort, bytes(MIB))
    with pytest.raises(RefusedError, match="NOT_AN_INTEGER") as caught:
        group.transact(Set("f", ""), Increment("a"))
    assert caught.value.step == 1
    with pytest.raises(RefusedError, match="TRANSACTION_TOO_LARGE") as caught:
        group.transact(*map(Delete, "abcde"))
    assert caught.value.step is None
    assert sorts(group.query(keys_only=True)) == "abcde"
    largest = group.transact(*map(Get, "abcd"))
    assert [len(it.register.value) for it in largest.steps] == [MIB] * 4


def test_a_query_never_shows_a_part_of_a_transaction(group):
    def move(_):
        group.transact(Increment("from", -1), Increment("to", 1))
        return sum(int(it.value) for it in group.query())

    with ThreadPoolExecutor(4) as threads:
        assert set(threads.map(move, range(40))) == {0}
    assert group.get("to").value == b"40"


def test_a_query_takes_bounds_a_direction_and_a_limit(client, group, key):
    group.transact(*(Set(sort, "v") for sort in "abcde"))
    client.registers.group(key + "x").set("a", "another group")
    client.group(key).set("f", "an ordinary item")
    assert sorts(group.query(gte=None)) == "abcde"
    assert sorts(group.query(gt="a", lte="d", reverse=True)) == "dcb"
    assert sorts(group.query(gte="b", lt="e", limit=2)) == "bc"
    assert [(it.sort, it.value) for it in group.query(prefix="c", keys_only=True)] == [(b"c", b"")]
    first = group.page(limit=3, reverse=True)
    rest = group.page(limit=3, reverse=True, page_token=first.page_token)
    assert (sorts(first.items), sorts(rest.items), rest.page_token) == ("edc", "ba", None)
    assert first.linearizable


def test_a_page_is_filled_from_several_responses(group):
    for sort in "abcdef":
        group.set(sort, bytes(MIB))
    page = group.page(limit=5)
    assert (sorts(page.items), page.linearizable, page.range_version) == ("abcde", True, None)
    assert sorts(group.query(page_token=page.page_token)) == "f"


def test_an_item_is_the_register_with_the_built_name(client, group, key):
    assert group.increment("n", 2).integer == 2
    assert group.update("n", lambda value: value + b"0").value == b"20"
    assert group.expire("n", None).register.version == group.watch("n", 0).version
    assert client.registers.get(f"{key}{{{key}}}n") == group.get("n")
    with group.lock("{lock}"):
        found = sorted((it.group, it.sort) for it in client.registers.scan(key))
    assert found == [(group.name, b"n"), (group.name, b"{lock}")]
    assert group.delete("n").deleted


@pytest.mark.parametrize("name", [b"g", b"{}s", b"{g}s", b"g{h}s", b"g{g", b"g}{g}}s"])
def test_other_registers_have_no_group(name):
    entry = RegisterEntry(name, b"", 1, None)
    assert (entry.group, entry.sort) == (None, None)


def test_a_mistake_is_not_sent(connect, fake):
    node = fake(answer(True))
    registers = connect(node.address).registers
    group = registers.group("g")
    for kind, message, mistake in [
        (ValueError, "1 to 2046 bytes", lambda: registers.group("")),
        (ValueError, "brace", lambda: registers.group("a}")),
        (ValueError, "at most 4091 bytes", lambda: group.get("s" * 4092)),
        (ValueError, "at most 4091 bytes", lambda: group.transact(Get("s" * 4092))),
        (ValueError, "1 to 256 steps", group.transact),
        (ValueError, "1 to 256 steps", lambda: group.transact(*(Get(str(n)) for n in range(257)))),
        (ValueError, "only once", lambda: group.transact(Get("a"), Delete(b"a"))),
        (TypeError, "expected a step", lambda: group.transact(coterie_client.Delete("a"))),
        (TypeError, "if_version", lambda: Set("a", "v", if_version=None)),
        (TypeError, "timeout", lambda: Get("a", timeout=1)),
        (ValueError, "one condition", lambda: Delete("a", if_absent=True, if_value="")),
        (ValueError, "delta", lambda: Increment("a", 2**63)),
        (TypeError, "consistency", lambda: group.query(consistency="one")),
        (TypeError, "page_token", lambda: group.page(limit=1, page_token="00")),
        (ValueError, "limit", lambda: group.query(limit=0)),
    ]:
        with pytest.raises(kind, match=message):
            mistake()
    assert not node.requests


@pytest.mark.parametrize(
    "guard", [Set("a", "v", if_absent=True), Set("a", "v", if_version=0), Get("a", if_version=7)]
)
def test_a_transaction_that_could_apply_twice_is_not_resent(connect, fake, guard):
    node = fake(REFUSED, UNKNOWN, answer(True))
    with pytest.raises(OutcomeUnknownError):
        connect(node.address).registers.group("g").transact(guard, Increment("n"))
    assert len(node.requests) == 2


def test_a_resent_transaction_settles_an_unknown_outcome_only_with_proof(connect, fake):
    def transact(resent, *steps):
        return connect(fake(UNKNOWN, resent).address).registers.group("g").transact(*steps)

    guarded = [Increment("n"), Delete("a", if_version=7)]
    assert transact(answer(True), *guarded)
    with pytest.raises(OutcomeUnknownError):
        transact(answer(False), *guarded)


def test_a_transaction_that_only_reads_is_resent(connect, fake):
    node = fake(lambda _, context: context.abort(grpc.StatusCode.UNAVAILABLE, ""), answer(False))
    assert not connect(node.address).registers.group("g").transact(Get("a", if_version=7))


def test_a_count_covers_more_items_than_a_page(client, key):
    group = client.registers.group(key)
    assert group.count() == 0
    for prefix in "ab":
        group.transact(*(Set(f"{prefix}{number}", "v") for number in range(200)))
    group.delete("a0")
    assert (group.count(), group.count(prefix="a"), group.count(gte="b", lt=None)) == (
        399,
        199,
        200,
    )


def test_the_inbox_example_repeats_the_same_delivery(connect, fake, inbox_type):
    node = fake(UNKNOWN, answer(False))
    inbox_type(connect(node.address), "7").deliver("hello", datetime.now(timezone.utc))
    first, second = node.requests
    assert first == second


def test_the_inbox_example_counts_exactly_during_races(client, key, inbox_type):
    inbox = inbox_type(client, key)
    now = datetime.now(timezone.utc)
    sent = now - timedelta(days=1)
    inbox.deliver("stays", now)
    with ThreadPoolExecutor(4) as threads:
        for number in map(str, range(10)):
            inbox.deliver("goes", sent, number)
            message = inbox.newest()[0][1]
            calls = [threads.submit(inbox.mark_read, message.id) for _ in range(2)]
            calls.append(threads.submit(inbox.delete_before, now))
            calls.append(threads.submit(inbox.deliver, "goes", sent, number))
            assert [it.result() for it in calls] == [None, None, 1, None]
            assert ([it.text for it in inbox.newest()[0]], inbox.unread()) == (["stays"], 1)
