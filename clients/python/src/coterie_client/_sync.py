"""The blocking client."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING

from . import _methods as methods
from ._groups import GroupOperations
from ._keys import KeyOperations
from ._steps import R, Steps
from ._sync_driver import Driver
from ._sync_registers import Registers
from ._types import (
    CountOptions,
    Data,
    Delete,
    Duration,
    Entry,
    Item,
    Merge,
    Options,
    Page,
    Put,
    QueryOptions,
    RangeOptions,
    Record,
    ScanOptions,
    ScanPage,
    Writes,
    Written,
)

if TYPE_CHECKING:
    from typing_extensions import Self, Unpack


class Keys(KeyOperations):
    """The calls that a client has for keys, and a group for items."""

    def get(
        self, key: Data, *, merge: Merge | None = None, **options: Unpack[Options]
    ) -> bytes | None:
        """Returns the key's value, or None if the key is absent.

        If one value would hide a concurrent update, it raises ConflictError. With `latest=True`, it
        returns the latest value instead. With `merge`, it returns `merge(values)` for any key that
        exists, and writes nothing.
        """
        return self._run(self._value(key, merge, options))

    def read(self, key: Data, **options: Unpack[Options]) -> Record:
        """Returns all concurrent values of the key, and their context."""
        return methods.record(self._run(self._get(key, options, siblings=True)))

    def set(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool | None = None,
        context: bytes | None = None,
        request_id: bytes | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Writes a value, which expires after `ttl`, or when the cluster's time is `expires_at`.

        `keep_ttl=True` keeps the key's present expiry instead, unless the key is absent. So does a
        write that ends a conflict and names no expiry, unless `keep_ttl` is False.

        With the `context` of a read, it replaces only what that read saw. Pass `request_id` only
        to repeat a write that raised OutcomeUnknownError.
        """
        write = Put(
            key,
            value,
            ttl=ttl,
            expires_at=expires_at,
            keep_ttl=keep_ttl,
            context=context,
            request_id=request_id,
        )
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
        keep_ttl: bool | None = None,
        allow_stale: bool = False,
        **options: Unpack[Options],
    ) -> bytes | None:
        """Replaces the key's values with `fn(values)`, and returns the new value.

        `fn` returns a value or DELETE. This is not a compare-and-set: concurrent updates become
        siblings, which the next update merges. If they leave no room for another sibling, the
        update reads again and calls `fn` again.

        Without `ttl`, the new value expires when the key's latest value would have. With `ttl`, it
        expires after that. `keep_ttl=True` applies `ttl` only if the key is absent, and
        `keep_ttl=False` without `ttl` makes the value permanent.

        With `allow_stale`, a read that lacks a quorum or times out is repeated at ONE. `fn` gets
        the values of one replica, or none if the node reports that it reaches no replica. The other
        values stay as siblings of the new one. It implies `sloppy`, unless the call is strict.
        """
        steps = self._update(key, fn, ttl, options, keep_ttl=keep_ttl, allow_stale=allow_stale)
        return self._run(steps)

    def get_many(
        self, keys: Iterable[Data], *, merge: Merge | None = None, **options: Unpack[Options]
    ) -> list[bytes | None]:
        """Returns what `get` would for each key, in order.

        If any key fails or is in conflict, it raises BatchError, which has the result of each key.
        """
        return self._run(self._values(keys, merge, options))

    def read_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Record]:
        """Returns what `read` would for each key, in order. Raises BatchError if any key fails."""
        return self._run(self._records(keys, options))

    def set_many(self, writes: Writes, **options: Unpack[Options]) -> list[Written]:
        """Writes a mapping, or a list of pairs, Put and Delete. Raises BatchError if any fails."""
        return self._run(self._set_many(writes, options))

    def delete_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Written]:
        """Deletes the keys. Raises BatchError if any key fails."""
        return self._run(self._delete_many(keys, options))

    def _run(self, steps: Steps[R]) -> R:
        raise NotImplementedError


class Client(Driver, Keys):
    """A blocking client. Threads can share it.

    Every call takes the keyword arguments `consistency`, `strict`, `sloppy`, `latest` and
    `timeout`. A call retries on other addresses until its timeout, and then raises a CoterieError.
    """

    @property
    def registers(self) -> Registers:
        """A second key space, with compare-and-set, counters, locks and watches."""
        return Registers(self)

    def group(self, name: Data) -> Group:
        """The group of sorted items with this name. A group exists while it has items."""
        return Group(self, name)

    def scan(
        self, prefix: Data = b"", *, limit: int | None = None, **options: Unpack[ScanOptions]
    ) -> Iterator[Entry]:
        """Yields the entries with this prefix in key order. `timeout` applies to each page.

        Without a prefix, a limit or an option of `ScanOrder`, they are unsorted. It includes the
        items of every group whose name has the prefix: see `Entry.group`. A key in conflict does
        not end the scan: see `Entry.conflict`.
        """
        return self._pages(self._scan(prefix, limit, options).advance)

    def keys(
        self, prefix: Data = b"", *, limit: int | None = None, **options: Unpack[ScanOptions]
    ) -> Iterator[bytes]:
        """Yields the keys that `scan` would, without transferring their values."""
        cursor = self._scan(prefix, limit, options, keys_only=True)
        return (entry.key for entry in self._pages(cursor.advance))

    def groups(
        self, prefix: Data = b"", *, limit: int | None = None, **options: Unpack[ScanOptions]
    ) -> Iterator[bytes]:
        """Yields the names of the groups with this prefix, in order."""
        cursor = self._scan(prefix, limit, options, keys_only=True, groups=True)
        return (name for entry in self._pages(cursor.advance) if (name := entry.group))

    def page(
        self, prefix: Data = b"", *, limit: int, **options: Unpack[ScanOptions]
    ) -> ScanPage[Entry]:
        """Returns the first `limit` entries of `scan`, and a token for the next page.

        The token works on any client, for the same prefix, bounds and direction.
        """
        cursor = self._scan(prefix, limit, options)
        entries = list(self._pages(cursor.advance))
        return ScanPage(entries, cursor.page_token)

    def close(self) -> None:
        """Closes the connections, and ends the client's threads and calls.

        Attempts in flight get 1.5 s to finish, and are not retried. A call that is cut short raises
        ClientClosedError, or OutcomeUnknownError if it may have written. A lock that is still held
        expires after its TTL. Closing again is harmless.
        """
        self._close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()


class Group(GroupOperations, Keys):
    """A group of items, which share a partition and are ordered by the bytes of their sort keys.

    An item behaves like a key. In the calls that `Client` has too, `key` is the sort key.
    """

    _client: Driver

    def query(self, *, limit: int | None = None, **options: Unpack[QueryOptions]) -> Iterator[Item]:
        """Yields at most `limit` items in order. It reads a page only when the loop needs it.

        An item must meet each of `prefix`, `gte`, `gt`, `lte` and `lt`, in either direction.
        `reverse` starts at the greatest sort key. `keys_only` leaves the values empty, and
        `records` adds each item's siblings and context. `page_token` continues after a `page`.
        An item in conflict does not end the query: see `Item.conflict`.
        """
        cursor = self._query(limit, options)
        return self._client._pages(lambda *_: cursor.advance())

    def page(self, *, limit: int, **options: Unpack[QueryOptions]) -> Page:
        """Returns the first `limit` items of `query`, and a token for the next page.

        Only the last page has fewer items. The token works on any client, for the same group, range
        and direction.
        """
        return self._run(self._page(limit, options))

    def count(self, **options: Unpack[CountOptions]) -> int:
        """Counts the items within the bounds of `query`, without transferring their values.

        The count is no snapshot. `timeout` applies to each of its requests.
        """
        return self._run(self._count(options))

    def delete_range(self, **options: Unpack[RangeOptions]) -> int:
        """Deletes the items in a range, or with `all=True` the whole group. Returns their number.

        It is not atomic. Concurrent writes survive, and so does every write that starts after it
        has returned or raised. If it fails after it may have deleted an item, it raises
        OutcomeUnknownError: call it again.
        """
        return self._run(self._delete_range(options))

    def _run(self, steps: Steps[R]) -> R:
        return self._client._run(steps)
