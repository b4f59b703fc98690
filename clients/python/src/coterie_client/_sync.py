"""The blocking client."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING

from . import _methods as methods
from ._sync_driver import Driver
from ._sync_registers import Registers
from ._types import Data, Delete, Duration, Entry, Merge, Options, Put, Record, Writes, Written

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack


class Client(Driver):
    """A blocking client. Threads can share it.

    Every call takes the keyword arguments `consistency`, `strict` and `timeout`. A call retries on
    other addresses until its timeout, and then raises a CoterieError.
    """

    @property
    def registers(self) -> Registers:
        """A second key space, with compare-and-set, counters, locks and watches."""
        return Registers(self)

    def get(self, key: Data, **options: Unpack[Options]) -> bytes | None:
        """Returns the key's latest value, or None if the key is absent."""
        return methods.value(self._run(self._get(key, options, siblings=False)))

    def read(self, key: Data, **options: Unpack[Options]) -> Record:
        """Returns all concurrent values of the key, and their context."""
        return methods.record(self._run(self._get(key, options, siblings=True)))

    def set(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        context: bytes | None = None,
        request_id: bytes | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Writes a value, which expires after `ttl`.

        With the `context` of a read, it replaces only what that read saw. Pass `request_id` only
        to repeat a write that raised OutcomeUnknownError.
        """
        write = Put(key, value, ttl=ttl, context=context, request_id=request_id)
        return self._run(self._write(write, options))

    def delete(
        self,
        key: Data,
        *,
        context: bytes | None = None,
        request_id: bytes | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Deletes a key, under the same rules as `set`. Deleting an absent key succeeds."""
        write = Delete(key, context=context, request_id=request_id)
        return self._run(self._write(write, options))

    def update(
        self,
        key: Data,
        fn: Merge,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool = False,
        **options: Unpack[Options],
    ) -> bytes | None:
        """Replaces the key's values with `fn(values)`, and returns the new value.

        `fn` returns a value or DELETE. This is not a compare-and-set: concurrent updates become
        siblings, which the next update merges. If they leave no room for another sibling, the
        update reads again and calls `fn` again.

        The new value expires after `ttl`. With `keep_ttl`, it expires when the key's latest value
        would have, and `ttl` applies only if the key is absent.
        """
        return self._run(self._update(key, fn, ttl, options, keep_ttl=keep_ttl))

    def get_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[bytes | None]:
        """Returns what `get` would for each key, in order. Raises BatchError if any key fails."""
        return self._run(self._get_many(keys, methods.value, options, siblings=False))

    def read_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Record]:
        """Returns what `read` would for each key, in order. Raises BatchError if any key fails."""
        return self._run(self._get_many(keys, methods.record, options, siblings=True))

    def set_many(self, writes: Writes, **options: Unpack[Options]) -> list[Written]:
        """Writes a mapping, or a list of pairs, Put and Delete. Raises BatchError if any fails."""
        return self._run(self._set_many(writes, options))

    def delete_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Written]:
        """Deletes the keys. Raises BatchError if any key fails."""
        return self._run(self._delete_many(keys, options))

    def scan(self, prefix: Data = b"", **options: Unpack[Options]) -> Iterator[Entry]:
        """Yields the entries with this prefix, unsorted. `timeout` applies to each page."""
        return self._scan(prefix, options, keys_only=False)

    def keys(self, prefix: Data = b"", **options: Unpack[Options]) -> Iterator[bytes]:
        """Yields the keys that `scan` would, without transferring their values."""
        return (entry.key for entry in self._scan(prefix, options, keys_only=True))

    def close(self) -> None:
        """Closes the connections. Attempts in flight finish first, but are not retried."""
        self._pool.close()
        self._close_unused()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _scan(self, prefix: Data, options: Options, *, keys_only: bool) -> Iterator[Entry]:
        return self._pages(
            lambda stream, token: self._scan_page(
                stream, prefix, token, options, keys_only=keys_only
            )
        )
