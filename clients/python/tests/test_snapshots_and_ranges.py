"""Snapshots, bounds on counters, steps on ranges and `update_items` of register groups."""

import asyncio
import contextlib
import warnings
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import grpc
import pytest
from test_register_groups import MIB, REFUSED, UNKNOWN, answer, sorts

from coterie_client import (
    DELETE,
    KEEP,
    AsyncClient,
    Client,
    GroupChangedWarning,
    OutcomeUnknownError,
    RefusedError,
    UnavailableError,
)
from coterie_client import _proto as proto
from coterie_client.transaction import (
    Delete,
    DeleteRange,
    Get,
    Increment,
    RequireEmpty,
    RequireUnchanged,
    Set,
)

pytestmark = pytest.mark.filterwarnings("error::coterie_client.GroupChangedWarning")


def changing_pages(names):
    """The responses of a group that keeps changing, with one item each."""
    return [
        proto.RegisterQueryResponse(
            items=[proto.RegisterItem(sort=it.encode())],
            page_token=b"" if it == names[-1] else b"t",
        )
        for it in names
    ]


@pytest.fixture
def group(client, key):
    return client.registers.group(key)


@pytest.fixture
def large(group):
    """A group that takes three responses."""
    for sort in "abcdefghi":
        group.set(sort, bytes(MIB))
    return group


@pytest.fixture
def scripted(connect, fake):
    def scripted(*script):
        node = fake(*script)
        return connect(node.address).registers.group("g"), node.requests

    return scripted


def test_deleted_items_and_large_values_do_not_split_a_snapshot(group):
    for prefix in "bc":
        group.transact(*(Set(f"{prefix}{number}", "") for number in range(200)))
    assert group.delete_range(all=True) == 400
    group.transact(*(Set(sort, bytes(MIB)) for sort in "ayz"))
    query = group.query(snapshot=True)
    assert (query.range_version, next(query).sort) == (None, b"a")
    group.delete("z")
    assert sorts(query) == "yz"
    assert query.range_version
    assert group.count(snapshot=True) == 2


@pytest.mark.parametrize("snapshot", [True, False])
def test_a_large_query_shows_the_instant_of_its_first_response(large, snapshot):
    query = large.query(snapshot=snapshot)
    items = [next(query)]
    newer = large.transact(*(Set(sort, "") for sort in "bfj")).steps[0].register.version
    large.delete("i")
    items.extend(query)
    assert (sorts(items), query.range_version) == ("abcdefghi", None)
    assert max(it.version for it in items) < newer


def test_only_a_read_that_gives_up_its_snapshot_lets_the_node_go_on_without_it(scripted):
    for options, allowed in ({}, False), ({"snapshot": False}, True):
        group, requests = scripted(*changing_pages("a"), proto.CountResponse(count=1))
        assert (sorts(group.query(**options)), group.count(**options)) == ("a", 1)
        assert [it.allow_torn for it in requests] == [allowed] * 2


def test_only_a_second_response_can_show_a_change(scripted):
    group, requests = scripted(*changing_pages("a"))
    query = group.query(snapshot=True, page_token=b"t")
    assert (sorts(query), query.range_version, requests[0].large_page) == ("a", None, True)
    with pytest.warns(GroupChangedWarning) as caught:
        page = scripted(*changing_pages("abc"))[0].page(limit=3, snapshot=False)
    assert (sorts(page.items), page.linearizable, len(caught)) == ("abc", False, 1)


@pytest.mark.parametrize(
    ("same", "warns"),
    [([False], 0), ([True, True], 0), ([False, True], 1), ([True, False], 1), ([False] * 3, 1)],
)
def test_a_count_of_several_responses_checks_each(scripted, same, warns):
    script = [proto.CountResponse(count=2, page_token=b"t", is_same_instant=it) for it in same]
    script[-1].page_token = b""
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", GroupChangedWarning)
        assert scripted(*script)[0].count(snapshot=False) == 2 * len(same)
    assert [it.category for it in caught] == [GroupChangedWarning] * warns
    with pytest.raises(RefusedError, match="GROUP_CHANGED") if warns else contextlib.nullcontext():
        scripted(*script)[0].count()


def test_a_query_is_a_generator_and_warns_at_the_callers_line(fake):
    def read():
        with Client(fake(*changing_pages("abc")).address) as client:
            with contextlib.closing(client.registers.group("g").query(snapshot=False)) as query:
                assert sorts([next(query), next(query)]) == "ab"
            assert not list(query)

    async def read_async():
        async with AsyncClient(fake(*changing_pages("abc")).address) as client:
            async with contextlib.aclosing(
                client.registers.group("g").query(snapshot=False)
            ) as query:
                assert sorts([await anext(query), await anext(query)]) == "ab"
            assert not [it async for it in query]

    for run in read, lambda: asyncio.run(read_async()):
        with pytest.warns(GroupChangedWarning) as caught:
            run()
        assert [it.filename for it in caught] == [__file__]


def test_a_bound_sells_exactly_the_stock(group):
    def order(number):
        return group.transact(Increment("stock", -1, if_at_least=1), Set(f"order/{number}", "x"))

    group.set("stock", "10")
    with ThreadPoolExecutor(4) as threads:
        sold = [it for it in threads.map(order, range(16)) if it]
    assert sorted(it.steps[0].integer for it in sold) == list(range(10))
    assert group.count(prefix="order/") == 10
    assert [it.condition_failed for it in order(99).steps] == [True, False]
    outcome = group.transact(Set("stock", "5", if_at_most=0), Get("absent", if_at_least=0))
    assert outcome.steps[0].integer == 5


@pytest.mark.parametrize("in_group", [False, True])
def test_every_write_to_one_register_takes_bounds(client, group, key, in_group):
    registers = group if in_group else client.registers
    assert not registers.increment(key, if_at_least=1)
    assert not registers.expire(key, 60, if_at_most=0)
    assert registers.increment(key, 3, ttl=600, if_at_least=0, if_at_most=0).integer == 3
    refused = registers.delete(key, if_at_most=2)
    assert (refused.succeeded, refused.integer, refused.deleted) == (False, 3, False)
    written = registers.set(key, "-7", keep_ttl=True, if_at_least=3).register
    assert (written.value, written.version) == (b"-7", registers.get(key).version)
    assert written.ttl > timedelta(seconds=90)
    assert registers.expire(key, None, if_at_most=-7).register.ttl is None
    assert registers.delete(key, if_at_least=-(2**63)).deleted
    registers.set(key, "text")
    with pytest.raises(RefusedError, match="NOT_AN_INTEGER") as caught:
        registers.delete(key, if_at_least=0)
    assert caught.value.step is None


def test_require_empty_sees_only_its_range(group):
    assert group.transact(RequireEmpty(), Set("b", ""))
    outcome = group.transact(RequireEmpty(gt="b"), RequireEmpty(lte="b"), Set("c", ""))
    assert [it.condition_failed for it in outcome.steps] == [False, True, False]
    assert (outcome.succeeded, sorts(group.query())) == (False, "b")


def test_require_unchanged_sees_every_kind_of_change(group):
    group.transact(Set("cart/1", "v"), Set("cart/2", "v"))
    for change in Set("cart/1", "v"), Set("cart/3", "v"), Delete("cart/2"):
        query = group.query(prefix="cart/")
        list(query)
        page = group.page(limit=9, prefix="cart/")
        guards = [RequireUnchanged(it.range_version) for it in (query, page)]
        group.increment("elsewhere")
        assert group.transact(*guards, change)
        assert [it.condition_failed for it in group.transact(*guards).steps] == [True, True]


def test_a_range_is_deleted_with_its_transaction(group):
    group.transact(*(Set(sort, "old") for sort in "abcdef"))
    assert not group.transact(DeleteRange(all=True), Get("a", if_absent=True))
    outcome = group.transact(DeleteRange(gt="a", lt="e"), Set("c", "new"))
    assert [it.deleted_items for it in outcome.steps] == [2, 0]
    assert sorts(group.query()) == "acef"
    assert [
        group.delete_range(prefix="c"),
        group.delete_range(all=True),
        group.delete_range(all=True),
    ] == [1, 3, 0]


def test_a_range_beyond_a_snapshot_is_not_deleted(large):
    with pytest.raises(RefusedError, match="TRANSACTION_TOO_LARGE"):
        large.delete_range(all=True)
    assert sorts(large.query(keys_only=True)) == "abcdefghi"


def test_update_items_sets_deletes_and_keeps(group):
    group.transact(Set("a", "1", ttl=600), Set("b", "2"), Set("c", "3"))
    kept = group.get("c")
    a, b, c, d, e = group.update_items(
        iter("abcde"), lambda old: [old[0] + old[1], DELETE, KEEP, repr(old[3]), DELETE], ttl=60
    )
    assert (a.value, b, c, d.value, e) == (b"12", None, kept, b"None", None)
    assert d.ttl < timedelta(seconds=90) < a.ttl
    assert sorts(group.query()) == "acd"
    assert group.update_items(["c", "e"], lambda _: [KEEP, DELETE]) == [kept, None]


def test_update_items_starts_again_if_an_item_that_it_keeps_changes(group, cluster, closing):
    other, seen = closing(Client(cluster.addresses)).registers.group(group.name), []

    def copy(old):
        seen.append(old[0])
        if len(seen) < 3:
            other.increment("source")
        return [KEEP, old[0] or "none"]

    assert group.update_items(["source", "copy"], copy)[1].value == b"2"
    assert seen == [None, b"1", b"2"]


def test_update_items_has_the_errors_of_update(scripted):
    group, _ = scripted(lambda it, _: answer(it.steps[0].HasField("get"))(it, None))
    with pytest.raises(UnavailableError) as caught:
        group.update_items(["a"], lambda _: ["v"], timeout=1)
    assert caught.value.reason == "CONTENDED"
    group, requests = scripted(answer(True), UNKNOWN, answer(True))
    with pytest.raises(OutcomeUnknownError):
        group.update_items(["a"], lambda _: ["v"])
    assert len(requests) == 2


@pytest.mark.parametrize("changes", ["xy", None, KEEP, ["x"], ["x", None]])
def test_update_items_commits_no_malformed_result(scripted, changes):
    group, requests = scripted(answer(True))
    with pytest.raises((TypeError, ValueError), match="update function"):
        group.update_items(["a", "b"], lambda _: changes)
    assert len(requests) == 1


def test_a_mistake_is_not_sent(scripted):
    group, requests = scripted(answer(True))
    for kind, message, mistake in [
        (TypeError, "if_at_least", lambda: group.increment("n", if_at_least=None)),
        (ValueError, "if_at_most", lambda: Increment("n", if_at_most=2**63)),
        (ValueError, "one condition", lambda: group.delete("n", if_at_most=1, if_version=7)),
        (ValueError, "one condition", lambda: Get("n", if_at_least=0, if_present=True)),
        (ValueError, "only once", lambda: group.transact(Get("n", if_at_least=0), Delete("n"))),
        (TypeError, "prefix", lambda: group.delete_range(prefix=None)),
        (TypeError, "limit", lambda: group.delete_range(limit=1)),
        (TypeError, "lt", lambda: RequireEmpty(lt=None)),
        (ValueError, "no range_version", lambda: RequireUnchanged(None)),
        (TypeError, "range_version", lambda: RequireUnchanged("00")),
        (ValueError, "at most 16", lambda: group.transact(*[RequireEmpty()] * 17)),
        (TypeError, "single sort key", lambda: group.update_items("ab", list)),
        (ValueError, "only once", lambda: group.update_items(["a", b"a"], list)),
        (ValueError, "ttl", lambda: group.update_items(["a"], list, ttl=0)),
    ]:
        with pytest.raises(kind, match=message):
            mistake()
    assert not requests


NEEDS_COMMIT = [
    lambda group: group.transact(RequireEmpty(), Set("a", "v")),
    lambda group: group.transact(RequireUnchanged(b"v"), Increment("n")),
    lambda group: group.transact(Get("a", if_version=7), DeleteRange(all=True)),
    lambda group: group.delete_range(all=True),
]


@pytest.mark.parametrize("write", NEEDS_COMMIT)
def test_a_commit_that_could_apply_twice_is_not_resent(scripted, write):
    group, requests = scripted(REFUSED, UNKNOWN, answer(True))
    with pytest.raises(OutcomeUnknownError):
        write(group)
    assert len(requests) == 2


def test_a_commit_that_is_guarded_or_only_reads_is_resent(scripted):
    guarded = [DeleteRange(all=True), Set("a", "v", if_version=7)]
    assert scripted(UNKNOWN, answer(True))[0].transact(*guarded)
    with pytest.raises(OutcomeUnknownError):
        scripted(UNKNOWN, answer(False))[0].transact(*guarded)
    group, _ = scripted(lambda _, it: it.abort(grpc.StatusCode.UNAVAILABLE, ""), answer(False))
    assert not group.transact(RequireEmpty(), Get("n", if_at_most=1))
