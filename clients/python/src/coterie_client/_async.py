"""The asyncio client."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from datetime import datetime
from typing import TYPE_CHECKING

from . import _methods as methods
from ._async_driver import AsyncDriver
from ._async_registers import AsyncRegisters
from ._groups import GroupOperations
from ._keys import KeyOperations
from ._steps import R, Steps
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


class AsyncKeys(KeyOperations):
    """The calls that a client has for keys, and a group for items."""

    async def get(
        self, key: Data, *, merge: Merge | None = None, **options: Unpack[Options]
    ) -> bytes | None:
        """Returns the key's value, or None if the key is absent. See `Client.get`."""
        return await self._run(self._value(key, merge, options))

    async def read(self, key: Data, **options: Unpack[Options]) -> Record:
        """Returns all concurrent values of the key, and their context."""
        return methods.record(await self._run(self._get(key, options, siblings=True)))

    async def set(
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
        """Writes a value, which expires after `ttl`. See `Client.set`."""
        write = Put(
            key,
            value,
            ttl=ttl,
            expires_at=expires_at,
            keep_ttl=keep_ttl,
            context=context,
            request_id=request_id,
        )
        return await self._run(self._write(write, options))

    async def delete(
        self,
        key: Data,
        *,
        context: bytes | None = None,
        request_id: bytes | None = None,
        **options: Unpack[Options],
    ) -> Written:
        """Deletes a key, under the same rules as `set`. Deleting an absent key succeeds."""
        write = Delete(key, context=context, request_id=request_id)
        return await self._run(self._write(write, options))

    async def update(
        self,
        key: Data,
        fn: Merge,
        *,
        ttl: Duration | None = None,
        keep_ttl: bool | None = None,
        allow_stale: bool = False,
        **options: Unpack[Options],
    ) -> bytes | None:
        """Replaces the key's values with `fn(values)`, a plain function. See `Client.update`."""
        steps = self._update(key, fn, ttl, options, keep_ttl=keep_ttl, allow_stale=allow_stale)
        return await self._run(steps)

    async def get_many(
        self, keys: Iterable[Data], *, merge: Merge | None = None, **options: Unpack[Options]
    ) -> list[bytes | None]:
        """Returns what `get` would for each key, in order. Raises BatchError if any key fails."""
        return await self._run(self._values(keys, merge, options))

    async def read_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Record]:
        """Returns what `read` would for each key, in order. Raises BatchError if any key fails."""
        return await self._run(self._records(keys, options))

    async def set_many(self, writes: Writes, **options: Unpack[Options]) -> list[Written]:
        """Writes a mapping, or a list of pairs, Put and Delete. Raises BatchError if any fails."""
        return await self._run(self._set_many(writes, options))

    async def delete_many(self, keys: Iterable[Data], **options: Unpack[Options]) -> list[Written]:
        """Deletes the keys. Raises BatchError if any key fails."""
        return await self._run(self._delete_many(keys, options))

    async def _run(self, steps: Steps[R]) -> R:
        raise NotImplementedError


class AsyncClient(AsyncDriver, AsyncKeys):
    """The calls of `Client` for asyncio. Tasks of one event loop can share it.

    Cancelling a call stops its retries. A cancelled write may still be applied.
    """

    @property
    def registers(self) -> AsyncRegisters:
        """A second key space, with compare-and-set, counters, locks and watches."""
        return AsyncRegisters(self)

    def group(self, name: Data) -> AsyncGroup:
        """The group of sorted items with this name. A group exists while it has items."""
        return AsyncGroup(self, name)

    def scan(
        self, prefix: Data = b"", *, limit: int | None = None, **options: Unpack[ScanOptions]
    ) -> AsyncIterator[Entry]:
        """Yields the entries with this prefix in key order. `timeout` applies to each page."""
        return self._pages(self._scan(prefix, limit, options).advance)

    def keys(
        self, prefix: Data = b"", *, limit: int | None = None, **options: Unpack[ScanOptions]
    ) -> AsyncIterator[bytes]:
        """Yields the keys that `scan` would, without transferring their values."""
        cursor = self._scan(prefix, limit, options, keys_only=True)
        return (entry.key async for entry in self._pages(cursor.advance))

    def groups(
        self, prefix: Data = b"", *, limit: int | None = None, **options: Unpack[ScanOptions]
    ) -> AsyncIterator[bytes]:
        """Yields the names of the groups with this prefix, in order."""
        cursor = self._scan(prefix, limit, options, keys_only=True, groups=True)
        return (name async for entry in self._pages(cursor.advance) if (name := entry.group))

    async def page(
        self, prefix: Data = b"", *, limit: int, **options: Unpack[ScanOptions]
    ) -> ScanPage[Entry]:
        """Returns the first `limit` entries of `scan`, and a token for the next page."""
        cursor = self._scan(prefix, limit, options)
        entries = [it async for it in self._pages(cursor.advance)]
        return ScanPage(entries, cursor.page_token)

    async def close(self) -> None:
        """Closes the connections, and ends the client's tasks and calls.

        Attempts in flight get 1.5 s to finish, and are not retried. A call that is cut short raises
        ClientClosedError, or OutcomeUnknownError if it may have written. A lock that is still held
        expires after its TTL. Closing again is harmless.
        """
        await self._close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exception: object) -> None:
        await self.close()


class AsyncGroup(GroupOperations, AsyncKeys):
    """The calls of `Group` for asyncio."""

    _client: AsyncDriver

    def query(
        self, *, limit: int | None = None, **options: Unpack[QueryOptions]
    ) -> AsyncIterator[Item]:
        """Yields at most `limit` items in order. See `Group.query`."""
        cursor = self._query(limit, options)
        return self._client._pages(lambda *_: cursor.advance())

    async def page(self, *, limit: int, **options: Unpack[QueryOptions]) -> Page:
        """Returns the first `limit` items of `query`, and a token for the next page."""
        return await self._run(self._page(limit, options))

    async def count(self, **options: Unpack[CountOptions]) -> int:
        """Counts items without transferring their values. See `Group.count`."""
        return await self._run(self._count(options))

    async def delete_range(self, **options: Unpack[RangeOptions]) -> int:
        """Deletes the items in a range, or the whole group. See `Group.delete_range`."""
        return await self._run(self._delete_range(options))

    async def _run(self, steps: Steps[R]) -> R:
        return await self._client._run(steps)
