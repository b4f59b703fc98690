"""The requests and responses of each gRPC method."""

from collections.abc import Callable, Iterable
from datetime import datetime, timedelta
from operator import attrgetter, itemgetter
from typing import Any, TypeVar

from google.protobuf.message import Message

from . import _proto as proto
from ._arguments import EPOCH, Settings, Write
from ._failure import Failure
from ._retry import Method
from ._sibling import Sibling
from ._steps import Send, Stream
from ._types import Record, RegisterEntry, Written

R = TypeVar("R")
Page = tuple[list[R], bytes]  # The token is empty after the last page.

_REGISTER_TYPES: dict[int, str] = {0: "string", 1: "hash", 2: "set", 3: "list", 4: "zset"}
# The end of the year 9999. A Redis client can set a later expiry than datetime can hold.
_TIME_MS_MAX = 253_402_300_799_999


def get(
    settings: Settings, group: bytes | None, *, siblings: bool
) -> Method[bytes, proto.GetResponse]:
    def request(keys: list[bytes]) -> Message:
        common = _reading(settings, siblings=siblings)
        if group is None:
            return proto.GetRequest(key=keys[0], **common)
        return proto.GetItemRequest(group=group, sort=keys[0], **common)

    return Method(
        "Get", proto.GetResponse, request, lambda send: send.responses, service=_service(group)
    )


def batch_get(
    settings: Settings, group: bytes | None, *, siblings: bool
) -> Method[bytes, proto.GetResponse]:
    def request(keys: list[bytes]) -> Message:
        common = _reading(settings, siblings=siblings)
        if group is None:
            return proto.BatchGetRequest(keys=keys, **common)
        return proto.BatchGetItemsRequest(group=group, sorts=keys, **common)

    return Method(
        "BatchGet",
        proto.BatchGetResponse,
        request,
        lambda send: _each(send, lambda response: response),
        service=_service(group),
    )


def write(settings: Settings, group: bytes | None, *, delete: bool) -> Method[Write, Written]:
    def request(writes: list[Write]) -> Message:
        it = writes[0].message
        common = {**_payload(it), **_level(settings)}
        if group is None:
            return (proto.DeleteRequest if delete else proto.SetRequest)(key=it.key, **common)
        kind = proto.DeleteItemRequest if delete else proto.SetItemRequest
        return kind(group=group, sort=it.key, **common)

    return Method(
        "Delete" if delete else "Set",
        proto.DeleteResponse if delete else proto.SetResponse,
        request,
        lambda send: [_written(send.responses[0])],
        service=_service(group),
    )


def batch_set(settings: Settings, group: bytes | None) -> Method[Write, Written]:
    def request(writes: list[Write]) -> Message:
        entries = [it.message for it in writes]
        if group is None:
            return proto.BatchSetRequest(entries=entries, **_level(settings))
        items = [
            proto.ItemWrite(sort=it.key, delete=it.delete, yields=it.yields, **_payload(it))
            for it in entries
        ]
        return proto.BatchSetItemsRequest(group=group, entries=items, **_level(settings))

    return Method(
        "BatchSet",
        proto.BatchSetResponse,
        request,
        lambda send: _each(send, _written),
        service=_service(group),
    )


def _written(response: proto.SetResponse | proto.DeleteResponse) -> Written:
    return Written(response.context, response.receipt.unchecked)


QUERY: Method[proto.QueryRequest, proto.QueryResponse] = Method(
    "Query", proto.QueryResponse, itemgetter(0), attrgetter("responses"), service="Groups"
)
COUNT: Method[proto.CountRequest, proto.CountResponse] = Method(
    "Count", proto.CountResponse, itemgetter(0), attrgetter("responses"), service="Lookups"
)
COMMIT: Method[proto.CommitRequest, proto.TransactResponse] = Method(
    "Commit",
    proto.TransactResponse,
    itemgetter(0),
    attrgetter("responses"),
    service="RegisterGroups",
)


def scan(start: proto.ScanRequest, stream: Stream) -> Method[Any, Page[proto.ScanEntry]]:
    return _pages("Kv", start, proto.ScanResponse, lambda it: it, stream)


def scan_registers(
    start: proto.RegisterScanRequest, stream: Stream
) -> Method[Any, Page[RegisterEntry]]:
    def entry(it: proto.RegisterEntry) -> RegisterEntry:
        kind = register_type(it.type)
        return RegisterEntry(it.key, it.value, it.version, expiry(it.expires_ms), kind)

    return _pages("Registers", start, proto.RegisterScanResponse, entry, stream)


def _pages(
    service: str,
    start: proto.ScanRequest | proto.RegisterScanRequest,
    response_type: type[proto.ScanResponse | proto.RegisterScanResponse],
    entry: Callable[[Any], R],
    stream: Stream,
) -> Method[Any, Page[R]]:
    def advanced(response: proto.ScanResponse | proto.RegisterScanResponse) -> bool:
        return not response.page_token or response.page_token != start.page_token

    def results(send: Send) -> list[Page[R] | Failure]:
        if not advanced(send.responses[-1]):
            return []
        entries = [entry(it) for response in send.responses for it in response.entries]
        return [(entries, send.responses[-1].page_token)]

    return Method("Scan", response_type, lambda _: start, results, stream, advanced, service)


def siblings(found: Iterable[proto.Sibling]) -> tuple[Sibling, ...]:
    return tuple(Sibling(it.value, _time(it.written_ms), expiry(it.expires_ms)) for it in found)


def record(it: proto.GetResponse | proto.Item) -> Record:
    return Record(siblings(it.all), it.context, it.in_conflict, it.concurrent_delete)


def expiry(unix_ms: int) -> datetime | None:
    return _time(unix_ms) if unix_ms else None


def register_type(number: int) -> str:
    return _REGISTER_TYPES.get(number, "unknown")


def _service(group: bytes | None) -> str:
    return "Kv" if group is None else "Groups"


def _payload(it: proto.BatchSetEntry) -> dict[str, Any]:
    common = {"context": it.context, "request_id": it.request_id}
    if it.delete:
        return common
    expiry = {"ttl_ms": it.ttl_ms, "expires_ms": it.expires_ms}
    keep_ttl = it.keep_ttl if it.HasField("keep_ttl") else None
    return {"value": it.value, "keep_ttl": keep_ttl, **expiry, **common}


def _level(settings: Settings) -> dict[str, Any]:
    return {
        "consistency": settings.consistency,
        "strict": settings.strict,
        "sloppy": settings.sloppy,
    }


def _reading(settings: Settings, *, siblings: bool) -> dict[str, Any]:
    shown = {"all_siblings": siblings, "omit_value": siblings, "latest": settings.latest}
    return {**shown, **_level(settings)}


def _each(send: Send, convert: Callable[[Any], R]) -> list[R | Failure]:
    results = send.responses[0].results
    return [convert(it.ok) if it.HasField("ok") else Failure.of_entry(it.error) for it in results]


def _time(unix_ms: int) -> datetime:
    return EPOCH + timedelta(milliseconds=min(unix_ms, _TIME_MS_MAX))
