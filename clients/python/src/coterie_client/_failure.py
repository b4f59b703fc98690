"""Classifies a failed attempt: whether it may have written, and whether a retry can help."""

from collections.abc import Mapping
from dataclasses import dataclass

from google.protobuf.message import DecodeError
from grpc import StatusCode

from . import _errors as errors
from . import _proto as proto

Metadata = Mapping[str, str | bytes]

_CODES = {code.value[0]: code for code in StatusCode}

_ERRORS: dict[StatusCode, type[errors.CoterieError]] = {
    StatusCode.INVALID_ARGUMENT: errors.InvalidRequestError,
    StatusCode.OUT_OF_RANGE: errors.InvalidRequestError,
    StatusCode.UNAUTHENTICATED: errors.AccessDeniedError,
    StatusCode.PERMISSION_DENIED: errors.AccessDeniedError,
    StatusCode.FAILED_PRECONDITION: errors.RefusedError,
}

_TRANSIENT = {StatusCode.UNAVAILABLE, StatusCode.DEADLINE_EXCEEDED, StatusCode.CANCELLED}
_TRANSIENT_FROM_NODE = _TRANSIENT | {StatusCode.RESOURCE_EXHAUSTED}
# A reset stream has one of these codes. RESOURCE_EXHAUSTED would be a message size limit here.
_TRANSIENT_FROM_TRANSPORT = _TRANSIENT | {StatusCode.INTERNAL, StatusCode.UNKNOWN}

# Only its message tells that gRPC had no connection to send on. If a release changes these words,
# the outcome is reported as unknown, which is the safe mistake.
_NEVER_SENT = ("failed to connect to all addresses", "DNS resolution failed", "errors resolving")
# Likewise for a proxy that has refused a request before forwarding all of it.
_HTTP_TOO_LARGE = "Received http2 header with status: 413"

# These reasons describe the node that answered, so other requests should avoid it too.
_NODE_FAULTS = {
    "NOT_CONFIRMED",
    "NOT_FOUNDED",
    "NOT_SERVING",
    "SHUTTING_DOWN",
    "STORE_REFUSED",
    "WRONG_CLUSTER",
}


@dataclass(frozen=True)
class Failure:
    """Why one attempt failed, for a whole request or for one entry of a batch."""

    code: StatusCode
    message: str
    reason: str = ""  # Empty if the failure comes from the transport.
    outcome_known: bool = False
    retry_safe: bool = True  # Every write has a request ID.
    retry_after: float = 0.0
    step: int | None = None  # The step of a transaction that could not run.

    @classmethod
    def of_status(cls, code: StatusCode, message: str | None, trailers: Metadata) -> "Failure":
        message = message or code.name
        info, delay = _details(trailers.get("grpc-status-details-bin"))
        if info.domain != "coterie.v1":
            if _HTTP_TOO_LARGE in message:
                return TOO_LARGE
            never_sent = code is StatusCode.UNAVAILABLE and message.startswith(_NEVER_SENT)
            return cls(code, message, outcome_known=never_sent)
        known = info.metadata.get("outcome") == "known"
        safe = info.metadata.get("retry") != "unsafe"
        step = int(text) if (text := info.metadata.get("step", "")).isdecimal() else None
        return cls(code, message, info.reason, known, safe, delay, step)

    @classmethod
    def of_entry(cls, error: proto.KeyError) -> "Failure":
        code = _CODES.get(error.code, StatusCode.UNKNOWN)
        delay = error.retry_after_ms / 1000
        return cls(code, error.message, error.reason, error.outcome_known, error.retry_safe, delay)

    @property
    def transient(self) -> bool:
        return self.code in (_TRANSIENT_FROM_NODE if self.reason else _TRANSIENT_FROM_TRANSPORT)

    @property
    def blames_node(self) -> bool:
        return self.reason in _NODE_FAULTS if self.reason else self.transient

    @property
    def is_conflict(self) -> bool:
        return self.reason == errors.ConflictError.reason

    @property
    def may_still_arrive(self) -> bool:
        return self.transient and not self.outcome_known and not self.reason

    @property
    def is_late(self) -> bool:
        """Whether the write missed its deadline, and so changed nothing."""
        return self.reason == "OUT_OF_TIME"

    @property
    def lacks_quorum(self) -> bool:
        return self.reason in ("QUORUM_NOT_REACHED", "ZONES_NOT_REACHED")

    @property
    def timed_out(self) -> bool:
        """The node's gRPC library can report an expired deadline as CANCELLED."""
        return self.code in (StatusCode.DEADLINE_EXCEEDED, StatusCode.CANCELLED)

    @property
    def error_type(self) -> type[errors.CoterieError]:
        """The exception to raise if nothing was written."""
        if self.transient:
            return errors.UnavailableError
        return _ERRORS.get(self.code, errors.CoterieError)


STALLED = Failure(StatusCode.DEADLINE_EXCEEDED, "the scan made no progress in time")
CLOSED = Failure(StatusCode.UNAVAILABLE, "not sent, as the client is closed", outcome_known=True)
ABORTED = Failure(StatusCode.CANCELLED, "the client was closed during the attempt")
TOO_LARGE = Failure(
    StatusCode.OUT_OF_RANGE,
    "a proxy refused the request as too large (HTTP 413); raise its limit, such as nginx's "
    "client_max_body_size",
    "REQUEST_TOO_LARGE",
    outcome_known=True,
)
IGNORES_EXPIRY = Failure(
    StatusCode.UNAVAILABLE,
    "the node cannot set or keep a time of expiry; upgrade the cluster to 0.3.0",
    "UPGRADE_REQUIRED",
    outcome_known=True,
)
CUT_OFF = Failure(StatusCode.UNAVAILABLE, "the node reaches no other zone", outcome_known=True)


def _details(status: str | bytes | None) -> tuple[proto.ErrorInfo, float]:
    """Returns the ErrorInfo and the retry delay in seconds. Absent parts are empty."""
    try:
        details = proto.Status.FromString(status).details if isinstance(status, bytes) else ()
        by_type = {detail.type_url.rpartition("/")[2]: detail.value for detail in details}
        info = proto.ErrorInfo.FromString(by_type.get("google.rpc.ErrorInfo", b""))
        delay = proto.RetryInfo.FromString(by_type.get("google.rpc.RetryInfo", b"")).retry_delay
    except DecodeError:
        return proto.ErrorInfo(), 0.0
    return info, delay.seconds + delay.nanos / 1e9
