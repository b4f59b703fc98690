"""The retry loop, without I/O. It yields steps, and a client carries them out.

A single-key call is a batch of one entry here, so all calls follow the same rules.

Each attempt of a write has a deadline on the node's clock. A write of ordinary keys is retried at
once, but returns only when its unanswered attempts have passed their deadlines. None of them can
then undo the caller's next write.
"""

import copy
import enum
import random
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any, Generic, TypeVar, cast

from google.protobuf.message import Message
from grpc import StatusCode

from . import _proto as proto
from ._arguments import Write
from ._errors import ClientClosedError, CoterieError, OutcomeUnknownError, UnavailableError
from ._failure import CUT_OFF, IGNORES_EXPIRY, TOO_LARGE, Failure
from ._node_clock import NodeClock, names_expiry
from ._pool import LOCATE_SECONDS, Link, Pool
from ._routing import Router, discovery
from ._steps import Gather, Pause, R, Send, Slots, Spawn, Steps, Stream, TakeSlot

T = TypeVar("T")

CLOCK = "/coterie.v1.Kv/Clock"
# The pause between rounds over all addresses. It doubles with each round.
PAUSE_SECONDS_MIN = 0.025
PAUSE_SECONDS_MAX = 0.5
# The longest pause before an update starts again. Every round of a burst lets some updates through.
CONFLICT_SECONDS_MAX = 0.1
# A retry needs this much time. One that is cut short turns a known failure into an unknown one.
RETRY_SECONDS_MIN = 0.25
# An attempt gets more time for a large request, enough for a link of 1 MB/s.
SECONDS_PER_BYTE = 1e-6
# A write of this size shows the link's speed, and the next may be so many times slower.
MEASURED_BYTES_MIN = 32 * 1024
SLOWER_MAX = 4
# An attempt that used this share of its time has timed out. A node gives up just before the client.
TIMED_OUT_SHARE = 0.75
# A read that does not wait for a quorum asks this many nodes, as one may be on the majority's side.
QUORUM_FAILURES_MAX = 3


def conflict_pauses(total: float) -> Iterator[Pause]:
    """Yields random, growing pauses until they add up to `total` seconds."""
    ceiling = PAUSE_SECONDS_MIN
    while (seconds := random.uniform(0, ceiling)) < total:
        yield Pause(seconds)
        total -= seconds
        ceiling = min(2 * ceiling, CONFLICT_SECONDS_MAX)


class Resend(enum.Enum):
    """When a write without a request ID may be sent again."""

    IF_NOT_APPLIED = enum.auto()
    GUARDED = enum.auto()  # Its condition lets it take effect at most once.
    IDEMPOTENT = enum.auto()  # It does no harm if it takes effect twice, however late.
    # Each attempt has its own deadline, and is not resent before it. The attempt that succeeds then
    # settles the earlier ones. Other register writes have the deadline of the call.
    EXPIRING = enum.auto()


@dataclass(frozen=True)
class Method(Generic[T, R]):
    """Turns entries into a request, and its responses into a result for each entry."""

    name: str
    response_type: type[Message]
    request: Callable[[list[T]], Message]
    results: Callable[[Send], Sequence[R | Failure]]
    stream: Stream | None = None
    enough: Callable[[Any], bool] = lambda _: True
    service: str = "Kv"
    resend: Resend | None = None  # Set only for a write to a register.
    hold: float = 0.0  # For how long the node may hold its answer back.
    waits_for_quorum: bool = True

    def may_retry(self, failure: Failure) -> bool:
        if self.resend is None:
            return failure.transient and failure.retry_safe
        is_safe = failure.outcome_known or self.resend is not Resend.IF_NOT_APPLIED
        return failure.transient and is_safe


class Progress(Generic[T]):
    """What the failed attempts at one entry add up to."""

    def __init__(self, entry: T, *, writes_register: bool = False) -> None:
        self.entry = entry
        self._writes_register = writes_register
        self._request_id = entry.message.request_id if isinstance(entry, Write) else None
        self._attempts = 0
        self._in_doubt = isinstance(entry, Write) and entry.repeated
        self._failure: Failure | None = None
        self._address = ""

    def note(self, failure: Failure, address: str) -> None:
        self._attempts += 1
        if self._writes_register and not failure.outcome_known:
            self._in_doubt, self._failure, self._address = True, failure, address
        if self._writes_register and self._in_doubt:
            return
        self._in_doubt |= self._request_id is not None and not failure.outcome_known
        # A node's answer explains more than a later connection failure.
        if failure.reason or not failure.transient or not (self._failure and self._failure.reason):
            self._failure, self._address = failure, address

    def doubt(self) -> CoterieError | None:
        return self.error() if self._in_doubt else None

    def error(self, *, closed: bool = False) -> CoterieError:
        failure = self._failure
        kind: type[CoterieError]
        if closed:
            kind, message = ClientClosedError, "the client is closed"
        elif failure:
            name = failure.reason or failure.code.name
            kind, message = failure.error_type, f"{name} at {self._address}: {failure.message}"
        else:
            kind, message = UnavailableError, "not sent, because the call ran out of time"
        if self._in_doubt:
            kind, message = OutcomeUnknownError, f"the write may have been applied; {message}"
        error = kind(message)
        error.request_id, error.attempts = self._request_id, self._attempts
        if failure:
            error.reason, error.code, error.address = failure.reason, failure.code, self._address
            error.step = failure.step
        return error


class Call:
    """The requests of one call. Each has its own timeout. None follows a total failure."""

    def __init__(
        self,
        pool: Pool[Any],
        router: Router,
        slots: Slots | None,
        timeout: float,
        attempt_timeout: float,
    ) -> None:
        self.router = router
        # The addresses to choose from for a request's first attempt.
        self.replicas: Sequence[str] = ()
        # Set if the last result came after an attempt that may have been applied.
        self.doubt: CoterieError | None = None
        self.quorum_failures = 0  # How many attempts lacked a quorum.
        self.timed_out = False  # Whether any attempt timed out.
        self._pool = pool
        self._slots = slots
        self._timeout = timeout
        self._attempt_timeout = attempt_timeout
        self._deadline = 0.0
        self._timeouts = 0
        self._start_by = 0.0  # Until when the last attempt at ordinary keys can start.
        self._exhausted = False
        self._closed = False

    def one(self, method: Method[T, R], entry: T) -> Steps[R]:
        (result,) = yield from self.many(method, [entry])
        if isinstance(result, CoterieError):
            raise result
        return result

    def page(self, method: Method[T, R], entry: T, stream: Stream) -> Steps[R]:
        """Reads the next page from the open stream, or else from a new one."""
        first = stream.opened_by
        if first and self._pool.reacquire(first.link):
            # A restart discards the node's work, so a stream that has delivered gets more patience.
            send = replace(first, timeout=self._timeout, enough=method.enough, responses=[])
            try:
                yield send
            finally:
                self._pool.release(send.link)
            for result in method.results(send) if send.responses else []:
                if not isinstance(result, Failure):
                    return result
            if send.failure and send.failure.blames_node:
                self._pool.failed(send.link)
        return (yield from self.one(method, entry))

    def many(self, method: Method[T, R], entries: list[T]) -> Steps[list[R | CoterieError]]:
        """Sends the entries, and resends those that failed until the timeout."""
        if self._exhausted:
            return [Progress(entry).error(closed=self._closed) for entry in entries]
        if self._slots is None:
            return (yield from self._retry(method, entries))
        # The caller's code never runs while a slot is held, so nested calls cannot deadlock.
        yield TakeSlot()
        try:
            return (yield from self._retry(method, entries))
        finally:
            self._slots.release()

    def many_at_once(
        self, method: Method[T, R], requests: Sequence[tuple[Sequence[str], list[T]]]
    ) -> Steps[list[R | CoterieError]]:
        """Like `many`, for several requests with their replicas. The results are concatenated."""
        calls = [copy.copy(self) for _ in requests]
        results: list[list[R | CoterieError]] = [[] for _ in requests]

        def branch(at: int) -> Steps[None]:
            calls[at].replicas, entries = requests[at]
            results[at] = yield from calls[at].many(method, entries)

        branches = [branch(at) for at in range(len(requests))]
        yield from branches[0] if len(branches) == 1 else [Gather(branches)]
        self._exhausted = all(it._exhausted for it in calls)
        self._closed = any(it._closed for it in calls)
        return [it for some in results for it in some]

    def _retry(self, method: Method[T, R], entries: list[T]) -> Steps[list[R | CoterieError]]:
        writes = method.resend is not None
        pending = {at: Progress(entry, writes_register=writes) for at, entry in enumerate(entries)}
        done: dict[int, R | CoterieError] = {}
        tried: Counter[str] = Counter()
        self._timeouts, most, starts_until = 0, len(entries), 0.0
        self._start_clock()
        while pending and self._remaining() > 0:
            try:
                link = self._pool.acquire(tried, self.replicas)
            except ClientClosedError:
                self._closed = True
                break
            try:
                unsettled = [progress.entry for progress in pending.values()][:most]
                results = yield from self._attempt(method, unsettled, link)
            finally:
                self._pool.release(link)
            if len(results) > 1 and results[0] is TOO_LARGE:
                most = len(results) // 2
                continue
            retried = self._settle(method, results, link, pending, done)
            if retried:
                tried[link.address] += 1
                if not all(it.outcome_known for it in retried):
                    starts_until = max(starts_until, self._start_by)
                self.quorum_failures += any(it.lacks_quorum for it in retried)
                self.timed_out |= any(it.timed_out for it in retried)
                if not method.waits_for_quorum and self._found_no_quorum(tried):
                    break
                asked = max(it.retry_after for it in retried)
                spare = self._remaining() - min(RETRY_SECONDS_MIN, self._timeout / 4)
                if spare < asked:
                    break
                yield Pause(min(max(self._backoff(tried), asked), spare))
            else:
                self._start_clock()  # Keys that did not fit in the response are a new request.
        # If an entry succeeded, the others may only lack a quorum, so later requests are sent.
        all_failed = all(isinstance(it, CoterieError) for it in done.values())
        self._exhausted = bool(pending) and all_failed
        if not all_failed and (left := starts_until - time.monotonic()) > 0:
            yield Pause(left, ends_on_close=False)
        if self._pool.has_contact and (refresh := self.router.due_refresh()):
            yield Spawn(refresh)
        done.update({at: progress.error(closed=self._closed) for at, progress in pending.items()})
        return [done[at] for at in range(len(entries))]

    def _attempt(
        self, method: Method[T, R], entries: list[T], link: Link[Any]
    ) -> Steps[Sequence[R | Failure]]:
        if self._pool.zone and (failure := (yield from self._locate(link))):
            return [failure] * len(entries)
        message, self._start_by = method.request(entries), 0.0
        writes = method.resend is not None or isinstance(entries[0], Write)
        limit = self._limit(method, size := message.ByteSize())
        clock = (yield from self._read_clock(method, message, link, limit)) if writes else None
        if isinstance(clock, Failure):
            return [clock] * len(entries)
        started, timeout = time.monotonic(), min(limit + method.hold, self._remaining())
        is_short = method.resend in (None, Resend.EXPIRING)
        start_by = started + timeout if is_short else self._deadline
        if method.resend is None:
            # The call waits for this time if the node fails, so a fast link keeps it short.
            needed = max(self._attempt_timeout * 2.0**self._timeouts, size * link.seconds_per_byte)
            start_by = min(start_by, started + needed)
        if clock and (deadline := clock.deadline(start_by)):
            cast(Any, message).deadline.CopyFrom(deadline)
            self._start_by = start_by if method.resend is None else 0.0
        elif clock:
            message.ClearField("deadline")  # An earlier attempt may have set it.
        send = Send(
            link=link,
            path=f"/coterie.v1.{method.service}/{method.name}",
            request=message.SerializeToString(),
            metadata=self._pool.metadata(link),
            timeout=timeout,
            decode=method.response_type.FromString,
            stream=method.stream,
            enough=method.enough,
            has_grace=not method.hold,
        )
        if method.stream:
            method.stream.close()
            method.stream.opened_by = send
        yield send
        results = method.results(send) if send.responses else []
        if not (is_answered := len(results) == len(entries)):
            incomplete = Failure(StatusCode.INTERNAL, "the response is incomplete")
            results = [send.failure or incomplete] * len(entries)
        is_late = writes and any(isinstance(it, Failure) and it.is_late for it in results)
        self._timeouts += is_late or time.monotonic() - started >= timeout * TIMED_OUT_SHARE
        if writes and (is_late or is_answered) and size >= MEASURED_BYTES_MIN:
            link.seconds_per_byte = SLOWER_MAX * (time.monotonic() - started) / size
        if is_late:
            link.clock = None  # The reading may be at fault.
        elif writes and is_answered and send.responses[0].HasField("clock"):
            link.clock = NodeClock(send.responses[0].clock, time.monotonic())
        if method.resend is Resend.EXPIRING and (it := send.failure) and it.may_still_arrive:
            # A proxy may have given up. The node can start the write until its deadline.
            yield Pause(max(start_by - time.monotonic(), 0))
        if not is_answered:
            return results
        self._pool.answered(link, send.headers.get("coterie-cluster"))
        if "coterie-unchecked" in send.headers:
            self._pool.leave(link)
        return results

    def _limit(self, method: Method[T, R], request_bytes: int) -> float:
        """How long the next attempt may take. It doubles after each timeout."""
        # Half of the time is kept for another node.
        limit = min(self._attempt_timeout + request_bytes * SECONDS_PER_BYTE, self._timeout / 2)
        if method.resend in (Resend.IF_NOT_APPLIED, Resend.GUARDED):
            # Giving up loses the outcome, so time is kept only if there is another address.
            limit = max(self._attempt_timeout, self._timeout / min(len(self._pool.addresses), 2))
        return limit * 2.0**self._timeouts

    def _locate(self, link: Link[Any]) -> Steps[Failure | None]:
        """Learns a node's zone. Fails if the node does not answer, or is local and cut off."""
        if time.monotonic() < link.locate_at:
            return None
        link.locate_at = time.monotonic() + LOCATE_SECONDS
        send = yield from self._discover(link, "Ring", proto.RingResponse)
        for ring in send.responses:
            local = {it.name for it in ring.members if it.zone == self._pool.zone}
            self._pool.located(link, ring.name, local)
            if ring.name in local:
                send = yield from self._discover(link, "Status", proto.StatusResponse)
                members = [it for status in send.responses for it in status.members if it.home]
                distant = [it.reachable for it in members if it.name not in local]
                if distant and not any(distant) and self._pool.leave(link):
                    return CUT_OFF
        if send.failure and send.failure.blames_node:
            return replace(send.failure, outcome_known=True)
        return None

    def _discover(self, link: Link[Any], name: str, response: type[Message]) -> Steps[Send]:
        timeout = min(self._attempt_timeout, self._remaining() / 2)
        send = discovery(self._pool, link, name, response.FromString, timeout)
        yield send
        return send

    def _read_clock(
        self, method: Method[T, R], request: Message, link: Link[Any], limit: float
    ) -> Steps[NodeClock | Failure]:
        """A recent reading of the node's clock, for a write whose attempt may take `limit`.

        The first one also proves the link. A write to a frozen node would have an unknown outcome.
        """
        # The allowance for clock rates takes a fifth of the reading's age from the attempt's time.
        # A register write must end within that time, and any other only start.
        age_max = min(limit, self._remaining()) / (3 if method.resend else 1)
        clock = link.clock
        if clock is None or time.monotonic() - clock.received > age_max:
            timeout = min(self._attempt_timeout * 2.0**self._timeouts, self._remaining() / 2)
            metadata, decode = self._pool.metadata(link), proto.NodeTime.FromString
            send = Send(link, CLOCK, b"", metadata, timeout, decode, None, lambda _: True)
            yield send
            if send.failure and send.failure.code is not StatusCode.UNIMPLEMENTED:
                self._timeouts += send.failure.timed_out
                return replace(send.failure, outcome_known=True)
            clock = link.clock = NodeClock(next(iter(send.responses), None), time.monotonic())
        if clock.time is None and names_expiry(request):
            return IGNORES_EXPIRY
        return clock

    def _settle(
        self,
        method: Method[T, R],
        results: Sequence[R | Failure],
        link: Link[Any],
        pending: dict[int, Progress[T]],
        done: dict[int, R | CoterieError],
    ) -> list[Failure]:
        """Moves entries from `pending` to `done`. Returns the failures that call for a retry."""
        failures = [it for it in results if isinstance(it, Failure)]
        if any(it.reason for it in failures):
            self._pool.has_contact = True
        rejected = any(it.code is StatusCode.UNAUTHENTICATED for it in failures)
        rotated = rejected and self._pool.has_outdated_secrets(link)
        has_progress = any(not isinstance(it, Failure) or it.is_conflict for it in results)
        retried = []
        for at, result in zip(list(pending)[: len(results)], results, strict=True):
            if not isinstance(result, Failure):
                done[at] = result
                self.doubt = pending.pop(at).doubt()
            elif result.reason == "ANSWER_FULL" and has_progress:
                continue  # The response had no room. The next request needs no pause.
            else:
                pending[at].note(result, link.address)
                if rotated or method.may_retry(result):
                    retried.append(result)
                else:
                    done[at] = pending.pop(at).error()
        # Behind a single address, only a new connection can lead to another node.
        stuck = self._pool.addresses == (link.address,) and any(
            it.reason != "OVERLOADED" for it in retried
        )
        if rotated or stuck or any(it.blames_node for it in failures):
            self._pool.failed(link)
        elif any(it.transient and it.code is not StatusCode.RESOURCE_EXHAUSTED for it in failures):
            self._pool.leave(link)
        return retried

    def _found_no_quorum(self, tried: Counter[str]) -> bool:
        enough = QUORUM_FAILURES_MAX if self._pool.has_untried(tried) else 1
        return self.quorum_failures >= enough

    def _backoff(self, tried: Counter[str]) -> float:
        if tried.total() % len(self._pool.addresses):
            return 0.0
        ceiling = min(PAUSE_SECONDS_MIN * (1 << self._rounds(tried)), PAUSE_SECONDS_MAX)
        return random.uniform(ceiling / 2, ceiling)

    def _rounds(self, tried: Counter[str]) -> int:
        # The cap keeps the powers of two within the range of a float.
        return min(tried.total() // len(self._pool.addresses), 32)

    def _start_clock(self) -> None:
        self._deadline = time.monotonic() + self._timeout

    def _remaining(self) -> float:
        return self._deadline - time.monotonic()
