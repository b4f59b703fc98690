"""Reads and writes against a healthy cluster."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import pytest
from cluster import PATIENCE, Cluster, eventually

from coterie_client import (
    DELETE,
    AsyncClient,
    BatchError,
    Client,
    Delete,
    InvalidRequestError,
    OutcomeUnknownError,
    Put,
)

MIB = 1 << 20


def union(values, *more):
    return b",".join(sorted({item for value in values for item in value.split(b",")} | {*more}))


def test_str_and_bytes_name_the_same_key(client, key):
    assert not client.set(key + "é", "ü").unchecked
    assert client.get((key + "é").encode()) == "ü".encode()
    client.set(key.encode() + b"\xff\0", bytearray(b"\0\xfe"))
    assert client.get(memoryview(key.encode() + b"\xff\0")) == b"\0\xfe"


def test_an_empty_value_differs_from_an_absent_key(client, key):
    client.set(key, "")
    assert client.get(key) == b""
    assert client.get_many([key, key + "absent", key]) == [b"", None, b""]
    assert [it.values for it in client.read_many([key, key + "absent"])] == [[b""], []]
    client.delete(key)
    assert client.get(key) is None
    assert client.read(key).value is None


def test_a_value_expires_after_its_ttl(client, key):
    client.set(key + "long", "v", ttl=timedelta(hours=1))
    (sibling,) = client.read(key + "long").siblings
    assert (sibling.expires_at - sibling.written_at).total_seconds() == pytest.approx(3600, abs=30)
    client.set(key + "short", "v", ttl=0.001)
    client.set_many([Put(key + "batch", "v", ttl=0.05)])
    client.update(key + "update", lambda _: "v", ttl=0.05)
    eventually(lambda: list(client.keys(key)) == [(key + "long").encode()])


def test_update_merges_siblings_of_the_maximum_size(client, key):
    context = client.read(key).context
    values = {os.urandom(MIB) for _ in range(6)}
    for value in values:
        client.set(key, value, context=context)
    assert set(client.read(key).values) == values
    assert [entry.conflicted for entry in client.scan(key)] == [True]
    assert client.update(key, lambda siblings: str(len(siblings))) == b"6"
    assert client.read(key).values == [b"6"]


def test_update_keeps_a_write_that_it_did_not_see(client, cluster, key):
    def interrupted(values):
        with Client(cluster.addresses) as other:
            other.set(key, "theirs")
        return "ours"

    client.update(key, interrupted)
    assert set(client.read(key).values) == {b"ours", b"theirs"}


def test_concurrent_updates_lose_nothing(client, key):
    items = [b"%d" % number for number in range(40)]
    with ThreadPoolExecutor(4) as threads:
        list(threads.map(lambda it: client.update(key, lambda values: union(values, it)), items))
    assert client.update(key, union) == union(items)


def test_a_burst_of_updates_beyond_the_sibling_limit_loses_nothing(cluster, key):
    items = [b"%d" % number for number in range(200)]

    async def burst():
        async with AsyncClient(cluster.addresses, timeout=PATIENCE) as client:
            adds = (client.update(key, lambda values, it=it: union(values, it)) for it in items)
            await asyncio.gather(*adds)
            return await client.update(key, union)

    assert asyncio.run(burst()) == union(items)


def test_keep_ttl_keeps_the_expiry_and_ttl_covers_an_absent_key(client, key):
    def hours_left_after_update(**options):
        client.update(key, lambda _: "v", **options)
        (it,) = client.read(key).siblings
        return it.expires_at and round((it.expires_at - it.written_at) / timedelta(hours=1))

    assert hours_left_after_update(keep_ttl=True, ttl=timedelta(hours=1)) == 1
    assert hours_left_after_update(keep_ttl=True) == 1
    assert hours_left_after_update(keep_ttl=True, ttl=timedelta(hours=5)) == 1
    assert hours_left_after_update() == 1
    assert hours_left_after_update(ttl=timedelta(hours=2)) == 2
    assert hours_left_after_update(keep_ttl=False) is None
    assert hours_left_after_update(keep_ttl=True, ttl=timedelta(hours=5)) is None


def test_update_deletes_only_when_told_to(client, key):
    client.set(key, "v")
    with pytest.raises(TypeError, match="update function"):
        client.update(key, lambda _: None)
    with pytest.raises(ZeroDivisionError):
        client.update(key, lambda _: 1 / 0)
    assert client.get(key) == b"v"
    assert client.update(key, lambda _: DELETE) is None
    assert client.get(key) is None


def test_a_reused_request_id_is_refused(client, key):
    request_id = os.urandom(16)
    client.set(key, "first", request_id=request_id)
    with pytest.raises(OutcomeUnknownError) as caught:
        client.set(key, "second", request_id=request_id)
    assert (caught.value.reason, caught.value.outcome_known) == ("REQUEST_ID_REUSED", False)


@pytest.mark.parametrize("size", [MIB + 1, 5 * MIB])
def test_an_oversized_value_fails_alone(client, key, size):
    with pytest.raises(BatchError) as caught:
        client.set_many({key + "a": "1", key + "b": bytes(size), key + "c": "3"})
    assert list(caught.value.errors) == [1]
    assert isinstance(caught.value.errors[1], InvalidRequestError)
    assert caught.value.outcome_known
    assert client.get_many(key + name for name in "abc") == [b"1", None, b"3"]


def test_a_batch_may_have_more_keys_than_a_request(client, key):
    data = {f"{key}{number}".encode(): b"%d" % number for number in range(1100)}
    assert len(client.set_many(data)) == len(data)
    assert client.get_many(data) == list(data.values())
    assert sorted((it.key, it.value) for it in client.scan(key)) == sorted(data.items())
    first, *others = data
    client.delete_many(others)
    assert list(client.keys(key)) == [first]
    client.set_many([Delete(first), (key, "pair")])
    assert client.get_many([first, key]) == [None, b"pair"]


def test_a_batch_may_have_more_bytes_than_a_request_or_a_response(client, key):
    data = {f"{key}{number}": os.urandom(MIB) for number in range(6)}
    client.set_many(data)
    assert client.get_many([*data] * 3) == [*data.values()] * 3
    client.delete_many(data)


def test_a_client_stays_with_its_first_cluster(connect, cluster, tmp_path, key):
    with Cluster(tmp_path) as other:
        client = connect([cluster.addresses[0], other.addresses[0]])
        for number in range(6):
            client.set(f"{key}{number}", "v")
        counts = [len(list(connect(it.addresses).keys(key))) for it in (cluster, other)]
    assert sorted(counts) == [0, 6]
