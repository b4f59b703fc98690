"""A first attempt reaches a node after its retry has returned, and after a later write."""

import contextlib
import queue
import socket
import threading
import time
from datetime import datetime, timezone

import grpc
import pytest
from cluster import PATIENCE

from coterie_client import OutcomeUnknownError, UnavailableError
from coterie_client import _proto as proto
from coterie_client.transaction import Set

PREFACE_BYTES = 24
DATA, HEADERS = 0, 1
END_STREAM = 1


def frames(stream):
    """Yields the type, flags, stream ID and bytes of each HTTP/2 frame."""
    while len(head := stream.read(9)) == 9:
        payload = stream.read(int.from_bytes(head[:3], "big"))
        yield head[3], head[4], head[5:], head + payload


class Relay:
    """Holds back the request with `name` that follows `passing` others, and its connection."""

    def __init__(self, node, name, passing):
        self._node, self._name, self._passing = tuple(node.split(":")), name.encode(), passing
        self._held = None
        self._sockets = [socket.create_server(("127.0.0.1", 0))]
        self.address = f"127.0.0.1:{self._sockets[0].getsockname()[1]}"
        self._spawn(self._accept)

    def close(self):
        for one in self._sockets:
            with one, contextlib.suppress(OSError):
                one.shutdown(socket.SHUT_RDWR)

    def deliver(self):
        """Delivers the request, and waits for the node's answer."""
        node, request, stream, answered = self._held
        node.sendall(request)
        while answered.get(timeout=PATIENCE) != stream:
            pass

    @staticmethod
    def _spawn(function, *arguments):
        def run():
            with contextlib.suppress(OSError):
                function(*arguments)

        threading.Thread(target=run, daemon=True).start()

    def _accept(self):
        while True:
            client, _ = self._sockets[0].accept()
            node, answered = socket.create_connection(self._node), queue.Queue()
            self._sockets += [client, node]
            self._spawn(self._requests, client, node, answered)
            self._spawn(self._responses, node, client, answered)

    def _requests(self, client, node, answered):
        with client.makefile("rb") as source:
            pending, is_open = source.read(PREFACE_BYTES), False
            for kind, flags, stream, frame in frames(source):
                pending += frame
                if kind in (DATA, HEADERS):
                    is_open = not flags & END_STREAM
                if is_open:
                    continue
                if self._name in pending:
                    self._passing -= 1
                    if self._passing == -1:
                        self._held = node, pending, stream, answered
                        return
                node.sendall(pending)
                pending = b""

    @staticmethod
    def _responses(node, client, answered):
        with node.makefile("rb") as source:
            for kind, flags, stream, frame in frames(source):
                if kind == HEADERS and flags & END_STREAM:
                    answered.put(stream)
                with contextlib.suppress(OSError):
                    client.sendall(frame)


@pytest.fixture
def relay(cluster, closing, key):
    return lambda passing: closing(Relay(cluster.addresses[0], key, passing))


@pytest.mark.parametrize("passing", [0, 1])
def test_a_late_range_delete_erases_no_later_write(connect, client, relay, key, passing):
    cart, slow = client.group(key), relay(passing)
    cart.set("milk", "old")
    assert connect(slow.address).group(key).delete_range(all=True) == 1
    assert cart.get("milk") is None
    cart.set("milk", "new")
    slow.deliver()
    assert cart.get("milk") == b"new"


def test_a_late_attempt_does_not_take_a_released_lock(connect, client, relay, key):
    client.registers.get(key)
    slow = relay(0)
    with connect(slow.address).registers.lock(key, ttl=600):
        pass
    slow.deliver()
    assert client.registers.get(key) is None


WRITES = {
    "set": lambda to, key: to.set(key, "first"),
    "delete": lambda to, key: to.delete(key),
    "batch": lambda to, key: to.set_many({key: "first"}),
}


@pytest.mark.parametrize("is_item", [False, True])
@pytest.mark.parametrize("write", WRITES)
def test_a_late_attempt_undoes_no_later_write(connect, client, relay, key, write, is_item):
    slow = relay(0)
    delayed, direct = (it.group(key) if is_item else it for it in (connect(slow.address), client))
    WRITES[write](delayed, key)
    # More writes than a key remembers request IDs.
    for step in range(12):
        direct.set(key, f"step {step}")
    slow.deliver()
    assert direct.get(key, consistency="all") == b"step 11"


def test_a_register_write_does_not_start_after_its_call(connect, client, relay, key):
    client.registers.get(key)
    slow = relay(0)
    with pytest.raises(OutcomeUnknownError):
        connect(slow.address).registers.set(key, "late", timeout=2)
    client.registers.set(key, "acknowledged")
    slow.deliver()
    assert client.registers.get(key).value == b"acknowledged"


def test_a_write_whose_connection_broke_returns_after_that_attempts_deadline(connect, fake):
    arrivals = []

    def broken(request, context):
        arrivals.append(time.monotonic())
        context.abort(grpc.StatusCode.UNAVAILABLE, "the proxy has lost its connection")

    node = fake(broken, proto.SetResponse())
    node.admin["Clock"] = proto.NodeTime(process=1, elapsed_ms=7000)
    began = time.monotonic()
    connect(node.address, attempt_timeout=1, timeout=60).set("k", "v")
    assert time.monotonic() - began >= 1
    assert 7800 <= node.requests[0].deadline.elapsed_ms <= 7800 + 800 * (arrivals[0] - began)


def test_a_large_write_has_a_short_deadline_once_the_link_is_known_to_be_fast(connect, fake):
    node = fake(proto.SetResponse())
    node.admin["Clock"] = proto.NodeTime(process=1)
    client, began = connect(node.address, attempt_timeout=1, timeout=60), time.monotonic()
    for _ in range(2):
        client.set("k", bytes(3_000_000))
    took = time.monotonic() - began
    first, second = (it.deadline.elapsed_ms for it in node.requests)
    assert first >= 3200
    assert second <= 800 * (took + max(1, 4 * took))


def test_an_expiry_is_not_sent_to_a_node_that_would_ignore_it(connect, fake):
    node = fake(proto.SetResponse())
    client, later = connect(node.address, timeout=1), datetime(2100, 1, 1, tzinfo=timezone.utc)
    for write in [
        lambda: client.set("k", "v", keep_ttl=True),
        lambda: client.registers.group("g").transact(Set("k", "v", expires_at=later)),
    ]:
        with pytest.raises(UnavailableError, match="UPGRADE_REQUIRED"):
            write()
    assert node.requests == []
