"""The cluster's clock decides when a value expires."""

import time
from datetime import datetime, timedelta, timezone

import pytest

from coterie_client import ConflictError, InvalidRequestError, Put, transaction

LATER = datetime(2100, 1, 1, 0, 0, 0, 123_000, tzinfo=timezone.utc)


@pytest.fixture(params=["keys", "items"])
def store(request, client, key):
    return client if request.param == "keys" else client.group(key)


def expiry(store, key):
    (only,) = store.read(key).siblings
    return only.expires_at


def test_a_write_names_or_keeps_its_expiry(store, key):
    store.set(key, "a", expires_at=LATER)
    store.set(key, "b", keep_ttl=True, ttl=5)
    store.set_many([Put(key, "c", keep_ttl=True)])
    assert (store.get(key), expiry(store, key)) == (b"c", LATER)
    store.set(key, "d")
    store.set(key, "e", keep_ttl=True, ttl=5)
    assert expiry(store, key) is None
    store.delete(key)
    store.set(key, "f", keep_ttl=True, expires_at=LATER)
    assert expiry(store, key) == LATER
    store.set(key, "g", expires_at=LATER.replace(year=2020))
    assert store.get(key) is None


def test_an_update_keeps_the_expiry_whatever_the_clients_clock(store, key, monkeypatch):
    store.set(key, "a", ttl=600)
    before, right = expiry(store, key), time.time
    monkeypatch.setattr(time, "time", lambda: right() + 3600)
    store.update(key, lambda old: old[0] + b"b")
    assert (store.get(key), expiry(store, key)) == (b"ab", before)


@pytest.mark.parametrize("keep_ttl", [None, False])
def test_ending_a_conflict_keeps_the_last_expiry_unless_told_not_to(store, key, keep_ttl):
    seen = store.read(key).context
    store.set(key, "a", context=seen, expires_at=LATER)
    store.set(key, "b", context=seen, expires_at=LATER - timedelta(days=1))
    with pytest.raises(ConflictError) as raised:
        store.get(key)
    store.set(key, "ab", context=raised.value.context, keep_ttl=keep_ttl)
    assert expiry(store, key) == (LATER if keep_ttl is None else None)


def test_a_time_that_is_a_mistake_erases_nothing(client, key):
    client.set(key, "kept")
    with pytest.raises(ValueError, match="time zone"):
        client.set(key, "a", expires_at=LATER.replace(tzinfo=None))
    with pytest.raises(ValueError, match="either"):
        client.set(key, "a", expires_at=LATER, ttl=5)
    with pytest.raises(InvalidRequestError, match="1970"):
        client.set(key, "a", expires_at=datetime.fromtimestamp(600, timezone.utc))
    assert client.get(key) == b"kept"


def test_a_register_and_a_transaction_name_their_expiry(client, key):
    group, left = client.registers.group(key), LATER - datetime.now(timezone.utc)
    client.registers.set(key, "a", expires_at=LATER)
    group.transact(transaction.Set("item", "a", expires_at=LATER))
    for register in (client.registers.get(key), group.get("item")):
        assert abs(register.ttl - left) < timedelta(minutes=5)
