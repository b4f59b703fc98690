"""Sorted groups, on a real cluster and on scripted nodes."""

import pytest
from fakes import fail
from grpc import StatusCode

from coterie_client import (
    DELETE,
    AccessDeniedError,
    ConflictError,
    Delete,
    Entry,
    InvalidRequestError,
    OutcomeUnknownError,
    Put,
    UnavailableError,
)
from coterie_client import _proto as proto

SORTS = [b"", b"\0", b"a", b"a\0", b"ab", b"b", b"\xff"]


def response(sorts, token):
    return proto.QueryResponse(
        items=[{"sort": it.encode(), "context": b"seen"} for it in sorts], page_token=token
    )


def sorts(items):
    return [it.sort for it in items]


@pytest.fixture
def group(client, key):
    return client.group(key)


def test_an_item_behaves_like_a_key_of_its_own(client, group, key):
    client.set(key, "key")
    client.group(key + "a").set("", "other group")
    group.set("a", "1", ttl=600)
    first = group.read("a")
    assert first.siblings[0].expires_at is not None
    assert (group.get("a"), group.get(""), client.get(key)) == (b"1", None, b"key")

    group.set("a", "2", context=first.context)
    group.set("a", "3", context=first.context)
    assert group.update("a", lambda values: b"+".join(sorted(values))) == b"2+3"
    assert group.read("a").values == [b"2+3"]
    group.delete("a", context=first.context)
    with pytest.raises(ConflictError, match="1 value and a delete"):
        group.get("a")
    assert group.get("a", latest=True) == b"2+3"
    assert group.update("a", lambda _: DELETE) is None
    assert list(group.query()) == []


def test_batches_keep_their_order_and_each_entrys_options(group):
    data = {f"{number:03}".encode(): str(number).encode() for number in range(300)}
    group.set_many(data)
    assert group.get_many([*reversed(data), "absent"]) == [*reversed(data.values()), None]
    stale = group.read("002").context
    group.set("002", "new")
    group.set_many([Delete("000"), Put("001", "brief", ttl=600), Put("002", "x", context=stale)])
    group.delete_many(list(data)[3:])
    records = group.read_many(["000", "001", "002"])
    assert [sorted(it.values) for it in records] == [[], [b"brief"], [b"new", b"x"]]
    found = [(it.sort, it.conflicted, bool(it.expires_at)) for it in group.query()]
    assert found == [(b"001", False, True), (b"002", True, False)]


def test_bounds_select_the_same_items_in_both_directions(group):
    group.set_many({sort: sort for sort in SORTS}, consistency="all")
    for bounds, expected in [
        ({"gt": None}, SORTS),
        ({"prefix": "a"}, SORTS[2:5]),
        ({"gte": "a", "lt": "b"}, SORTS[2:5]),
        ({"gt": "a", "lte": "b"}, SORTS[3:6]),
        ({"prefix": "a", "gt": "a\0"}, [b"ab"]),
        # An empty bound differs from none.
        ({"gt": ""}, SORTS[1:]),
        ({"lte": ""}, [b""]),
        ({"lt": ""}, []),
    ]:
        assert [it.value for it in group.query(**bounds)] == expected
        assert sorts(group.query(reverse=True, **bounds)) == expected[::-1]
        assert sorts(group.query(limit=2, **bounds)) == expected[:2]
    assert sorts(group.query(limit=2**40, consistency="one")) == SORTS


def test_a_query_can_omit_values_or_add_records(group):
    context = group.read("a").context
    group.set("a", "1", context=context)
    group.set("a", "2", context=context)
    (bare,) = group.query(keys_only=True, latest=True)
    assert (bare.sort, bare.value, bare.record) == (b"a", b"", None)
    (item,) = group.query(records=True)
    assert sorted(item.record.values) == [b"1", b"2"]
    group.set("a", "3", context=item.record.context)
    assert group.read("a").values == [b"3"]


def test_a_page_token_continues_on_another_node(connect, cluster, key):
    first, second, third = (connect(address).group(key) for address in cluster.addresses)
    first.set_many({sort: bytes(400_000) for sort in SORTS})  # Four do not fit in one response.
    page = first.page(limit=5, reverse=True)
    assert sorts(page.items) == SORTS[:1:-1]
    last = second.page(limit=5, reverse=True, page_token=page.page_token)
    assert (sorts(last.items), last.page_token) == (SORTS[1::-1], None)
    assert sorts(third.query(reverse=True, page_token=page.page_token)) == SORTS[1::-1]
    with pytest.raises(InvalidRequestError, match="direction"):
        third.page(limit=5, page_token=page.page_token)


def test_a_range_delete_covers_many_pages_and_nothing_else(connect, cluster, key):
    client = connect(cluster.addresses)
    group, neighbor = client.group(key), client.group(key + "a")
    group.set_many({f"{number:04}": "v" for number in range(1100)})
    neighbor.set("0500", "v")
    assert group.delete_range(gt="0000", lt="1099") == 1098
    assert sorts(group.query()) == [b"0000", b"1099"]
    assert group.delete_range(all=True) == 2
    assert (sorts(group.query()), sorts(neighbor.query())) == ([], [b"0500"])


def test_the_longest_name_is_accepted(group, key):
    longest = "\0" + "x" * (219 - len(key) - 2)
    group.set(longest, "v")
    assert group.get(longest) == b"v"
    with pytest.raises(ValueError, match="219 bytes"):
        group.set(longest + "x", "v")


@pytest.mark.parametrize(
    ("call", "message"),
    [
        (lambda client: client.group(""), "empty"),
        (lambda client: client.group("g" * 220), "219 bytes"),
        (lambda client: client.group("g").get(7), "sort key must be"),
        (lambda client: client.group("g").set_many({"a": "v", "b" * 219: "v"}), "219 bytes"),
        (lambda client: client.group("g").query(limit=0), "limit"),
        (lambda client: client.group("g").query(gt=7), "gt must be"),
        (lambda client: client.group("g").query(strict=True), "strict"),
        (lambda client: client.group("g").query(records=True, keys_only=True), "both"),
        (lambda client: client.group("g").page(limit=1, page_token="00"), "page_token"),
        (lambda client: client.group("g").delete_range(lt=None), "lt must be"),
        (lambda client: client.group("g").delete_range(before="a"), "before"),
        (lambda client: client.group("g").delete_range(limit=1), "limit"),
    ],
)
def test_a_bad_argument_is_named(connect, refusing, call, message):
    with pytest.raises((TypeError, ValueError), match=message):
        call(connect(refusing, timeout=0.1))


def test_a_query_is_lazy_and_continues_through_empty_pages_and_failures(connect, fake):
    down = fail(StatusCode.UNAVAILABLE, "QUORUM_NOT_REACHED")
    node = fake(response("a", b"1"), response("", b"2"), down, response("bc", b"3"))
    items = connect(node.address).group("g").query(limit=3)
    assert node.requests == []
    assert (next(items).sort, len(node.requests)) == (b"a", 1)
    assert sorts(items) == [b"b", b"c"]
    asked = [(it.page_token, it.limit) for it in node.requests]
    assert asked == [(b"", 3), (b"1", 2), (b"2", 2), (b"2", 2)]


def test_a_scan_names_each_item_by_its_group_and_sort_key(client, key):
    name = key.encode() + b"\0\1"
    room = 219 - len(name) - 1
    wanted = [*SORTS, b"\0\1\0\xff", *(b"s" * size for size in range(1, room + 1))]
    client.group(name).set_many(dict.fromkeys(wanted, b"v"))
    client.set(key, "ordinary")
    entries = list(client.scan(key))
    assert {(it.group, it.sort) for it in entries} == {(None, None), *((name, it) for it in wanted)}

    stored = next(it.key for it in entries if it.sort == b"a")
    for at in range(len(stored)):
        lookalike = stored[:at] + bytes([stored[at] ^ 1]) + stored[at + 1 :]
        assert Entry(lookalike, b"", conflicted=False, expires_at=None).group is None


def test_a_count_agrees_with_a_query(client, group, key):
    assert group.count() == 0
    client.group(key + "a").set("a", "other group")
    group.set_many(dict.fromkeys([*SORTS, b"gone"], b"v"))
    group.delete("gone")
    assert group.count() == len(SORTS)
    for bounds in {"prefix": "a"}, {"gt": "", "lte": "ab"}, {"gte": "b", "lt": None}, {"lt": ""}:
        assert group.count(**bounds) == len(list(group.query(**bounds)))


def test_a_failed_range_delete_tells_whether_it_may_have_deleted(connect, fake):
    denied = fail(StatusCode.PERMISSION_DENIED, "DENIED")
    silent = fail(StatusCode.UNAVAILABLE, "COORDINATOR_SILENT", outcome="unknown")
    deleted = proto.BatchSetResponse(results=[{"ok": {}}])
    refusal = {"error": {"code": StatusCode.PERMISSION_DENIED.value[0], "outcome_known": True}}
    half_deleted = proto.BatchSetResponse(results=[refusal, {"ok": {}}])
    for script, error in [
        ([response("", b"1"), denied], AccessDeniedError),
        ([silent, response("a", b""), denied], AccessDeniedError),
        ([response("a", b"1"), deleted, denied], OutcomeUnknownError),
        ([response("ab", b""), half_deleted], OutcomeUnknownError),
        ([response("a", b""), silent, denied], OutcomeUnknownError),
    ]:
        with pytest.raises(error) as caught:
            connect(fake(*script).address).group("g").delete_range(all=True)
        assert caught.value.request_id is None


def test_a_range_delete_shrinks_its_pages_when_nodes_are_overloaded(connect, fake):
    # The pause that it asks for exceeds the timeout, which ends the batch.
    busy = fail(StatusCode.RESOURCE_EXHAUSTED, "OVERLOADED", delay_seconds=3600)
    page, deleted = response("a", b""), proto.BatchSetResponse(results=[{"ok": {}}])
    node = fake(page, busy, page, deleted)
    assert connect(node.address).group("g").delete_range(all=True) == 1
    assert [it.limit for it in node.requests[::2]] == [256, 16]

    node = fake(*[page, busy] * 3)
    with pytest.raises(UnavailableError, match="OVERLOADED"):
        connect(node.address).group("g").delete_range(all=True)
    assert [it.limit for it in node.requests[::2]] == [256, 16, 1]
