"""Reads and writes by name, shared by keys and items, and by both clients."""

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import TypeVar

from . import _arguments as arguments
from . import _conflicts as conflicts
from . import _methods as methods
from . import _proto as proto
from ._batches import choose_replica, is_worth_routing, split, waves
from ._errors import BatchError, ConflictError, CoterieError, RefusedError, UnavailableError
from ._retry import Call, Method, conflict_pauses
from ._steps import Steps
from ._types import DELETE, Data, Delete, Duration, Merge, Options, Put, Record, Writes, Written

T = TypeVar("T")
R = TypeVar("R")

# A write is refused for these reasons when concurrent writes have filled the key's record.
RECORD_IS_FULL = ("TOO_MANY_SIBLINGS", "RECORD_TOO_LARGE")
# The context of a read that saw nothing. A write with it replaces no value.
EMPTY_CONTEXT = b"\0"


class KeyOperations:
    _group: bytes | None = None  # If it is set, each key is a sort key in this group.

    def _begin(self, options: Options) -> tuple[arguments.Settings, Call]:
        raise NotImplementedError

    def _routed(self, call: Call, key: bytes) -> Call:
        """Directs a call to the replicas of a key. A group's calls go to its own replicas."""
        if self._group is None:
            call.replicas = call.router.replicas(key)
        return call

    def _get(self, key: Data, options: Options, *, siblings: bool) -> Steps[proto.GetResponse]:
        settings, call = self._begin(options)
        method = methods.get(settings, self._group, siblings=siblings)
        name = arguments.key(key, self._group)
        return self._routed(call, name).one(method, name)

    def _value(self, key: Data, merge: Merge | None, options: Options) -> Steps[bytes | None]:
        if merge is not None:
            return conflicts.merged((yield from self._get(key, options, siblings=True)), merge)
        try:
            return conflicts.value((yield from self._get(key, options, siblings=False)))
        except RefusedError as error:
            if not conflicts.is_reported(error):
                raise
        # A status has room for only 2 KiB of siblings.
        read = yield from self._get(key, options, siblings=True)
        result = conflicts.decide(arguments.key(key, self._group), read)
        if isinstance(result, ConflictError):
            raise result
        return conflicts.value(result)

    def _write(self, write: Put | Delete, options: Options) -> Steps[Written]:
        entry = arguments.entry(write, self._group)
        settings, call = self._begin(options)
        method = methods.write(settings, self._group, delete=entry.message.delete)
        return self._routed(call, entry.message.key).one(method, entry)

    def _update(
        self,
        key: Data,
        fn: Merge,
        ttl: Duration | None,
        options: Options,
        *,
        keep_ttl: bool | None,
        allow_stale: bool,
    ) -> Steps[bytes | None]:
        if ttl is not None:
            arguments.seconds("ttl", ttl)
        keeps = ttl is None if keep_ttl is None else keep_ttl
        settings, _ = self._begin(options)
        if allow_stale and not settings.strict:
            options = {"sloppy": True, **options}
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
                if keeps and read.found:
                    # The read names the time, because the value may expire before the write.
                    put = Put(key, value, expires_at=methods.expiry(read.expires_ms))
                    if read.in_conflict and any(it.expires_ms for it in read.all):
                        put = replace(put, keep_ttl=True)  # The node keeps the longest expiry.
                else:
                    put = Put(key, value, ttl=ttl, keep_ttl=False if keep_ttl is False else None)
                write = self._write(replace(put, context=read.context), options)
            try:
                yield from write
            except RefusedError as error:
                # Nothing was written. The next read covers the siblings that were in the way.
                if error.reason not in RECORD_IS_FULL or (pause := next(pauses, None)) is None:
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
            name = arguments.key(key, self._group)
            try:
                return (yield from self._routed(call, name).one(get, name)), None
            except UnavailableError as error:
                # A node that waits for dead replicas refuses only just before the deadline.
                is_late = level is options and call.timed_out
                if not call.quorum_failures and not is_late:
                    raise
                failure = error
        return proto.GetResponse(context=EMPTY_CONTEXT), failure

    def _values(
        self, keys: Iterable[Data], merge: Merge | None, options: Options
    ) -> Steps[list[bytes | None]]:
        names = arguments.keys(keys, self._group)
        reads = yield from self._get_many(names, options, siblings=merge is not None)
        if merge is not None:
            return _complete(reads, lambda it: conflicts.merged(it, merge))
        if positions := [at for at, it in enumerate(reads) if conflicts.is_reported(it)]:
            again = yield from self._get_many(
                [names[at] for at in positions], options, siblings=True
            )
            for at, it in zip(positions, again, strict=True):
                reads[at] = it if isinstance(it, CoterieError) else conflicts.decide(names[at], it)
        return _complete(reads, conflicts.value)

    def _records(self, keys: Iterable[Data], options: Options) -> Steps[list[Record]]:
        names = arguments.keys(keys, self._group)
        return _complete((yield from self._get_many(names, options, siblings=True)), methods.record)

    def _get_many(
        self, names: list[bytes], options: Options, *, siblings: bool
    ) -> Steps[list[proto.GetResponse | CoterieError]]:
        settings, call = self._begin(options)
        method = methods.batch_get(settings, self._group, siblings=siblings)
        return self._batch(call, method, names, key=bytes, size=len)

    def _set_many(self, writes: Writes, options: Options) -> Steps[list[Written]]:
        entries = arguments.entries(writes, self._group)
        settings, call = self._begin(options)
        results = yield from self._batch(
            call,
            methods.batch_set(settings, self._group),
            entries,
            key=lambda it: it.message.key,
            size=lambda it: it.message.ByteSize(),
        )
        return _complete(results, lambda it: it)

    def _delete_many(self, keys: Iterable[Data], options: Options) -> Steps[list[Written]]:
        return self._set_many([Delete(key) for key in arguments.keys(keys, self._group)], options)

    def _batch(
        self,
        call: Call,
        method: Method[T, R],
        entries: list[T],
        *,
        key: Callable[[T], bytes],
        size: Callable[[T], int],
    ) -> Steps[list[R | CoterieError]]:
        is_routed = self._group is None and is_worth_routing(call.router, len(entries))

        def replica(entry: T) -> str | None:
            return choose_replica(call.router, key(entry)) if is_routed else None

        answers: dict[int, R | CoterieError] = {}
        for wave in waves(split(entries, size, replica)):
            requests = [
                ([it.replica] if it.replica else call.replicas, list(it.entries.values()))
                for it in wave
            ]
            answered = yield from call.many_at_once(method, requests)
            answers.update(zip((at for it in wave for at in it.entries), answered, strict=True))
        return [answers[at] for at in range(len(entries))]


def _complete(answers: list[T | CoterieError], convert: Callable[[T], R]) -> list[R]:
    """The results of a batch. Raises BatchError if any entry failed."""
    results = [it if isinstance(it, CoterieError) else convert(it) for it in answers]
    succeeded = [it for it in results if not isinstance(it, CoterieError)]
    if len(succeeded) < len(results):
        raise BatchError(results)
    return succeeded
