"""Reads of keys and items that concurrent writes have left in conflict."""

import os
import pickle

import pytest
from fakes import fail
from grpc import StatusCode

from coterie_client import DELETE, BatchError, ConflictError, Delete, Put
from coterie_client import _proto as proto

CONFLICT = fail(StatusCode.FAILED_PRECONDITION, "CONFLICT")
# A node omits siblings of 2 KiB from a status, and of 1 MiB from a response.
SIZES = [8, 5 << 10, 600 << 10]


@pytest.fixture(params=["keys", "items"])
def target(request, client, key):
    return client if request.param == "keys" else client.group(key)


def diverge(target, key, *values):
    """Makes concurrent updates. None stands for a delete."""
    target.set(key, "old", consistency="all")
    context = target.read(key).context
    for it in values:
        write = Delete(key, context=context) if it is None else Put(key, it, context=context)
        target.set_many([write], consistency="all")


def union(values):
    return b" ".join(sorted(values))


@pytest.mark.parametrize("size", SIZES)
def test_get_raises_a_conflict_whose_context_ends_it(target, key, size):
    values = {os.urandom(size), os.urandom(size)}
    diverge(target, key, *values)
    with pytest.raises(ConflictError, match=r"2 values.*latest=True") as caught:
        target.get(key)
    conflict = pickle.loads(pickle.dumps(caught.value))
    assert (conflict.key, set(conflict.values), conflict.deleted) == (key.encode(), values, False)
    assert target.get(key, latest=True) == conflict.values[0]
    assert target.get(key, merge=union) == union(values)
    assert target.read(key).in_conflict
    target.set(key, "merged", context=conflict.context)
    assert target.get(key) == b"merged"


def test_a_concurrent_delete_is_a_conflict_and_an_equal_value_is_none(target, key):
    diverge(target, key, "kept", None)
    with pytest.raises(ConflictError, match="1 value and a delete") as caught:
        target.get(key)
    assert (caught.value.values, caught.value.deleted) == ([b"kept"], True)
    assert target.read(key).concurrent_delete
    assert target.get(key, merge=lambda _: DELETE) is None
    diverge(target, key, "same", "same")
    assert target.get(key) == b"same"


@pytest.mark.parametrize("size", SIZES)
def test_a_batch_reports_each_conflict_beside_the_other_values(target, key, size):
    values = {os.urandom(size), os.urandom(size)}
    names = [key + it for it in "abcd"]
    diverge(target, names[0], *values)
    target.set(names[1], "plain")
    diverge(target, names[2], "kept", None)
    with pytest.raises(BatchError) as caught:
        target.get_many(names)
    first, plain, second, absent = caught.value.results
    assert (set(first.values), plain, second.deleted, absent) == (values, b"plain", True, None)
    assert target.get_many(names, merge=union) == [union(values), b"plain", b"kept", None]
    assert target.get_many(names, latest=True) == [first.values[0], b"plain", b"kept", None]


@pytest.mark.parametrize("size", SIZES)
def test_scans_and_queries_continue_after_a_conflict(client, key, size):
    values, group = {os.urandom(size), os.urandom(size)}, client.group(key)
    diverge(client, key, *values)
    diverge(group, "a", *values)
    group.set("b", "plain")
    for found, count in (list(client.scan(key)), 2), (group.page(limit=2).items, 1):
        assert [it.value for it in found if not it.conflict] == [b"plain"]
        conflicting = [it for it in found if it.conflict]
        assert [set(it.conflict.values) for it in conflicting] == [values] * count
        for it in conflicting:
            assert it.conflicted
            assert "InConflict" in repr(it)
            with pytest.raises(ConflictError):
                _ = it.value
    assert {it.value for it in client.scan(key, latest=True)} <= {*values, b"plain"}
    assert next(group.query(latest=True)).value in values
    assert len(list(client.keys(key))) == 3
    assert [bool(it.conflict) for it in group.query(keys_only=True)] == [True, False]
    group.set("a", "merged", context=next(group.query()).conflict.context)
    assert [it.value for it in group.query()] == [b"merged", b"plain"]


def test_a_conflict_that_has_ended_before_its_siblings_are_read_gives_the_value(connect, fake):
    merged = proto.GetResponse(found=True, value=b"merged")
    assert connect(fake(CONFLICT, merged).address).get("k") == b"merged"
    omitted = [{"sort": it, "conflict": {"omitted": True}} for it in (b"a", b"deleted")]
    node = fake(proto.QueryResponse(items=omitted), merged, proto.GetResponse())
    found = connect(node.address).group("g").query()
    assert [(it.sort, it.value, it.conflict) for it in found] == [(b"a", b"merged", None)]
