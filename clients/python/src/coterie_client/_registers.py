"""The operations on registers, without I/O. Registers and AsyncRegisters share them."""

import math
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from datetime import datetime, timedelta
from typing import Any

from google.protobuf.message import Message

from . import _arguments as arguments
from . import _methods as methods
from . import _proto as proto
from ._errors import UnavailableError
from ._operations import Operations
from ._register_names import KEY_BYTES_MAX
from ._retry import Call, Method, Resend, conflict_pauses
from ._scans import ScanCursor, take_order
from ._steps import Pause, R, Steps, Stream
from ._types import (
    DELETE,
    KEEP,
    Change,
    Conditions,
    Data,
    Duration,
    Outcome,
    Register,
    RegisterEntry,
    RegisterOptions,
    RegisterScanOptions,
)
from ._wait import retry_until

# A watch is a series of calls that each wait this long, so that it soon leaves a frozen node.
WATCH_STEP_SECONDS = 2.0
# Each call returns the value, so it waits one more step for this many bytes, up to a minute.
WATCH_STEP_BYTES = 4096
WATCH_STEPS_MAX = 30
# A Redis client can set a longer TTL than timedelta can hold.
TTL_MS_MAX = timedelta.max // timedelta(milliseconds=1)

WriteRequest = (
    proto.RegisterSetRequest
    | proto.RegisterDeleteRequest
    | proto.RegisterIncrementRequest
    | proto.RegisterExpireRequest
)


class RegisterOperations:
    def __init__(self, client: Operations[Any, Any, Any]) -> None:
        self._client = client

    def encode_key(self, given: Data) -> bytes:
        key = arguments.data("key", given)
        if len(key) > KEY_BYTES_MAX:
            raise ValueError(f"a register's key has at most {KEY_BYTES_MAX} bytes, not {len(key)}")
        return key

    def retry_until(self, end: float, call: Callable[[], Steps[R]]) -> Steps[R]:
        return retry_until(end, self._client._pool, call)

    def timeout(self, given: Duration | None) -> float:
        if given is None:
            return self._client._defaults.timeout
        return arguments.seconds("timeout", given)

    def call(self, timeout: float, *, queued: bool = True) -> Call:
        """A call that is not queued ignores `max_in_flight`. Watches and locks must not wait."""
        client = self._client
        slots = client._slots if queued else None
        return Call(client._pool, client._router, slots, timeout, client._attempt_timeout)

    def get(self, key: Data, timeout: Duration | None) -> Steps[Register | None]:
        request = proto.RegisterGetRequest(key=self.encode_key(key))
        method = _method("Get", proto.RegisterState, lambda: request)
        return register_of((yield from self.call(self.timeout(timeout)).one(method, None)))

    def set(
        self,
        key: Data,
        value: Data,
        ttl: Duration | None,
        options: RegisterOptions,
        *,
        expires_at: datetime | None,
        keep_ttl: bool,
    ) -> Steps[Outcome]:
        request = proto.RegisterSetRequest(
            key=self.encode_key(key),
            value=arguments.data("value", value),
            ttl_ms=ttl_ms(ttl),
            expires_ms=arguments.expires_ms(expires_at, ttl),
            keep_ttl=keep_ttl,
            condition=condition_of(options),
        )
        return self._write("Set", request, options)

    def delete(self, key: Data, options: RegisterOptions) -> Steps[Outcome]:
        request = proto.RegisterDeleteRequest(
            key=self.encode_key(key), condition=condition_of(options)
        )
        return self._write("Delete", request, options)

    def increment(
        self, key: Data, delta: int, ttl: Duration | None, options: RegisterOptions
    ) -> Steps[Outcome]:
        request = proto.RegisterIncrementRequest(
            key=self.encode_key(key),
            delta=delta_of(delta),
            ttl_ms=ttl_ms(ttl),
            condition=condition_of(options),
        )
        return self._write("Increment", request, options)

    def expire(self, key: Data, ttl: Duration | None, options: RegisterOptions) -> Steps[Outcome]:
        request = proto.RegisterExpireRequest(
            key=self.encode_key(key), ttl_ms=ttl_ms(ttl), condition=condition_of(options)
        )
        return self._write("Expire", request, options)

    def watch(
        self, key: Data, version: int, wait: Duration | None, timeout: Duration | None
    ) -> Steps[Register | None]:
        name, version = self.encode_key(key), _integer("version", version, 0, 2**64 - 1)
        return self.watch_until(name, version, end_of(wait), self.timeout(timeout))

    def watch_until(
        self, key: bytes, version: int, end: float, timeout: float
    ) -> Steps[Register | None]:
        # A client's first call returns at once, to prove the address before an outage can begin.
        step = WATCH_STEP_SECONDS if self._client._pool.has_contact else arguments.SECONDS_MIN

        def hold() -> float:
            return min(max(end - time.monotonic(), arguments.SECONDS_MIN), step)

        def request() -> Message:
            hold_ms = math.ceil(hold() * 1000)
            return proto.RegisterWatchRequest(key=key, version=version, timeout_ms=hold_ms)

        def watch() -> Steps[proto.RegisterState]:
            method = replace(_method("Watch", proto.RegisterState, request), hold=hold())
            return self.call(timeout + method.hold, queued=False).one(method, None)

        while True:
            state = yield from self.retry_until(end, watch)
            if state.version != version or time.monotonic() >= end:
                return register_of(state)
            steps = 1 + len(state.value) // WATCH_STEP_BYTES
            step = WATCH_STEP_SECONDS * min(steps, WATCH_STEPS_MAX)

    def update(
        self, key: Data, fn: Change, ttl: Duration | None, timeout: Duration | None
    ) -> Steps[Register | None]:
        ttl_ms(ttl)
        seconds = self.timeout(timeout)
        pauses = conflict_pauses(seconds)
        while True:
            current = yield from self.get(key, seconds)
            changed = fn(current.value if current else None)
            if changed is KEEP or (changed is DELETE and current is None):
                return current
            guard = RegisterOptions(if_version=current.version if current else 0, timeout=seconds)
            if changed is DELETE:
                outcome = yield from self.delete(key, guard)
            else:
                value = arguments.data("the result of an update function", changed)
                outcome = yield from self.set(
                    key, value, ttl, guard, expires_at=None, keep_ttl=True
                )
            if outcome:
                return outcome.register
            yield next_pause(pauses, "the register")

    def scan(
        self, prefix: Data, limit: int | None, options: RegisterScanOptions, *, groups: bool = False
    ) -> ScanCursor[proto.RegisterScanRequest, RegisterEntry]:
        arguments.refuse_unknown(options, RegisterScanOptions.__optional_keys__)

        def read(
            request: proto.RegisterScanRequest, stream: Stream
        ) -> Steps[tuple[int, methods.Page[RegisterEntry]]]:
            call = self.call(self.timeout(options.get("timeout")))
            page = yield from call.page(methods.scan_registers(request, stream), request, stream)
            return len(page[0]), page

        request = proto.RegisterScanRequest(
            prefix=arguments.data("prefix", prefix),
            keys_only=groups or options.get("keys_only", False),
            allow_torn=not options.get("snapshot", True),
            **take_order(dict(options), groups=groups),
        )
        return ScanCursor(request, limit, read)

    def _write(self, name: str, request: WriteRequest, options: RegisterOptions) -> Steps[Outcome]:
        call = self.call(self.timeout(options.get("timeout")))
        # A register never has a version twice, but it can be absent twice.
        resend = Resend.GUARDED if request.condition.version else Resend.IF_NOT_APPLIED
        outcome = yield from write(call, name, request, resend)
        if call.doubt and not outcome:
            raise call.doubt  # The earlier attempt may be what has changed the version.
        return outcome


def write(call: Call, name: str, request: WriteRequest, resend: Resend) -> Steps[Outcome]:
    method = replace(_method(name, proto.RegisterWriteResponse, lambda: request), resend=resend)
    response = yield from call.one(method, None)
    if response.succeeded and isinstance(request, proto.RegisterSetRequest):
        response.state.value = request.value
    return Outcome(response.succeeded, register_of(response.state), response.deleted)


def next_pause(pauses: Iterator[Pause], subject: str) -> Pause:
    """The pause before an update starts again. Raises an error if its time is used up."""
    if (pause := next(pauses, None)) is None:
        error = UnavailableError(f"CONTENDED: other writes kept changing {subject} first")
        error.reason = "CONTENDED"
        raise error
    return pause


def ttl_ms(ttl: Duration | None) -> int:
    return 0 if ttl is None else round(arguments.seconds("ttl", ttl) * 1000)


def delta_of(delta: int) -> int:
    return _integer("delta", delta, -(2**63), 2**63 - 1)


def end_of(wait: Duration | None) -> float:
    """When a wait that starts now ends. It may be zero, and None never ends."""
    if wait is None:
        return math.inf
    return time.monotonic() + (0 if wait in (0, timedelta()) else arguments.seconds("wait", wait))


def _method(
    name: str, response_type: type[Message], request: Callable[[], Message]
) -> Method[None, Any]:
    return Method(
        name, response_type, lambda _: request(), lambda send: send.responses, service="Registers"
    )


def register_of(state: proto.RegisterState) -> Register | None:
    return Register(state.value, state.version, time_left(state.ttl_ms)) if state.version else None


def time_left(milliseconds: int) -> timedelta | None:
    return timedelta(milliseconds=min(milliseconds, TTL_MS_MAX)) if milliseconds else None


def condition_of(options: Conditions) -> proto.RegisterCondition | None:
    """None is refused as a version or value, because it would make the write unconditional."""
    arguments.refuse_unknown(options, RegisterOptions.__optional_keys__)
    given = []
    if options.get("if_absent"):
        given.append(proto.RegisterCondition(exists=False))
    if options.get("if_present"):
        given.append(proto.RegisterCondition(exists=True))
    if "if_version" in options:
        version = _integer("if_version", options["if_version"], 0, 2**64 - 1)
        given.append(proto.RegisterCondition(version=version))
    if "if_value" in options:
        given.append(proto.RegisterCondition(value=arguments.data("if_value", options["if_value"])))
    if bounds := _counter_bounds(options):
        given.append(proto.RegisterCondition(counter=proto.RegisterCondition.Counter(**bounds)))
    if len(given) > 1:
        raise ValueError("a write takes at most one condition")
    return given[0] if given else None


def _counter_bounds(options: Mapping[str, Any]) -> dict[str, int]:
    """The bounds of a counter. Together, they count as one condition."""
    return {
        name.removeprefix("if_"): _integer(name, options[name], -(2**63), 2**63 - 1)
        for name in ("if_at_least", "if_at_most")
        if name in options
    }


def _integer(name: str, given: int, lowest: int, highest: int) -> int:
    if isinstance(given, bool) or not isinstance(given, int):
        raise TypeError(f"{name} must be an int, not {type(given).__name__}")
    if not lowest <= given <= highest:
        raise ValueError(f"{name} must be between {lowest} and {highest}, not {given}")
    return given
