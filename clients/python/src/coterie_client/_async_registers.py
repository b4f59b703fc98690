"""Registers for the asyncio client."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Iterable
from contextlib import asynccontextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Any

from ._async_driver import AsyncDriver
from ._lock import Holder
from ._register_groups import Cursor, RegisterGroupOperations
from ._registers import RegisterOperations
from ._types import (
    Change,
    ChangeItems,
    Data,
    Duration,
    Outcome,
    Register,
    RegisterCountOptions,
    RegisterEntry,
    RegisterItem,
    RegisterOptions,
    RegisterPage,
    RegisterQueryOptions,
    RegisterRangeOptions,
    RegisterScanOptions,
    ScanPage,
    TransactionOutcome,
)
from .transaction import Step

if TYPE_CHECKING:
    from typing_extensions import Unpack


class AsyncLock:
    """A lock inside its `async with` block."""

    def __init__(self, client: AsyncDriver, holder: Holder) -> None:
        self._client, self._holder = client, holder

    @property
    def token(self) -> int:
        """The fencing token, which is higher than that of every earlier holder."""
        return self._holder.token

    @property
    def held(self) -> bool:
        """False once the lock was not renewed in time, or a renewal has found it gone."""
        return self._holder.time_left() > 0

    async def wait_until_lost(self, wait: Duration | None = None) -> bool:
        """Returns True as soon as the lock is not held, or False after `wait`."""
        return await self._client._run(self._holder.wait_until_lost(wait))


class AsyncRegisterCalls:
    """The calls on one register, which is named by its key, or by its sort key in a group."""

    _client: AsyncDriver
    _operations: RegisterOperations

    async def get(self, key: Data, *, timeout: Duration | None = None) -> Register | None:
        """Returns the register, or None if it does not exist."""
        return await self._client._run(self._operations.get(key, timeout))

    async def set(
        self,
        key: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        **options: Unpack[RegisterOptions],
    ) -> Outcome:
        """Replaces the value and the TTL. With `keep_ttl`, `ttl` applies only to a new register."""
        return await self._client._run(
            self._operations.set(key, value, ttl, options, expires_at=expires_at, keep_ttl=keep_ttl)
        )

    async def delete(self, key: Data, **options: Unpack[RegisterOptions]) -> Outcome:
        """Deletes a register. Deleting one that does not exist succeeds."""
        return await self._client._run(self._operations.delete(key, options))

    async def increment(
        self,
        key: Data,
        delta: int = 1,
        *,
        ttl: Duration | None = None,
        **options: Unpack[RegisterOptions],
    ) -> Outcome:
        """Adds to a 64-bit counter. A new one starts at 0, and expires after `ttl`."""
        return await self._client._run(self._operations.increment(key, delta, ttl, options))

    async def expire(
        self, key: Data, ttl: Duration | None, **options: Unpack[RegisterOptions]
    ) -> Outcome:
        """Gives a register a new TTL. None makes it permanent."""
        return await self._client._run(self._operations.expire(key, ttl, options))

    async def watch(
        self,
        key: Data,
        version: int,
        *,
        wait: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Register | None:
        """Returns the register once its version differs. See `Registers.watch`."""
        return await self._client._run(self._operations.watch(key, version, wait, timeout))

    async def update(
        self, key: Data, fn: Change, *, ttl: Duration | None = None, timeout: Duration | None = None
    ) -> Register | None:
        """Replaces the value with `fn(value)`, a plain function. See `Registers.update`."""
        return await self._client._run(self._operations.update(key, fn, ttl, timeout))

    @asynccontextmanager
    async def lock(
        self,
        key: Data,
        *,
        ttl: Duration = 15,
        wait: Duration | None = None,
        timeout: Duration | None = None,
    ) -> AsyncIterator[AsyncLock]:
        """Holds a lock during an `async with` block. See `Registers.lock`.

        A task renews the lock, so the block must not stall the event loop.
        """
        holder = Holder(self._operations, key, ttl, timeout)

        async def keep_renewing() -> None:
            while holder.time_left():
                await asyncio.sleep(holder.time_to_renewal())
                await self._client._run(holder.renew())

        await self._client._run(holder.acquire(wait))
        renewal = self._client._owner.start(keep_renewing())
        try:
            yield AsyncLock(self._client, holder)
        finally:
            renewal.cancel()
            lost = await self._client._run(holder.release())
        if lost:
            raise lost


class AsyncRegisters(AsyncRegisterCalls):
    """The calls of `Registers` for asyncio. A cancelled write may still be applied."""

    def __init__(self, client: AsyncDriver) -> None:
        self._client, self._operations = client, RegisterOperations(client)

    def group(self, name: Data) -> AsyncRegisterGroup:
        """The register group with this name, which must not be empty or contain a brace."""
        return AsyncRegisterGroup(self._client, name)

    def scan(
        self,
        prefix: Data = b"",
        *,
        limit: int | None = None,
        **options: Unpack[RegisterScanOptions],
    ) -> AsyncIterator[RegisterEntry]:
        """Yields the registers with this prefix. A scan is not linearizable."""
        return self._client._pages(self._operations.scan(prefix, limit, options).advance)

    def groups(
        self,
        prefix: Data = b"",
        *,
        limit: int | None = None,
        **options: Unpack[RegisterScanOptions],
    ) -> AsyncIterator[bytes]:
        """Yields the names of the register groups with this prefix, in the order of their keys."""
        cursor = self._operations.scan(prefix, limit, options, groups=True)
        return (name async for it in self._client._pages(cursor.advance) if (name := it.group))

    async def page(
        self, prefix: Data = b"", *, limit: int, **options: Unpack[RegisterScanOptions]
    ) -> ScanPage[RegisterEntry]:
        """Returns the first `limit` registers in key order, and a token for the next page."""
        cursor = self._operations.scan(prefix, limit, options)
        entries = [it async for it in self._client._pages(cursor.advance)]
        return ScanPage(entries, cursor.page_token)


class AsyncRegisterQuery(AsyncGenerator[RegisterItem, None]):
    """An asynchronous generator of the items of `AsyncRegisterGroup.query`."""

    def __init__(self, client: AsyncDriver, cursor: Cursor) -> None:
        self._cursor = cursor
        self._items = client._pages(lambda *_: cursor.advance())

    @property
    def range_version(self) -> bytes | None:
        """For `RequireUnchanged`. See `RegisterQuery.range_version`."""
        return self._cursor.range_version

    async def __anext__(self) -> RegisterItem:
        return await anext(self._items)

    async def asend(self, value: None) -> RegisterItem:
        return await self._items.asend(value)

    async def athrow(self, *exception: Any) -> RegisterItem:
        return await self._items.athrow(*exception)

    async def aclose(self) -> None:
        await self._items.aclose()


class AsyncRegisterGroup(AsyncRegisterCalls):
    """The calls of `RegisterGroup` for asyncio. A cancelled transaction may still be applied."""

    _operations: RegisterGroupOperations

    def __init__(self, client: AsyncDriver, name: Data) -> None:
        self._client = client
        self._operations = RegisterGroupOperations(client, name)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    @property
    def name(self) -> bytes:
        """The group's name."""
        return self._operations.group

    async def transact(self, *steps: Step, timeout: Duration | None = None) -> TransactionOutcome:
        """Runs all steps at one instant, or none of them. See `RegisterGroup.transact`."""
        return await self._client._run(self._operations.transact(steps, timeout))

    async def update_items(
        self,
        sorts: Iterable[Data],
        fn: ChangeItems,
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> list[Register | None]:
        """Changes several items with a plain function. See `RegisterGroup.update_items`."""
        return await self._client._run(self._operations.update_items(sorts, fn, ttl, timeout))

    async def delete_range(self, **options: Unpack[RegisterRangeOptions]) -> int:
        """Deletes a range, or the whole group, atomically. See `RegisterGroup.delete_range`."""
        return await self._client._run(self._operations.delete_range(options))

    def query(
        self, *, limit: int | None = None, **options: Unpack[RegisterQueryOptions]
    ) -> AsyncRegisterQuery:
        """Yields at most `limit` items in order. See `RegisterGroup.query`."""
        return AsyncRegisterQuery(self._client, self._operations.query(limit, options))

    async def page(self, *, limit: int, **options: Unpack[RegisterQueryOptions]) -> RegisterPage:
        """Returns the first `limit` items of `query`, and a token for the next page."""
        return await self._client._run(self._operations.page(limit, options))

    async def count(self, **options: Unpack[RegisterCountOptions]) -> int:
        """Counts items without transferring their values. See `RegisterGroup.count`."""
        return await self._client._run(self._operations.count(options))
