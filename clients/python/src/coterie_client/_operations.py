"""The client's configuration and operations, shared by Client and AsyncClient."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Generic, TypeVar

import grpc

from . import _arguments as arguments
from . import _methods as methods
from . import _proto as proto
from ._credentials import Credentials
from ._errors import BatchError, CoterieError, RefusedError
from ._pool import ChannelOptions, ChannelT, Pool
from ._retry import Call, Method, Slots, Steps, Stream, conflict_pauses
from ._types import DELETE, Data, Delete, Duration, Entry, Merge, Options, Put, Writes, Written

if TYPE_CHECKING:
    from typing_extensions import Unpack

T = TypeVar("T")
A = TypeVar("A")
R = TypeVar("R")
SlotsT = TypeVar("SlotsT", bound=Slots)

# A node takes 1,000 keys and 4 MiB in a request. Smaller requests finish within an attempt's time
# on a busy node. A larger entry is sent alone, so that it cannot make others fail.
BATCH_KEYS = 256
BATCH_BYTES = 2 << 20
# A write is refused for these reasons when concurrent writes have filled the key's record.
CONFLICTS = ("TOO_MANY_SIBLINGS", "RECORD_TOO_LARGE")


class Operations(Generic[ChannelT, SlotsT]):
    _slots_type: Callable[[int], SlotsT]

    def __init__(
        self,
        addresses: str | Iterable[str],
        *,
        credentials: Credentials | None = None,
        zone: str | None = None,
        attempt_timeout: Duration = 1.5,
        max_in_flight: int = 64,
        channel_options: Mapping[str, int | str] | None = None,
        **defaults: Unpack[Options],
    ) -> None:
        """Creates a client. It connects on its first call.

        Args:
            addresses: The client addresses of some nodes, as a list or separated by commas.
            credentials: TLS, and a token or a client certificate. The default is plaintext.
            zone: Prefers the nodes in this zone, unless they are down or cut off.
            attempt_timeout: How long to wait for one node before trying another.
            max_in_flight: How many requests run at once. Others wait before their timeout starts.
            channel_options: gRPC channel arguments, which override the client's own.
            defaults: `consistency` (QUORUM), `strict` (False) and `timeout` (5 s) for all calls.
        """
        if credentials is not None and not isinstance(credentials, Credentials):
            raise TypeError("credentials must be coterie_client.Credentials")
        if zone is not None and not isinstance(zone, str):
            raise TypeError("zone must be a string")
        self._defaults = arguments.Settings().override(defaults)
        self._attempt_timeout = arguments.seconds("attempt_timeout", attempt_timeout)
        self._slots = self._slots_type(arguments.count("max_in_flight", max_in_flight))
        self._pool: Pool[ChannelT] = Pool(
            arguments.addresses(addresses), credentials, channel_options or {}, self._dial, zone
        )

    def __repr__(self) -> str:
        return f"{type(self).__name__}({list(self._pool.addresses)})"

    @staticmethod
    def _dial(
        target: str, tls: grpc.ChannelCredentials | None, options: ChannelOptions
    ) -> ChannelT:
        raise NotImplementedError

    def _begin(self, options: Options) -> tuple[arguments.Settings, Call]:
        settings = self._defaults.override(options)
        return settings, Call(self._pool, self._slots, settings.timeout, self._attempt_timeout)

    def _get(self, key: Data, options: Options, *, siblings: bool) -> Steps[proto.GetResponse]:
        settings, call = self._begin(options)
        return call.one(methods.get(settings, siblings=siblings), arguments.key(key))

    def _write(self, write: Put | Delete, options: Options) -> Steps[Written]:
        entry = arguments.entry(write)
        settings, call = self._begin(options)
        return call.one(methods.write(settings, delete=entry.message.delete), entry)

    def _update(
        self, key: Data, fn: Merge, ttl: Duration | None, options: Options, *, keep_ttl: bool
    ) -> Steps[bytes | None]:
        if ttl is not None:
            arguments.seconds("ttl", ttl)
        settings, call = self._begin(options)
        pauses = conflict_pauses(settings.timeout)
        while True:
            read = yield from call.one(methods.get(settings, siblings=True), arguments.key(key))
            merged = fn([sibling.value for sibling in read.all])
            if merged is DELETE:
                entry = arguments.entry(Delete(key, context=read.context))
            else:
                value = arguments.data("the result of an update function", merged)
                lifetime = _time_left(read.expires_ms) if keep_ttl and read.found else ttl
                entry = arguments.entry(Put(key, value, ttl=lifetime, context=read.context))
            try:
                yield from call.one(methods.write(settings, delete=entry.message.delete), entry)
            except RefusedError as error:
                # Nothing was written. The next read covers the siblings that were in the way.
                if error.reason not in CONFLICTS or (pause := next(pauses, None)) is None:
                    raise
                yield pause
            else:
                return None if entry.message.delete else entry.message.value

    def _get_many(
        self,
        keys: Iterable[Data],
        convert: Callable[[proto.GetResponse], R],
        options: Options,
        *,
        siblings: bool,
    ) -> Steps[list[R]]:
        requests = list(_split(arguments.keys(keys), len))
        settings, call = self._begin(options)
        return _batch(call, methods.batch_get(settings, siblings=siblings), requests, convert)

    def _set_many(self, writes: Writes, options: Options) -> Steps[list[Written]]:
        requests = list(_split(arguments.entries(writes), lambda entry: entry.message.ByteSize()))
        settings, call = self._begin(options)
        return _batch(call, methods.batch_set(settings), requests, lambda written: written)

    def _delete_many(self, keys: Iterable[Data], options: Options) -> Steps[list[Written]]:
        return self._set_many([Delete(key) for key in arguments.keys(keys)], options)

    def _scan_page(
        self, stream: Stream, prefix: Data, token: bytes, options: Options, *, keys_only: bool
    ) -> Steps[methods.Page[Entry]]:
        if options.get("strict"):
            raise ValueError("a scan cannot be strict")
        settings, call = self._begin(options)
        request = proto.ScanRequest(
            prefix=arguments.data("prefix", prefix),
            consistency=settings.consistency,
            page_token=token,
            keys_only=keys_only,
        )
        return call.page(methods.scan(request, stream), request, stream)


def _time_left(expires_ms: int) -> float | None:
    """The TTL that keeps an expiry. A value that has expired since the read gets the shortest."""
    if not expires_ms:
        return None
    return min(max(expires_ms / 1000 - time.time(), arguments.SECONDS_MIN), arguments.SECONDS_MAX)


def _split(entries: list[T], size: Callable[[T], int]) -> Iterator[list[T]]:
    request: list[T] = []
    total = 0
    for entry in entries:
        entry_bytes = size(entry)
        if request and (len(request) == BATCH_KEYS or total + entry_bytes > BATCH_BYTES):
            yield request
            request, total = [], 0
        request.append(entry)
        total += entry_bytes
    if request:
        yield request


def _batch(
    call: Call, method: Method[T, A], requests: list[list[T]], convert: Callable[[A], R]
) -> Steps[list[R]]:
    results: list[R | CoterieError] = []
    for entries in requests:
        answers = yield from call.many(method, entries)
        results += [it if isinstance(it, CoterieError) else convert(it) for it in answers]
    succeeded = [it for it in results if not isinstance(it, CoterieError)]
    if len(succeeded) < len(results):
        raise BatchError(results)
    return succeeded
