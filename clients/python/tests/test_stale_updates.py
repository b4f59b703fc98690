"""Sloppy writes and `allow_stale`, while a majority of the replicas is out of reach."""

import json
import subprocess
import time

import pytest
from cluster import PATIENCE, Cluster, eventually
from fakes import fail, hang
from grpc import StatusCode

from coterie_client import DELETE, CoterieError, UnavailableError
from coterie_client import _proto as proto

ONE, QUORUM = 1, 2
NO_QUORUM = fail(StatusCode.UNAVAILABLE, "QUORUM_NOT_REACHED")
FOUND = proto.GetResponse(found=True, all=[{"value": b"old"}], context=b"seen")


@pytest.fixture(scope="module")
def five(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("five"), nodes=5) as cluster:
        yield cluster


def replicas(cluster, key):
    command = [cluster.binary, "locate", key, "--addr", cluster.addresses[0], "-o", "json"]
    homes = json.loads(subprocess.check_output(command))["homes"]
    return [cluster.addresses.index(it["client_address"]) for it in homes]


def expire(request, context):
    context.abort(StatusCode.CANCELLED, "Timeout expired")


def words(values):
    return sorted({word for value in values for word in value.split()})


def add(word):
    return lambda values: b" ".join(words([*values, word]))


@pytest.mark.parametrize(("dead", "merged"), [(2, b"a b"), (3, b"b")])
def test_no_update_is_lost_while_replicas_are_dead(connect, five, key, dead, merged):
    client = connect(five.addresses)
    # A group has the replicas of the key with the same name.
    targets = [client, client.group(key)]
    for target in targets:
        target.set(key, "a", consistency="all", strict=True)
    with five.killed(*replicas(five, key)[:dead]):
        for target in targets:
            with pytest.raises(UnavailableError, match="QUORUM_NOT_REACHED"):
                target.update(key, add(b"never"), timeout=1)
            started = time.monotonic()
            assert target.update(key, add(b"b"), allow_stale=True) == merged
            assert time.monotonic() - started < PATIENCE / 2
            target.update(key, add(b"c"), allow_stale=True)
    for target in targets:
        eventually(lambda it=target: words(it.read(key, strict=True).values) == [b"a", b"b", b"c"])
        assert target.update(key, add(b"d"), consistency="all") == b"a b c d"
        assert target.read(key).values == [b"a b c d"]


def test_hints_count_only_for_a_sloppy_write(connect, five, key):
    client, sloppy = connect(five.addresses), connect(five.addresses, sloppy=True)
    group = client.group(key)
    with five.killed(*replicas(five, key)[:2]):
        for target in client, group:
            assert target.set(key, "a", sloppy=True).unchecked
            assert target.delete(key, sloppy=True).unchecked
            assert target.set_many({key: "b"}, sloppy=True)[0].unchecked
            with pytest.raises(CoterieError, match="QUORUM_NOT_REACHED"):
                target.get(key, timeout=1)
        assert sloppy.set(key, "c").unchecked
        with pytest.raises(CoterieError, match="QUORUM_NOT_REACHED"):
            client.set(key, "c", timeout=1)
    eventually(lambda: (client.get(key), group.get(key)) == (b"c", b"b"))


@pytest.mark.parametrize(
    ("defaults", "options", "expected"),
    [
        ({}, {}, (False, False)),
        ({}, {"allow_stale": True}, (False, True)),
        ({}, {"allow_stale": True, "sloppy": False}, (False, False)),
        ({"strict": True}, {"allow_stale": True}, (True, False)),
        ({"strict": True}, {"sloppy": True}, (False, True)),
        ({"sloppy": True}, {"strict": True}, (True, False)),
        ({"sloppy": True}, {}, (False, True)),
    ],
)
def test_an_update_is_strict_or_sloppy_as_asked(connect, fake, defaults, options, expected):
    node = fake(FOUND, proto.SetResponse())
    client = connect(node.address, **defaults)
    client.update("k", add(b"new"), **options)
    with pytest.raises(ValueError, match="both strict and sloppy"):
        client.set("k", "v", strict=True, sloppy=True)
    assert [(it.strict, it.sloppy) for it in node.requests] == [expected] * 2


def test_the_read_settles_for_one_replica_and_then_for_none(connect, fake):
    for script, value, context in [
        ([FOUND], b"new old", b"seen"),
        ([NO_QUORUM, FOUND], b"new old", b"seen"),
        ([NO_QUORUM, NO_QUORUM], b"new", b"\0"),
    ]:
        node = fake(*script, proto.SetResponse())
        assert connect(node.address).update("k", add(b"new"), allow_stale=True) == value
        *reads, write = node.requests
        levels = [it.consistency for it in reads]
        assert levels == [QUORUM, ONE][: len(script)]
        assert (write.value, write.context, write.consistency) == (value, context, QUORUM)


def test_a_delete_fails_if_no_replica_was_read(connect, fake):
    node = fake(NO_QUORUM)
    with pytest.raises(UnavailableError, match="QUORUM_NOT_REACHED"):
        connect(node.address).update("k", lambda _: DELETE, allow_stale=True)
    assert {type(it) for it in node.requests} == {proto.GetRequest}


def test_a_node_that_has_a_quorum_is_preferred_to_a_stale_read(connect, fake):
    def serve(request, context):
        return FOUND if isinstance(request, proto.GetRequest) else proto.SetResponse()

    minority, majority = fake(NO_QUORUM), fake(serve)
    client = connect([minority.address, majority.address])
    for _ in range(2):
        assert client.update("k", add(b"new"), allow_stale=True) == b"new old"
    assert any(isinstance(it, proto.GetRequest) for it in minority.requests)
    assert {it.consistency for it in minority.requests + majority.requests} == {QUORUM}


@pytest.mark.parametrize("late", [hang, expire])
def test_one_replica_is_read_after_the_quorum_read_times_out(connect, fake, refusing, late):
    def serve(request, context):
        if isinstance(request, proto.SetRequest):
            return proto.SetResponse()
        return FOUND if request.consistency == ONE else late(request, context)

    node = fake(serve)
    client = connect([node.address, refusing], timeout=3)
    assert client.update("k", add(b"new"), allow_stale=True) == b"new old"
    assert (node.requests[-1].context, node.requests[-1].consistency) == (b"seen", QUORUM)


def test_nothing_is_written_if_every_read_times_out(connect, fake):
    node = fake(hang)
    with pytest.raises(UnavailableError, match="DEADLINE_EXCEEDED"):
        connect(node.address, timeout=0.2).update("k", add(b"new"), allow_stale=True)
    assert not any(isinstance(it, proto.SetRequest) for it in node.requests)


def test_other_failures_of_the_read_are_raised(connect, fake):
    node = fake(fail(StatusCode.RESOURCE_EXHAUSTED, "OVERLOADED"))
    with pytest.raises(UnavailableError, match="OVERLOADED"):
        connect(node.address, timeout=1).update("k", add(b"new"), allow_stale=True)
    assert {(type(it), it.consistency) for it in node.requests} == {(proto.GetRequest, QUORUM)}
