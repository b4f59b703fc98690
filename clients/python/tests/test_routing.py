"""Requests go to the replicas, or to the given addresses if the client reaches only those."""

import functools
import operator
import re
import urllib.request

import pytest
from cluster import Cluster, eventually

from coterie_client import _proto as proto
from coterie_client._xxh3 import xxh3_64

NODES = 5


@pytest.fixture(scope="module")
def ring(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("ring"), nodes=NODES) as cluster:
        yield cluster


def forwarded(cluster, write):
    """How many writes the nodes forward while `write` runs."""

    def total():
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        ports = (int(address.rpartition(":")[2]) + 2 for address in cluster.addresses)
        pages = (opener.open(f"http://127.0.0.1:{it}/metrics").read().decode() for it in ports)
        return sum(
            int(re.search(r"^coterie_writes_passed_total (\d+)", it, re.M)[1]) for it in pages
        )

    before = total()
    write()
    return total() - before


def set_each(client, prefix):
    for number in range(50):
        client.set(f"{prefix}{number}", "v")


def test_the_hash_matches_the_reference_at_every_length():
    data = bytes(at * 7 % 251 for at in range(2100))
    hashes = (xxh3_64(data[:length]) for length in range(1, len(data) + 1))
    assert functools.reduce(operator.xor, hashes) == 0x0D7F2F64EC1734D9


def test_keys_batches_and_groups_go_to_replicas_from_one_given_address(connect, ring, key):
    client = connect(ring.addresses[0])
    eventually(lambda: forwarded(ring, lambda: set_each(client, key)) == 0)
    values = {f"{key}{number}": str(number).encode() for number in range(1500)}

    def write():
        client.set_many(values)
        for number in range(20):
            client.group(f"{key}{number}").set("one", "v")
            client.group(f"{key}{number}").set_many({"two": "v", "three": "v"})

    eventually(lambda: forwarded(ring, write) == 0)
    assert client.get_many(list(values)) == list(values.values())


def test_a_pinned_client_keeps_to_its_address(connect, ring, key):
    client = connect(ring.addresses[0], pinned=True)
    counts = {forwarded(ring, lambda: set_each(client, key)) for _ in range(5)}
    assert min(counts) > 0


def test_writes_go_on_when_a_discovered_node_dies(connect, ring, key):
    client = connect(ring.addresses[0])
    eventually(lambda: client._router.node_count() == NODES or set_each(client, key))
    with ring.killed(NODES - 1):
        set_each(client, key)


def test_an_address_is_not_used_unless_its_member_answers_there(connect, fake, refusing):
    given, stranger, member = (fake(proto.SetResponse()) for _ in range(3))
    addresses = {"a": refusing, "b": stranger.address, "c": "0.0.0.0:7400", "d": member.address}
    members = [
        {"name": name, "node_id": name, "client_address": it, "home": True, "reachable": True}
        for name, it in addresses.items()
    ]
    given.admin["Status"] = proto.StatusResponse(node_id="a", placement_hash="1", members=members)
    given.admin["Ring"] = proto.RingResponse(
        hash="1", replicas=1, partitions=4, members=[{"name": it} for it in "abcd"], homes=range(4)
    )
    stranger.admin["Status"] = proto.StatusResponse(node_id="of another cluster")
    member.admin["Status"] = proto.StatusResponse(node_id="d")
    client = connect(given.address)
    eventually(lambda: set_each(client, "k") or member.requests)
    assert not stranger.requests
    assert all(xxh3_64(it.key) >> 62 == 3 for it in member.requests)
