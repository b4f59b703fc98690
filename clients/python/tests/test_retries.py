"""Retry rules, checked against scripted nodes."""

import asyncio
import pickle
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from cluster import PATIENCE, eventually
from fakes import Balancer, fail, hang
from grpc import StatusCode

from coterie_client import (
    AsyncClient,
    BatchError,
    Client,
    ClientClosedError,
    Consistency,
    Delete,
    OutcomeUnknownError,
    Put,
    RefusedError,
    UnavailableError,
    Written,
)
from coterie_client import _proto as proto

OK = proto.SetResponse(context=b"context")
ABSENT = proto.GetResponse(context=b"seen")
IN_DOUBT = fail(StatusCode.DEADLINE_EXCEEDED, "COORDINATOR_SILENT", outcome="unknown")
NO_QUORUM = fail(StatusCode.UNAVAILABLE, "QUORUM_NOT_REACHED")
REFUSED = fail(StatusCode.FAILED_PRECONDITION, "TOO_MANY_SIBLINGS")


def broken(request, context):
    context.abort(StatusCode.UNAVAILABLE, "connection reset")


def batch(*results):
    each = [{"ok" if isinstance(it, proto.SetResponse) else "error": it} for it in results]
    return proto.BatchSetResponse(results=each)


def entry_error(code, reason, known):
    return proto.KeyError(code=code.value[0], reason=reason, outcome_known=known, retry_safe=True)


def page(keys, token):
    return proto.ScanResponse(entries=[{"key": it.encode()} for it in keys], page_token=token)


def slow(seconds, response):
    def step(request, context):
        time.sleep(seconds)
        return response

    return step


def test_retries_repeat_the_request_id_and_new_writes_do_not(connect, fake):
    node = fake(IN_DOUBT, broken, OK)
    client = connect(node.address)
    assert client.set("k", "v") == Written(b"context", unchecked=False)
    client.set("k", "v")
    first, second, third, other = node.requests
    assert first == second == third
    assert len(first.request_id) == 16
    assert other.request_id != first.request_id


@pytest.mark.parametrize("first", [IN_DOUBT, broken])
def test_a_definite_failure_does_not_settle_an_earlier_unknown_outcome(connect, fake, first):
    node = fake(first, REFUSED)
    with pytest.raises(OutcomeUnknownError) as caught:
        connect(node.address).set("k", "v")
    error = pickle.loads(pickle.dumps(caught.value))
    assert (error.outcome_known, error.reason, error.attempts) == (False, "TOO_MANY_SIBLINGS", 2)
    assert error.request_id == node.requests[0].request_id


def test_a_repeated_write_stays_in_doubt_until_it_succeeds(connect, fake, refusing):
    request_id = bytes(16)
    with pytest.raises(OutcomeUnknownError) as caught:
        connect(refusing).set("k", "v", request_id=request_id, timeout=0.2)
    assert caught.value.request_id == request_id
    client = connect(fake(REFUSED).address)
    with pytest.raises(OutcomeUnknownError):
        client.delete("k", request_id=request_id)
    writes = [Put("a", "v", request_id=request_id), Put("b", "v")]
    writes += [Put(str(number), "v") for number in range(256)]
    writes += [Delete("never sent", request_id=request_id)]
    with pytest.raises(BatchError) as caught:
        connect(refusing).set_many(writes, timeout=0.2)
    unknown = [at for at, it in caught.value.errors.items() if not it.outcome_known]
    assert unknown == [0, len(writes) - 1]


def test_definite_failures_have_a_known_outcome(connect, fake):
    node = fake(NO_QUORUM, REFUSED)
    with pytest.raises(RefusedError) as caught:
        connect(node.address).delete("k")
    assert caught.value.outcome_known
    assert len(node.requests) == 2


def test_a_refused_connection_has_a_known_outcome(connect, refusing):
    with pytest.raises(UnavailableError, match=refusing):
        connect(refusing).set("k", "v", timeout=1)


def test_an_unsafe_retry_is_not_made(connect, fake):
    node = fake(fail(StatusCode.DEADLINE_EXCEEDED, "ANY", outcome="unknown", retry="unsafe"), OK)
    with pytest.raises(OutcomeUnknownError):
        connect(node.address).set("k", "v")
    assert len(node.requests) == 1


def test_a_retry_waits_as_long_as_the_node_asks(connect, fake):
    node = fake(fail(StatusCode.RESOURCE_EXHAUSTED, "OVERLOADED", delay_seconds=1), OK)
    started = time.monotonic()
    connect(node.address).set("k", "v")
    assert time.monotonic() - started >= 1


def test_the_timeout_covers_all_attempts_and_ends_a_batch(connect, fake):
    client = connect([fake(hang).address, fake(hang).address], timeout=0.6)
    started = time.monotonic()
    with pytest.raises(UnavailableError):
        client.get("k")
    with pytest.raises(BatchError) as caught:
        client.set_many({str(number): "v" for number in range(256 * 20)})
    assert time.monotonic() - started < 6
    assert not caught.value.outcome_known
    assert isinstance(caught.value.results[0], OutcomeUnknownError)
    assert isinstance(caught.value.results[-1], UnavailableError)


def test_a_key_without_a_quorum_does_not_end_a_batch(connect, fake):
    no_quorum = entry_error(StatusCode.UNAVAILABLE, "QUORUM_NOT_REACHED", known=True)

    def serve(request, context):
        return batch(*(no_quorum if it.key == b"0" else OK for it in request.entries))

    client = connect(fake(serve).address, timeout=1)
    with pytest.raises(BatchError) as caught:
        client.set_many({str(number): "v" for number in range(600)})
    assert list(caught.value.errors) == [0]


def test_each_request_of_a_batch_has_its_own_timeout(connect, fake):
    client = connect(fake(slow(0.2, batch(*[OK] * 256))).address, timeout=1.5)
    assert len(client.set_many({str(number): "v" for number in range(256 * 8)})) == 256 * 8


def test_a_request_for_keys_that_did_not_fit_has_its_own_timeout(connect, fake):
    full = {"error": entry_error(StatusCode.RESOURCE_EXHAUSTED, "ANSWER_FULL", known=True)}
    answers = [[{"ok": {}}, *[full] * left] for left in reversed(range(8))]
    node = fake(*(slow(0.2, proto.BatchGetResponse(results=it)) for it in answers))
    assert connect(node.address).get_many(list("abcdefgh"), timeout=1.5) == [None] * 8


def test_an_update_function_does_not_use_up_the_timeout(connect, fake):
    client = connect(fake(ABSENT, OK).address, timeout=1)
    assert client.update("k", lambda _: time.sleep(1.1) or "v") == b"v"


@pytest.mark.parametrize("reason", ["TOO_MANY_SIBLINGS", "RECORD_TOO_LARGE"])
def test_an_update_that_finds_no_room_reads_and_merges_again(connect, fake, reason):
    reads = [proto.GetResponse(all=[{"value": it}], context=it) for it in (b"a", b"b")]
    node = fake(reads[0], fail(StatusCode.FAILED_PRECONDITION, reason), reads[1], OK)
    assert connect(node.address).update("k", lambda values: values[0] + b"!") == b"b!"
    assert (node.requests[-1].value, node.requests[-1].context) == (b"b!", b"b")


def test_an_update_that_never_finds_room_ends(connect, fake):
    def serve(request, context):
        is_read = isinstance(request, proto.GetRequest)
        return ABSENT if is_read else REFUSED(request, context)

    with pytest.raises(RefusedError, match="TOO_MANY_SIBLINGS"):
        connect(fake(serve).address, timeout=0.5).update("k", lambda _: "v")


def test_an_update_that_may_have_been_applied_does_not_start_again(connect, fake):
    node = fake(ABSENT, IN_DOUBT, REFUSED)
    with pytest.raises(OutcomeUnknownError):
        connect(node.address).update("k", lambda _: "v")
    assert len(node.requests) == 3


def test_keep_ttl_does_not_revive_a_value_that_expired_after_the_read(connect, fake):
    node = fake(proto.GetResponse(found=True, expires_ms=1, context=b"seen"), OK)
    node.admin["Clock"] = proto.NodeTime()
    connect(node.address).update("k", lambda _: "v", keep_ttl=True)
    assert (node.requests[-1].expires_ms, node.requests[-1].ttl_ms) == (1, 0)


def test_an_attempt_gets_more_time_after_one_timed_out(connect, fake):
    nodes = [fake(slow(0.5, OK)) for _ in range(5)]
    connect([it.address for it in nodes], attempt_timeout=0.4).set("k", "v")
    assert sum(len(it.requests) for it in nodes) < 5


def test_a_burst_of_calls_waits_without_using_up_timeouts(fake, loop):
    capacity = threading.Semaphore(100)

    def serve(request, context):
        if not capacity.acquire(blocking=False):
            REFUSED(request, context)
        time.sleep(0.25)
        capacity.release()
        return OK

    async def scenario():
        async with AsyncClient(fake(serve).address, timeout=3) as client:
            await asyncio.gather(*(client.set(str(number), "v") for number in range(64 * 13)))

    asyncio.run_coroutine_threadsafe(scenario(), loop).result(PATIENCE)


def test_max_in_flight_bounds_concurrent_requests(connect, fake):
    client = connect(fake(slow(0.2, OK)).address, max_in_flight=1, timeout=1.5)
    started = time.monotonic()
    with ThreadPoolExecutor(8) as threads:
        list(threads.map(lambda key: client.set(key, "v"), "abcdefgh"))
    assert time.monotonic() - started >= 1.6


def test_calls_inside_a_scan_loop_do_not_deadlock(connect, fake):
    node = fake(lambda *_: iter([page("a", b"a"), page("b", b"")]), OK)
    client = connect(node.address, max_in_flight=1)
    assert len([client.delete(it.key) for it in client.scan()]) == 2


def test_calls_inside_an_update_function_do_not_deadlock(fake):
    node = fake(ABSENT, proto.GetResponse(found=True, value=b"v"), OK)
    with Client(node.address, max_in_flight=1) as client:
        assert client.update("k", lambda _: client.get("other")) == b"v"


def test_a_failed_node_is_avoided_and_later_used_again(connect, fake):
    down = True
    flaky = fake(lambda *call: broken(*call) if down else OK)
    client = connect([flaky.address, fake(OK).address])
    for _ in range(30):
        client.set("k", "v")
    assert 1 <= len(flaky.requests) <= 4
    down = False
    eventually(lambda: client.set("k", "v") and len(flaky.requests) > 10)


def test_a_retry_through_a_load_balancer_reaches_another_node(connect, fake, closing):
    isolated, healthy = fake(NO_QUORUM), fake(OK)
    connect(closing(Balancer([isolated.address, healthy.address])).address).set("k", "v")
    assert isolated.requests == healthy.requests


def test_a_batch_resends_only_the_entries_that_can_still_succeed(connect, fake):
    silent = entry_error(StatusCode.DEADLINE_EXCEEDED, "COORDINATOR_SILENT", known=False)
    refused = entry_error(StatusCode.FAILED_PRECONDITION, "TOO_MANY_SIBLINGS", known=True)
    node = fake(batch(OK, silent, refused, silent), batch(OK, refused))
    with pytest.raises(BatchError, match="2 of 4 entries failed; entry 3") as caught:
        connect(node.address).set_many(dict.fromkeys("abcd", "v"))
    kinds = [type(it) for it in pickle.loads(pickle.dumps(caught.value)).results]
    assert kinds == [Written, Written, RefusedError, OutcomeUnknownError]
    first, second = node.requests
    assert list(second.entries) == [first.entries[1], first.entries[3]]
    assert len({it.request_id for it in first.entries}) == 4


def test_keys_that_did_not_fit_in_a_response_are_requested_again(connect, fake):
    full = entry_error(StatusCode.RESOURCE_EXHAUSTED, "ANSWER_FULL", known=True)

    def only_one(request, context):
        first, *others = request.keys
        results = [{"ok": {"found": True, "value": first}}, *({"error": full} for _ in others)]
        return proto.BatchGetResponse(results=results)

    keys = [b"%d" % number for number in range(100)]
    assert connect(fake(only_one).address).get_many(keys, timeout=10) == keys


@pytest.mark.parametrize("interruption", [broken, hang])
def test_an_interrupted_scan_resumes_after_its_last_page(connect, fake, interruption):
    def serve(request, context):
        if request.page_token == b"":
            yield page("ab", b"after b")
            yield page("", b"after a gap")
            interruption(request, context)
        else:
            yield page("c", b"")

    nodes = [fake(serve), fake(serve)]
    client = connect([it.address for it in nodes], timeout=2)
    assert list(client.keys()) == [b"a", b"b", b"c"]
    tokens = [[it.page_token for it in node.requests] for node in nodes]
    assert sorted(tokens) == [[b""], [b"after a gap"]]


def test_a_scan_keeps_a_slow_stream_that_makes_progress(connect, fake):
    def serve(request, context):
        keys = [it for it in "abc" if it.encode() > request.page_token]
        for key in keys:
            time.sleep(0 if key == "a" else 0.8)
            yield page(key, b"" if key == "c" else key.encode())

    node = fake(serve)
    assert list(connect(node.address, attempt_timeout=0.6).keys()) == [b"a", b"b", b"c"]
    assert len(node.requests) == 1


def test_a_slow_consumer_outlasts_the_timeout_and_the_nodes_patience(connect, fake):
    def impatient(request, context):
        yield from [page("a", b"a"), page("b", b"b")]
        fail(StatusCode.DEADLINE_EXCEEDED, "ANY")(request, context)

    node = fake(impatient, lambda *_: iter([page("c", b"")]))
    keys = connect(node.address, timeout=1).keys()
    assert next(keys) == b"a"
    time.sleep(1.1)
    assert list(keys) == [b"b", b"c"]
    assert [it.page_token for it in node.requests] == [b"", b"b"]


@pytest.mark.parametrize("end", ["drop the iterator", "close the client"])
def test_an_abandoned_scan_ends_its_stream(connect, fake, end):
    ended = threading.Event()

    def serve(request, context):
        context.add_callback(ended.set)
        yield page("a", b"a")
        hang(request, context)

    client = connect(fake(serve).address)
    keys = client.keys()
    assert next(keys) == b"a"
    if end == "drop the iterator":
        del keys
    else:
        client.close()
    assert ended.wait(PATIENCE)
    if end == "close the client":
        with pytest.raises(ClientClosedError):
            next(keys)


def test_a_scan_that_ends_early_is_an_error(connect, fake):
    node = fake(lambda *_: iter([page("a", b"stuck")]), lambda *_: iter([page("", b"stuck")]))
    with pytest.raises(UnavailableError, match="incomplete"):
        list(connect(node.address).scan(timeout=1))


def test_unchecked_writes_are_reported(connect, fake):
    flagged = proto.SetResponse(receipt={"unchecked": True})
    client = connect(fake(flagged, batch(OK, flagged)).address)
    assert client.set("k", "v").unchecked
    assert [it.unchecked for it in client.set_many({"a": "v", "b": "v"})] == [False, True]


def test_a_call_overrides_the_clients_defaults(connect, fake):
    node = fake(OK)
    client = connect(node.address, consistency=Consistency.ALL, strict=True)
    client.set("k", "v", consistency="one", strict=False, ttl=1.1)
    client.set("k", "v")
    sent = [(it.consistency, it.strict, it.ttl_ms) for it in node.requests]
    assert sent == [(1, False, 1100), (3, True, 0)]


def test_proxy_variables_are_ignored_unless_enabled(connect, fake, refusing, monkeypatch):
    monkeypatch.setenv("grpc_proxy", f"http://{refusing}")
    monkeypatch.setenv("no_grpc_proxy", "")
    monkeypatch.delenv("no_proxy", raising=False)
    node = fake(OK)
    connect(node.address).set("k", "v", timeout=5)
    with pytest.raises(UnavailableError):
        connect(node.address, channel_options={"grpc.enable_http_proxy": 1}).get("k", timeout=0.3)
    assert len(node.requests) == 1


def test_closing_during_a_write_reports_an_unknown_outcome(connect, fake):
    node = fake(hang)
    client = connect(node.address, attempt_timeout=1)
    with ThreadPoolExecutor(1) as threads:
        write = threads.submit(client.set, "k", "v")
        eventually(lambda: node.requests)
        client.close()
        assert isinstance(write.exception(), OutcomeUnknownError)
    with pytest.raises(ClientClosedError):
        client.get("k")


def test_a_with_block_closes_the_client(fake):
    with Client(fake(OK).address) as client:
        client.set("k", "v")
    with pytest.raises(ClientClosedError):
        client.set("k", "v")


def test_cancelling_a_call_ends_it_and_leaves_the_client_usable(fake, loop):
    node = fake(hang, OK)

    async def scenario():
        async with AsyncClient(node.address, attempt_timeout=20, max_in_flight=1) as client:
            write = asyncio.create_task(client.set("cancelled", "v", timeout=40))
            await asyncio.to_thread(eventually, lambda: node.requests)
            write.cancel()
            with pytest.raises(asyncio.CancelledError):
                await write
            await client.set("next", "v")
        with pytest.raises(ClientClosedError):
            await client.get("k")
        return client

    client = asyncio.run_coroutine_threadsafe(scenario(), loop).result(PATIENCE)
    assert [it.key for it in node.requests] == [b"cancelled", b"next"]
    with pytest.raises(RuntimeError, match="event loop"):
        asyncio.run(client.get("k"))


def test_a_lock_waiter_outlasts_outages(connect, fake):
    # Each of these ends a call, because the pause that it asks for exceeds the timeout.
    full = fail(StatusCode.RESOURCE_EXHAUSTED, "STORE_REFUSED", delay_seconds=3600)
    taken = proto.RegisterWriteResponse(state={"version": 3})
    won = proto.RegisterWriteResponse(succeeded=True, state={"version": 5})
    node = fake(full, taken, full, proto.RegisterState(), IN_DOUBT, full, won)
    with connect(node.address).registers.lock("k", ttl=600) as lock:
        assert (lock.token, len(node.requests)) == (5, 7)


def test_a_wait_ends_at_a_refusal_at_its_limit_and_at_a_wrong_address(connect, fake, refusing):
    client = connect(fake(REFUSED, NO_QUORUM).address)
    with pytest.raises(RefusedError):
        client.registers.watch("k", 0)
    started = time.monotonic()
    with pytest.raises(UnavailableError):
        client.registers.watch("k", 0, wait=1, timeout=0.2)
    assert time.monotonic() - started >= 1
    with pytest.raises(UnavailableError):
        connect(refusing).registers.watch("k", 0, timeout=0.2)


def unchecked(request, context):
    context.send_initial_metadata([("coterie-unchecked", "true")])
    return OK


@pytest.mark.parametrize("balanced", [False, True])
@pytest.mark.parametrize("symptom", [NO_QUORUM, unchecked, broken])
def test_a_client_prefers_its_zone_unless_it_is_cut_off(connect, fake, closing, balanced, symptom):
    step = None
    nodes = [fake(OK), fake(OK), local := fake(lambda *call: step(*call) if step else OK)]
    ring = [{"name": it, "zone": it} for it in "abc"]
    for name, node in zip("abc", nodes, strict=True):
        node.admin["Ring"] = proto.RingResponse(name=name, members=ring)
    addresses = [it.address for it in nodes]
    client = connect(closing(Balancer(addresses)).address if balanced else addresses, zone="c")

    def local_share():
        local.requests.clear()
        for _ in range(20):
            client.set("key", "value")
        return len(local.requests)

    local.admin["Status"] = proto.StatusResponse()
    eventually(lambda: local_share() == 20)
    local.admin["Status"].members.add(name="a", home=True, reachable=False)
    step = symptom
    assert [local_share(), local_share()] == [1, 0]
