"""The client behind a proxy with nginx's limits, and what it downloads."""

import pytest
from proxy import Proxy

from coterie_client import BatchError, InvalidRequestError, OutcomeUnknownError
from coterie_client import _proto as proto


@pytest.fixture
def behind(connect, cluster, closing):
    def behind(**limits):
        proxy = closing(Proxy(cluster.addresses[0], **limits))
        return connect([proxy.address], pinned=True), proxy

    return behind


@pytest.mark.parametrize("size", [0, 500_000])
def test_a_write_after_the_last_request_of_a_connection_is_sent_again(behind, key, size):
    client, proxy = behind(requests=5)
    for _ in range(10):
        client.registers.increment(key)
        client.registers.set(f"{key}large", bytes(size))
    assert client.registers.get(key).value == b"10"
    assert proxy.connections > 4


def test_a_write_that_a_goaway_covers_is_not_sent_again(behind, client, key):
    with pytest.raises(OutcomeUnknownError):
        behind(cut_at=b"123456789")[0].registers.increment(key, 123456789)
    assert client.registers.get(key).value == b"123456789"


@pytest.mark.parametrize("limit", [1 << 20, 250_000])
def test_a_batch_fits_the_default_limit_and_is_split_for_a_lower_one(behind, key, limit):
    client, proxy = behind(body_bytes=limit)
    values = {f"{key}{at}": bytes([at]) * 100_000 for at in range(25)}
    client.set_many(values)
    assert client.get_many(values) == list(values.values())
    assert (proxy.refusals > 0) == (limit < 1 << 20)


def test_only_the_value_that_a_proxy_cannot_take_fails(behind, key):
    client, _ = behind(body_bytes=100_000)
    with pytest.raises(BatchError) as batch:
        client.set_many({f"{key}{size}": bytes(size) for size in [1, 2, 200_000, 3]})
    assert list(batch.value.errors) == [2]
    with pytest.raises(InvalidRequestError) as refused:
        client.registers.set(key, bytes(200_000))
    assert refused.value.reason == "REQUEST_TOO_LARGE"


def test_a_read_of_all_siblings_asks_for_each_value_once(connect, fake):
    node = fake(proto.GetResponse(found=True, all=[{"value": b"v"}]))
    assert [it.value for it in connect([node.address]).read("k").siblings] == [b"v"]
    assert node.requests[0].omit_value
