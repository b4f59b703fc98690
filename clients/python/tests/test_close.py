"""`close` ends the client's threads, tasks and calls."""

import asyncio
import inspect
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from cluster import PATIENCE, eventually
from fakes import fail, hang
from grpc import StatusCode

from coterie_client import AsyncClient, BatchError, Client, ClientClosedError, OutcomeUnknownError
from coterie_client import _proto as proto
from coterie_client._steps import Spawn

# With these, only `close` can end a call that hangs before the test runs out of patience.
ENDLESS = {"timeout": 100 * PATIENCE, "attempt_timeout": 100 * PATIENCE}
PROMPT_SECONDS = 4


@pytest.fixture
def running(loop):
    """Returns the threads and tasks that the client has started during the test."""

    async def tasks():
        return asyncio.all_tasks() - {asyncio.current_task()}

    def everything():
        found = asyncio.run_coroutine_threadsafe(tasks(), loop).result(PATIENCE)
        # The test's own calls run in `Blocking._wait`, and on the threads of an executor.
        # A compiled coroutine is in gRPC's core, and foreign like its threads.
        coroutines = {it: it.get_coro() for it in found}
        python = {it: coro for it, coro in coroutines.items() if inspect.iscoroutine(coro)}
        own = {it for it, coro in python.items() if "_wait" not in coro.__qualname__}
        return own | {it for it in threading.enumerate() if is_of_client(it)}

    def is_of_client(thread):
        target = getattr(thread, "_target", None)
        module = getattr(target, "__module__", None) or ""
        is_foreign = module.startswith(("grpc", "concurrent", "fakes"))
        is_foreign |= "_poll_wrapper" in thread.name  # All asyncio channels of a process share it.
        return thread.is_alive() and not is_foreign and type(thread).__name__ != "_DummyThread"

    before = everything()
    return lambda: everything() - before


@pytest.fixture
def beside():
    """Runs a call on another thread. The test does not wait for it at its end."""
    threads = ThreadPoolExecutor()
    yield threads.submit
    threads.shutdown(wait=False)


@pytest.fixture
def silent(closing):
    """A listener that never answers."""
    listener = closing(socket.create_server(("127.0.0.1", 0)))
    listener.settimeout(PATIENCE)
    return listener


def address_of(listener):
    return f"127.0.0.1:{listener.getsockname()[1]}"


def advertise(node, other):
    """Makes a fake node report a ring of itself and another address."""
    members = [
        {"name": name, "node_id": name, "client_address": it, "home": True, "reachable": True}
        for name, it in {"a": node.address, "b": other}.items()
    ]
    node.admin["Status"] = proto.StatusResponse(node_id="a", placement_hash="1", members=members)
    node.admin["Ring"] = proto.RingResponse(
        hash="1", replicas=1, partitions=2, members=[{"name": it} for it in "ab"], homes=[0, 1]
    )


def close_promptly(client):
    started = time.monotonic()
    client.close()
    assert time.monotonic() - started < PROMPT_SECONDS


def test_close_ends_a_discovery_that_hangs(connect, fake, silent, closing, running):
    node = fake(proto.SetResponse())
    advertise(node, address_of(silent))
    client = connect(node.address, **ENDLESS)
    for number in range(10):
        client.set(str(number), "v")
    closing(silent.accept()[0])
    assert running()
    close_promptly(client)
    assert not running()
    close_promptly(client)


def test_close_ends_the_renewal_of_a_lock(client, key, running):
    with client.registers.lock(key, ttl=600) as lock:
        assert running()
        close_promptly(client)
        assert not running()
        # Nobody else can take the lock before its TTL ends.
        assert not lock.wait_until_lost(0.05)


@pytest.mark.parametrize(
    ("call", "error"),
    [
        (lambda client: client.get("k"), ClientClosedError),
        (lambda client: client.set("k", "v"), OutcomeUnknownError),
        (lambda client: list(client.scan()), ClientClosedError),
        (lambda client: client.registers.watch("k", 0), ClientClosedError),
        (lambda client: client.registers.increment("k"), OutcomeUnknownError),
    ],
    ids=["get", "set", "scan", "watch", "increment"],
)
def test_close_ends_a_call_that_hangs(connect, fake, running, beside, call, error):
    node = fake(hang)
    client = connect(node.address, **ENDLESS)
    result = beside(call, client)
    eventually(lambda: node.requests)
    close_promptly(client)
    assert not running()
    assert isinstance(result.exception(PATIENCE), error)


@pytest.mark.parametrize(
    "answer",
    [hang, fail(StatusCode.RESOURCE_EXHAUSTED, "OVERLOADED", delay_seconds=2 * PATIENCE)],
    ids=["sending", "pausing"],
)
def test_close_ends_the_workers_of_a_batch(connect, fake, running, beside, answer):
    def answer_batches(request, context):
        if isinstance(request, proto.SetRequest):
            return proto.SetResponse()
        return answer(request, context)

    node, other = fake(answer_batches), fake(answer_batches)
    advertise(node, other.address)
    other.admin["Status"] = proto.StatusResponse(node_id="b")
    # The second worker waits for the only slot.
    client = connect(node.address, max_in_flight=1, **ENDLESS)
    eventually(lambda: client.set("k", "v") and client._router.node_count() == 2)
    result = beside(client.set_many, {str(number): "v" for number in range(200)})
    eventually(
        lambda: any(isinstance(it, proto.BatchSetRequest) for it in node.requests + other.requests)
    )
    assert running()
    close_promptly(client)
    assert not running()
    assert isinstance(result.exception(PATIENCE), BatchError)


def test_close_lets_an_attempt_in_flight_finish(connect, fake, beside):
    def answer_once_closed(request, context):
        eventually(lambda: client._pool._closed)
        return proto.SetResponse(context=b"written")

    node = fake(answer_once_closed)
    client = connect(node.address, **ENDLESS)
    result = beside(client.set, "k", "v")
    eventually(lambda: node.requests)
    client.close()
    assert result.result(PATIENCE).context == b"written"


def test_close_works_in_the_function_of_an_update(cluster, key):
    client = Client(cluster.addresses, timeout=PATIENCE)
    with pytest.raises(ClientClosedError):
        client.update(key, lambda _: close_promptly(client) or b"v")


def test_close_works_on_a_thread_of_the_client(refusing):
    client, closed = Client(refusing), threading.Event()

    def background():
        close_promptly(client)
        closed.set()
        yield from ()

    client._run(it for it in [Spawn(background())])
    assert closed.wait(PATIENCE)


def test_close_works_in_a_signal_handler_during_a_call(fake):
    closed = threading.Event()

    def interrupt(request, context):
        signal.pthread_kill(threading.main_thread().ident, signal.SIGUSR1)
        assert closed.wait(PATIENCE)
        return proto.SetResponse(context=b"written")

    client = Client(fake(interrupt).address, **ENDLESS)
    previous = signal.signal(signal.SIGUSR1, lambda *_: close_promptly(client) or closed.set())
    try:
        assert client.set("k", "v").context == b"written"
    finally:
        signal.signal(signal.SIGUSR1, previous)


def test_a_close_that_is_cancelled_still_ends_the_calls(fake, loop):
    node = fake(hang)

    async def scenario():
        client = AsyncClient(node.address, **ENDLESS)
        read = asyncio.create_task(client.get("k"))
        await asyncio.to_thread(eventually, lambda: node.requests)
        close = asyncio.create_task(client.close())
        await asyncio.sleep(0)
        close.cancel()
        with pytest.raises(ClientClosedError):
            await read

    asyncio.run_coroutine_threadsafe(scenario(), loop).result(PATIENCE)


def test_closing_the_last_channel_of_a_process_during_a_call_is_prompt(fake):
    # The eighth key starts discovery. In this process, the fake node keeps gRPC running.
    code = f"""
import sys, time
from coterie_client import Client
for _ in range(20):
    with Client(sys.argv[1], timeout={PATIENCE}) as client:
        for number in range(8):
            client.set(str(number), "v")
        started = time.monotonic()
    assert time.monotonic() - started < {PROMPT_SECONDS}
"""
    node = fake(proto.SetResponse())
    advertise(node, node.address)
    subprocess.run([sys.executable, "-c", code, node.address], check=True, timeout=3 * PATIENCE)


@pytest.mark.skipif(not Path("/proc/self/task").exists(), reason="counts threads in /proc")
def test_workers_that_fork_after_close_can_use_their_own_clients(fake, silent):
    node = fake(proto.SetResponse())
    advertise(node, address_of(silent))
    command = [sys.executable, Path(__file__).with_name("forking_program.py"), node.address]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, text=True, start_new_session=True, **pipes) as program:
        try:
            with silent.accept()[0]:
                print("discovery hangs", file=program.stdin, flush=True)
                assert program.stdout.readline() == "threads: 1\n"
            # gRPC keeps its own threads until this connection's handshake has failed.
            output, _ = program.communicate(timeout=3 * PATIENCE)
        finally:
            if program.poll() is None:
                os.killpg(program.pid, signal.SIGKILL)
    assert output == "exit codes: [0, 0, 0, 0]\n"
