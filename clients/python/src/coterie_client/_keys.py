"""Reads and writes by name, shared by keys and items, and by both clients."""

import time
from collections.abc import Callable, Iterable, Iterator
from dataclasses import replace
from typing import TypeVar

from . import _arguments as arguments
from . import _methods as methods
from . import _proto as proto
from ._errors import BatchError, CoterieError, RefusedError, UnavailableError
from ._retry import Call, Method, Steps, conflict_pauses
from ._types import DELETE, Data, Delete, Duration, Merge, Options, Put, Writes, Written

T = TypeVar("T")
A = TypeVar("A")
R = TypeVar("R")

# A node takes 1,000 keys and 4 MiB in a request. Smaller requests finish within an attempt's time
# on a busy node. A larger entry is sent alone, so that it cannot make others fail.
BATCH_KEYS = 256
BATCH_BYTES = 2 << 20
# A write is refused for these reasons when concurrent writes have filled the key's record.
CONFLICTS = ("TOO_MANY_SIBLINGS", "RECORD_TOO_LARGE")
# The context of a read that saw nothing. A write with it replaces no value.
EMPTY_CONTEXT = b"\0"


class KeyOperations:
    _group: bytes | None = None  # If it is set, each key is a sort key in this group.

    def _begin(self, options: Options) -> tuple[arguments.Settings, Call]:
        raise NotImplementedError

    def _get(self, key: Data, options: Options, *, siblings: bool) -> Steps[proto.GetResponse]:
        settings, call = self._begin(options)
        method = methods.get(settings, self._group, siblings=siblings)
        return call.one(method, arguments.key(key, self._group))

    def _write(self, write: Put | Delete, options: Options) -> Steps[Written]:
        entry = arguments.entry(write, self._group)
        settings, call = self._begin(options)
        return call.one(methods.write(settings, self._group, delete=entry.message.delete), entry)

    def _update(
        self,
        key: Data,
        fn: Merge,
        ttl: Duration | None,
        options: Options,
        *,
        keep_ttl: bool,
        allow_stale: bool,
    ) -> Steps[bytes | None]:
        if ttl is not None:
            arguments.seconds("ttl", ttl)
        settings, _ = self._begin(options)
        pauses = conflict_pauses(settings.timeout)
        while True:
            if allow_stale:
                read, failure = yield from self._get_available(key, options)
            else:
                read, failure = (yield from self._get(key, options, siblings=True)), None
            merged = fn([sibling.value for sibling in read.all])
            if merged is DELETE:
                if failure is not None:
                    raise failure  # With an empty context, it would delete nothing.
                value, write = None, self._write(Delete(key, context=read.context), options)
            else:
                value = arguments.data("the result of an update function", merged)
                lifetime = _time_left(read.expires_ms) if keep_ttl and read.found else ttl
                write = self._write(Put(key, value, ttl=lifetime, context=read.context), options)
            try:
                yield from write
            except RefusedError as error:
                # Nothing was written. The next read covers the siblings that were in the way.
                if error.reason not in CONFLICTS or (pause := next(pauses, None)) is None:
                    raise
                yield pause
            else:
                return value

    def _get_available(
        self, key: Data, options: Options
    ) -> Steps[tuple[proto.GetResponse, UnavailableError | None]]:
        """Reads all siblings. Without a quorum, or after a timeout, it settles for one replica.

        If no replica is in reach, the result is empty and comes with the error. If no node answers
        the read at ONE, the error is raised.
        """
        failure = None
        weakest: Options = {**options, "consistency": "ONE", "strict": False}
        for level in (options, weakest):
            settings, call = self._begin(level)
            get = replace(methods.get(settings, self._group, siblings=True), waits_for_quorum=False)
            try:
                return (yield from call.one(get, arguments.key(key, self._group))), None
            except UnavailableError as error:
                # A node that waits for dead replicas refuses only just before the deadline.
                is_late = level is options and call.timed_out
                if not call.quorum_failures and not is_late:
                    raise
                failure = error
        return proto.GetResponse(context=EMPTY_CONTEXT), failure

    def _get_many(
        self,
        keys: Iterable[Data],
        convert: Callable[[proto.GetResponse], R],
        options: Options,
        *,
        siblings: bool,
    ) -> Steps[list[R]]:
        requests = list(_split(arguments.keys(keys, self._group), len))
        settings, call = self._begin(options)
        method = methods.batch_get(settings, self._group, siblings=siblings)
        return _batch(call, method, requests, convert)

    def _set_many(self, writes: Writes, options: Options) -> Steps[list[Written]]:
        entries = arguments.entries(writes, self._group)
        requests = list(_split(entries, lambda entry: entry.message.ByteSize()))
        settings, call = self._begin(options)
        return _batch(call, methods.batch_set(settings, self._group), requests, lambda it: it)

    def _delete_many(self, keys: Iterable[Data], options: Options) -> Steps[list[Written]]:
        return self._set_many([Delete(key) for key in arguments.keys(keys, self._group)], options)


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
