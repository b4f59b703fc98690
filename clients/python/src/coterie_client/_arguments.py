"""Checks and converts arguments. A mistake raises TypeError or ValueError before any I/O."""

import os
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from datetime import datetime, timedelta, timezone

from . import _proto as proto
from ._types import Consistency, Data, Delete, Duration, Options, Put, Writes

DEFAULT_PORT = 7400
KEY_BYTES_MAX = 4096
ITEM_NAME_BYTES_MAX = 219
REQUEST_ID_BYTES = 16
# Nodes accept a TTL from one millisecond to 100 years.
SECONDS_MIN = 0.001
SECONDS_MAX = 100 * 365 * 86_400
EPOCH = datetime.fromtimestamp(0, timezone.utc)

_ADDRESS = re.compile(r"(?P<host>[\w.-]+|\[[0-9A-Fa-f:.]+\])(:(?P<port>[0-9]{1,5}))?")


@dataclass(frozen=True)
class Settings:
    """The options of a call, with every default filled in."""

    consistency: str = "QUORUM"
    strict: bool = False
    sloppy: bool = False
    latest: bool = False
    timeout: float = 5.0

    def override(self, options: Options) -> "Settings":
        refuse_unknown(options, Options.__optional_keys__)
        level = options.get("consistency", self.consistency)
        # Asking for one of the two overrides a default of the other.
        strict = bool(options.get("strict", self.strict and not options.get("sloppy")))
        sloppy = bool(options.get("sloppy", self.sloppy and not strict))
        if strict and sloppy:
            raise ValueError("a request cannot be both strict and sloppy")
        return replace(
            self,
            consistency=Consistency(level.upper() if isinstance(level, str) else level).value,
            strict=strict,
            sloppy=sloppy,
            latest=bool(options.get("latest", self.latest)),
            timeout=seconds("timeout", options.get("timeout", self.timeout)),
        )


@dataclass(frozen=True, repr=False)
class Write:
    """An encoded write or delete."""

    message: proto.BatchSetEntry
    repeated: bool  # The caller gave the request ID, so an earlier call may have applied it.


def addresses(given: str | Iterable[str]) -> list[str]:
    parsed = []
    for address in given.split(",") if isinstance(given, str) else given:
        match = _ADDRESS.fullmatch(address.strip())
        if not match or not 0 < (port := int(match["port"] or DEFAULT_PORT)) < 65536:
            # The message omits the address, because a URL can contain a token.
            raise ValueError("an address must be HOST, HOST:PORT or [IPV6]:PORT, without a scheme")
        parsed.append(f"{match['host']}:{port}")
    if not parsed:
        raise ValueError("at least one address is required")
    return list(dict.fromkeys(parsed))


def seconds(name: str, duration: Duration) -> float:
    if isinstance(duration, timedelta):
        duration = duration.total_seconds()
    if isinstance(duration, bool) or not isinstance(duration, int | float):
        raise TypeError(f"{name} must be seconds or a timedelta, not {type(duration).__name__}")
    if not SECONDS_MIN <= duration <= SECONDS_MAX:
        raise ValueError(f"{name} must be between 1 ms and 100 years, not {duration} s")
    return duration


def expires_ms(given: datetime | None, ttl: Duration | None) -> int:
    """A time of expiry in Unix milliseconds, or 0 for none."""
    if given is None:
        return 0
    if not isinstance(given, datetime):
        raise TypeError(f"expires_at must be a datetime, not {type(given).__name__}")
    if given.utcoffset() is None:
        raise ValueError("expires_at must have a time zone")
    if ttl is not None:
        raise ValueError("give either ttl or expires_at")
    return max((given - EPOCH) // timedelta(milliseconds=1), 1)


def count(name: str, given: int) -> int:
    if isinstance(given, bool) or not isinstance(given, int):
        raise TypeError(f"{name} must be an int, not {type(given).__name__}")
    if given < 1:
        raise ValueError(f"{name} must be at least 1, not {given}")
    return given


def data(name: str, given: object) -> bytes:
    if isinstance(given, str):
        return given.encode()
    if isinstance(given, bytes | bytearray | memoryview):
        return bytes(given)
    raise TypeError(f"{name} must be str or bytes, not {type(given).__name__}")


def refuse_unknown(options: Mapping[str, object], known: frozenset[str]) -> None:
    if unknown := sorted(options.keys() - known):
        raise TypeError(f"unexpected keyword argument {unknown[0]!r}")


def group_name(given: Data) -> bytes:
    if not (encoded := data("group", given)):
        raise ValueError("a group's name must not be empty")
    sort_key(b"", encoded)
    return encoded


def sort_key(given: Data, group: bytes) -> bytes:
    encoded = data("sort key", given)
    if (size := len(name := group + encoded) + name.count(0)) > ITEM_NAME_BYTES_MAX:
        raise ValueError(
            f"a group's name and a sort key can have {ITEM_NAME_BYTES_MAX} bytes together, "
            f"where a zero byte counts twice, not {size}"
        )
    return encoded


def bounds(given: Mapping[str, object]) -> dict[str, bytes]:
    """The range of a delete or a condition. A value that is missing by mistake must not move it."""
    encoded = {name: data(name, it) for name, it in given.items()}
    if empty := [name for name, it in encoded.items() if not it]:
        raise ValueError(f"{empty[0]} must not be empty")
    return encoded


def check_extent(given: Mapping[str, object], *, whole: object) -> None:
    """A delete covers the whole group only if the caller says so."""
    if not isinstance(whole, bool):
        raise TypeError(f"all must be a bool, not {type(whole).__name__}")
    if bool(given) == whole:
        raise ValueError("give either prefix, gte, gt, lte or lt, or all=True for the whole group")


def key(given: Data, group: bytes | None = None) -> bytes:
    """Encodes a key or, with a group, a sort key."""
    if group is not None:
        return sort_key(given, group)
    encoded = data("key", given)
    if not 0 < len(encoded) <= KEY_BYTES_MAX:
        raise ValueError(f"a key must have 1 to {KEY_BYTES_MAX} bytes, not {len(encoded)}")
    return encoded


def keys(given: Iterable[Data], group: bytes | None) -> list[bytes]:
    if isinstance(given, str | bytes | bytearray | memoryview):
        raise TypeError("expected a collection of keys, not a single key")
    return [key(one, group) for one in given]


def entry(write: Put | Delete | tuple[Data, Data], group: bytes | None) -> Write:
    """Encodes a write, and gives it the request ID that all its attempts use."""
    if isinstance(write, tuple):
        write = Put(*write)
    if not isinstance(write, Put | Delete):
        raise TypeError(f"expected Put, Delete or (key, value), not {type(write).__name__}")
    request_id = os.urandom(REQUEST_ID_BYTES) if write.request_id is None else write.request_id
    if len(request_id) != REQUEST_ID_BYTES:
        raise ValueError(f"request_id must have {REQUEST_ID_BYTES} bytes, not {len(request_id)}")
    if write.context == b"":
        raise ValueError("the context is empty; omit it to overwrite the key")
    name = key(write.key, group)
    encoded = proto.BatchSetEntry(key=name, context=write.context, request_id=request_id)
    if isinstance(write, Delete):
        encoded.delete, encoded.yields = True, write.yields
    else:
        encoded.value = data("value", write.value)
        encoded.ttl_ms = 0 if write.ttl is None else round(seconds("ttl", write.ttl) * 1000)
        encoded.expires_ms = expires_ms(write.expires_at, write.ttl)
        if write.keep_ttl is not None:
            encoded.keep_ttl = write.keep_ttl
    return Write(encoded, repeated=write.request_id is not None)


def entries(writes: Writes, group: bytes | None) -> list[Write]:
    encoded = [
        entry(it, group) for it in (writes.items() if isinstance(writes, Mapping) else writes)
    ]
    # A node checks this too, but it sees only one request of a large batch.
    if len({it.message.key for it in encoded}) < len(encoded):
        raise ValueError("a key may appear only once in a batch of writes")
    return encoded
