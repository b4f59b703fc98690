"""Registers on a real cluster, and their retry rules against a scripted node."""

import socket
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import grpc
import pytest
from cluster import PATIENCE
from fakes import fail, hang

from coterie_client import (
    DELETE,
    KEEP,
    InvalidRequestError,
    LockLostError,
    LockTimeoutError,
    OutcomeUnknownError,
    RefusedError,
    UnavailableError,
)
from coterie_client import _proto as proto

REFUSED = fail(grpc.StatusCode.UNAVAILABLE, "QUORUM_NOT_REACHED")
UNKNOWN = fail(grpc.StatusCode.DEADLINE_EXCEEDED, "OUTCOME_UNKNOWN", "unknown", "unsafe")


def answer(succeeded, version, value=b""):
    state = proto.RegisterState(version=version, value=value)
    return proto.RegisterWriteResponse(succeeded=succeeded, state=state)


@pytest.fixture
def registers(client):
    return client.registers


def test_conditions_decide_and_return_the_current_state(client, registers, key):
    assert not registers.set(key, "a", if_present=True)
    first = registers.set(key, b"\xff", if_absent=True).register
    assert client.get(key) is None
    for condition in [{"if_absent": True}, {"if_version": 0}, {"if_value": ""}]:
        outcome = registers.set(key, "b", **condition)
        assert (outcome.succeeded, outcome.register) == (False, first)
    second = registers.set(key, "", if_version=first.version).register
    assert second.version > first.version
    assert registers.get(key) == second
    assert [(it.value, it.version) for it in registers.scan(key)] == [(b"", second.version)]
    assert registers.expire(key, 60, if_value="").register.ttl > timedelta(seconds=30)
    assert registers.expire(key, None).register.ttl is None
    assert [registers.delete(key).deleted for _ in range(2)] == [True, False]
    assert not registers.expire(key, 60)


def test_a_refused_write_changes_nothing(registers, key):
    assert registers.increment(key, 2**63 - 1).integer == 2**63 - 1
    before = registers.get(key)
    with pytest.raises(RefusedError, match="OVERFLOW"):
        registers.increment(key)
    with pytest.raises(InvalidRequestError):
        registers.set(key, bytes(2 << 20))
    for mistake in [{"if_version": None}, {"if_absent": True, "if_value": ""}, {"if_absnt": True}]:
        with pytest.raises((TypeError, ValueError)):
            registers.set(key, "v", **mistake)
    with pytest.raises(TypeError):
        registers.update(key, lambda _: None)
    assert registers.get(key) == before


def test_concurrent_updates_are_exact_and_keep_the_ttl(registers, key):
    def add(_):
        return registers.update(key, lambda value: str(int(value or 0) + 1), ttl=600)

    with ThreadPoolExecutor(4) as threads:
        assert sorted(int(it.value) for it in threads.map(add, range(20))) == list(range(1, 21))
    assert registers.update(key, lambda _: "x", ttl=5).ttl > timedelta(seconds=500)
    assert registers.update(key, lambda _: KEEP).value == b"x"
    assert registers.update(key, lambda _: DELETE) is registers.get(key) is None


def test_a_watch_wakes_on_a_write_and_takes_no_slot(connect, cluster, key):
    registers = connect(cluster.addresses, max_in_flight=1).registers
    assert registers.watch(key, 0, wait=0) is None
    with ThreadPoolExecutor(1) as threads:
        watch = threads.submit(registers.watch, key, 0, wait=PATIENCE)
        time.sleep(0.1)
        started = time.monotonic()
        written = registers.set(key, "v").register
        assert watch.result() == written
        assert time.monotonic() - started < 1.5


def test_a_lock_excludes_others_and_its_tokens_rise(registers, key):
    events = []

    def work(_):
        with registers.lock(key) as lock:
            events.append(lock.token)
            with pytest.raises(LockTimeoutError), registers.lock(key, wait=0):
                pass
            events.append(lock.token)

    with ThreadPoolExecutor(3) as threads:
        list(threads.map(work, range(6)))
    assert events == sorted(events)
    assert len(set(events)) == 6
    assert registers.get(key) is None


def test_a_lock_is_renewed_and_its_holder_learns_of_its_loss(registers, key):
    def hold():
        with registers.lock(key, ttl=1.5) as lock:
            assert not lock.wait_until_lost(1.6)
            registers.set(key, "another holder")
            assert lock.wait_until_lost(PATIENCE)
            assert not lock.held

    with pytest.raises(LockLostError):
        hold()
    assert registers.get(key).value == b"another holder"


def test_registers_work_with_tls_and_a_token(connect, secured, key):
    registers = connect(secured.addresses, credentials=secured.admin()).registers
    assert registers.increment(key, -3).integer == -3


@pytest.mark.parametrize("last", [UNKNOWN, hang])
def test_a_write_is_not_resent_after_an_unknown_outcome(connect, fake, last):
    node = fake(REFUSED, last, answer(True, 1))
    with pytest.raises(OutcomeUnknownError):
        connect(node.address, attempt_timeout=0.5, timeout=1.5).registers.increment("k")
    assert len(node.requests) == 2


def test_a_write_is_not_sent_to_a_node_that_is_silent(connect, closing):
    silent = closing(socket.create_server(("127.0.0.1", 0)))
    with pytest.raises(UnavailableError):
        connect(f"127.0.0.1:{silent.getsockname()[1]}", timeout=0.3).registers.increment("k")


def test_an_update_settles_an_unknown_outcome_only_with_proof(connect, fake):
    def update(version, resent):
        node = fake(proto.RegisterState(version=version), UNKNOWN, resent)
        return connect(node.address).registers.update("k", lambda _: "v")

    assert update(7, answer(True, 8)).version == 8
    # An absent register may have been created and deleted again.
    for version, resent in [(7, answer(False, 8)), (0, answer(True, 8))]:
        with pytest.raises(OutcomeUnknownError):
            update(version, resent)


def test_a_lock_that_an_unknown_attempt_took_is_renewed_and_then_times_out(connect, fake):
    node = fake(UNKNOWN, lambda it, _: answer(False, 5, it.value), answer(True, 6), REFUSED)

    def hold():
        with connect(node.address, timeout=1).registers.lock("k", ttl=0.6) as lock:
            assert (lock.token, lock.held) == (5, True)
            # This clock may be 10% slow while the cluster's is 10% fast.
            assert lock.wait_until_lost(0.6 * 0.9 / 1.1)

    with pytest.raises(LockLostError):
        hold()
