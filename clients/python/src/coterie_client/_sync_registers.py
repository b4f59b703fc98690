"""Registers for the blocking client."""

from __future__ import annotations

import threading
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import TYPE_CHECKING, Any

from ._lock import Holder
from ._register_groups import Cursor, RegisterGroupOperations
from ._registers import RegisterOperations
from ._sync_driver import Driver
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


class Lock:
    """A lock inside its `with` block."""

    def __init__(self, client: Driver, holder: Holder) -> None:
        self._client, self._holder = client, holder

    @property
    def token(self) -> int:
        """The fencing token, which is higher than that of every earlier holder."""
        return self._holder.token

    @property
    def held(self) -> bool:
        """False once the lock was not renewed in time, or a renewal has found it gone."""
        return self._holder.time_left() > 0

    def wait_until_lost(self, wait: Duration | None = None) -> bool:
        """Returns True as soon as the lock is not held, or False after `wait`."""
        return self._client._run(self._holder.wait_until_lost(wait))


class RegisterCalls:
    """The calls on one register, which is named by its key, or by its sort key in a group."""

    _client: Driver
    _operations: RegisterOperations

    def get(self, key: Data, *, timeout: Duration | None = None) -> Register | None:
        """Returns the register, or None if it does not exist."""
        return self._client._run(self._operations.get(key, timeout))

    def set(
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
        return self._client._run(
            self._operations.set(key, value, ttl, options, expires_at=expires_at, keep_ttl=keep_ttl)
        )

    def delete(self, key: Data, **options: Unpack[RegisterOptions]) -> Outcome:
        """Deletes a register. Deleting one that does not exist succeeds."""
        return self._client._run(self._operations.delete(key, options))

    def increment(
        self,
        key: Data,
        delta: int = 1,
        *,
        ttl: Duration | None = None,
        **options: Unpack[RegisterOptions],
    ) -> Outcome:
        """Adds to a 64-bit counter. A new one starts at 0, and expires after `ttl`."""
        return self._client._run(self._operations.increment(key, delta, ttl, options))

    def expire(
        self, key: Data, ttl: Duration | None, **options: Unpack[RegisterOptions]
    ) -> Outcome:
        """Gives a register a new TTL. None makes it permanent."""
        return self._client._run(self._operations.expire(key, ttl, options))

    def watch(
        self,
        key: Data,
        version: int,
        *,
        wait: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Register | None:
        """Returns the register once its version differs, or else unchanged after `wait`.

        Version 0 waits for it to be created. States in between may be skipped.
        """
        return self._client._run(self._operations.watch(key, version, wait, timeout))

    def update(
        self, key: Data, fn: Change, *, ttl: Duration | None = None, timeout: Duration | None = None
    ) -> Register | None:
        """Replaces the value with `fn(value)` atomically, and returns the new state.

        `fn` gets None if the register does not exist, and returns a value, DELETE or KEEP. If
        another write comes first, it is called again. At most one of its results takes effect.
        The register keeps its expiry, and a new one expires after `ttl`.
        """
        return self._client._run(self._operations.update(key, fn, ttl, timeout))

    @contextmanager
    def lock(
        self,
        key: Data,
        *,
        ttl: Duration = 15,
        wait: Duration | None = None,
        timeout: Duration | None = None,
    ) -> Iterator[Lock]:
        """Holds a lock during a `with` block. A thread renews it before `ttl` ends.

        Raises LockTimeoutError if the lock is still taken after `wait`, and LockLostError at the
        end of the block if it was lost. Losing it does not interrupt the block.
        """
        holder, released = Holder(self._operations, key, ttl, timeout), threading.Event()
        owner = self._client._owner

        def keep_renewing() -> None:
            while owner.pause(holder.time_to_renewal(), released) and holder.time_left():
                self._client._run(holder.renew())

        self._client._run(holder.acquire(wait))
        try:
            owner.start("lock", keep_renewing)
            yield Lock(self._client, holder)
        finally:
            owner.wake(released)
            lost = self._client._run(holder.release())
        if lost:
            raise lost


class Registers(RegisterCalls):
    """A second key space, in which every operation on a key is linearizable.

    A write takes one of the conditions `if_absent`, `if_present`, `if_version` and `if_value`, or
    else the bounds `if_at_least` and `if_at_most` on a counter, where an absent register counts as
    0. If the condition does not hold, the Outcome is false and has the current state. A write is
    resent only if that cannot apply it twice. Otherwise it raises OutcomeUnknownError.
    """

    def __init__(self, client: Driver) -> None:
        self._client, self._operations = client, RegisterOperations(client)

    def group(self, name: Data) -> RegisterGroup:
        """The register group with this name, which must not be empty or contain a brace."""
        return RegisterGroup(self._client, name)

    def scan(
        self,
        prefix: Data = b"",
        *,
        limit: int | None = None,
        **options: Unpack[RegisterScanOptions],
    ) -> Iterator[RegisterEntry]:
        """Yields the registers with this prefix. A scan is not linearizable.

        Those without a hash tag come first, in key order. The others are unsorted, as all are
        without a prefix. It shows each group and hash tag at one instant, or raises RefusedError.
        With `snapshot=False`, it goes on instead. A limit or an option of `ScanOrder` sorts all
        registers. That can show half of a transaction, so groups and hash tags then raise
        InvalidRequestError unless `snapshot=False`.
        """
        return self._client._pages(self._operations.scan(prefix, limit, options).advance)

    def groups(
        self,
        prefix: Data = b"",
        *,
        limit: int | None = None,
        **options: Unpack[RegisterScanOptions],
    ) -> Iterator[bytes]:
        """Yields the names of the register groups with this prefix, in the order of their keys."""
        cursor = self._operations.scan(prefix, limit, options, groups=True)
        return (name for it in self._client._pages(cursor.advance) if (name := it.group))

    def page(
        self, prefix: Data = b"", *, limit: int, **options: Unpack[RegisterScanOptions]
    ) -> ScanPage[RegisterEntry]:
        """Returns the first `limit` registers in key order, and a token for the next page."""
        cursor = self._operations.scan(prefix, limit, options)
        entries = list(self._client._pages(cursor.advance))
        return ScanPage(entries, cursor.page_token)


class RegisterQuery(Generator[RegisterItem, None, None]):
    """A generator of the items of `RegisterGroup.query`."""

    def __init__(self, client: Driver, cursor: Cursor) -> None:
        self._cursor = cursor
        self._items = client._pages(lambda *_: cursor.advance())

    @property
    def range_version(self) -> bytes | None:
        """For `RequireUnchanged`. Read it after the loop, as it covers only one response.

        It is None unless the query has read exactly one response.
        """
        return self._cursor.range_version

    def __next__(self) -> RegisterItem:
        return next(self._items)

    def send(self, value: None) -> RegisterItem:
        return self._items.send(value)

    def throw(self, *exception: Any) -> RegisterItem:
        return self._items.throw(*exception)


class RegisterGroup(RegisterCalls):
    """Registers that can be changed together, and read in the order of their sort keys.

    In the calls that `Registers` has too, `key` is the sort key. For one item, they are faster than
    a transaction. An ordinary group of the same name is unrelated.
    """

    _operations: RegisterGroupOperations

    def __init__(self, client: Driver, name: Data) -> None:
        self._client = client
        self._operations = RegisterGroupOperations(client, name)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.name!r})"

    @property
    def name(self) -> bytes:
        """The group's name."""
        return self._operations.group

    def transact(self, *steps: Step, timeout: Duration | None = None) -> TransactionOutcome:
        """Runs 1 to 256 steps at one instant, or none of them. No two may name the same item.

        The steps are in `coterie_client.transaction`. If a condition does not hold, the outcome is
        false and has the current states. If a step cannot run, as with an increment of a text, it
        raises RefusedError with that `step`. The items can hold 4 MiB together.

        After an unknown outcome, it is resent only if it just reads, or if a step that writes has
        an `if_version` other than 0. Otherwise it raises OutcomeUnknownError. The next successful
        call on the group then shows whether it was applied.
        """
        return self._client._run(self._operations.transact(steps, timeout))

    def update_items(
        self,
        sorts: Iterable[Data],
        fn: ChangeItems,
        *,
        ttl: Duration | None = None,
        timeout: Duration | None = None,
    ) -> list[Register | None]:
        """Replaces the values of 1 to 256 items with `fn(values)` atomically, like `update`.

        `fn` gets a list in the order of `sorts`, with None for an absent item. It returns a list
        with a value, DELETE or KEEP for each. If another write changes any of the items first, it
        is called again. At most one of its results takes effect. The items keep their expiry, and
        new ones expire after `ttl`. Returns the new states.
        """
        return self._client._run(self._operations.update_items(sorts, fn, ttl, timeout))

    def delete_range(self, **options: Unpack[RegisterRangeOptions]) -> int:
        """Deletes the items in a range atomically, and returns their number.

        It takes the bounds of `query`, but refuses None and empty ones. For the whole group, pass
        `all=True`. Beyond 10,000 items or 4 MiB, it raises RefusedError and deletes nothing. It
        is not resent after an unknown outcome.
        """
        return self._client._run(self._operations.delete_range(options))

    def query(
        self, *, limit: int | None = None, **options: Unpack[RegisterQueryOptions]
    ) -> RegisterQuery:
        """Yields at most `limit` items in order. It reads a response only when the loop needs it.

        It takes the bounds, `reverse`, `keys_only` and `page_token` of `Group.query`. All items are
        those of one instant. If that snapshot is lost, for example because the loop pauses for a
        minute, and items may have changed, it raises RefusedError with the reason GROUP_CHANGED.
        With `snapshot=False`, it issues one GroupChangedWarning and continues.
        """
        return RegisterQuery(self._client, self._operations.query(limit, options))

    def page(self, *, limit: int, **options: Unpack[RegisterQueryOptions]) -> RegisterPage:
        """Returns the first `limit` items of `query`, and a token for the next page.

        Only the last page has fewer items, and it can be empty. The token works on any client, for
        the same group, range and direction.
        """
        return self._client._run(self._operations.page(limit, options))

    def count(self, **options: Unpack[RegisterCountOptions]) -> int:
        """Counts the items within the bounds of `query`, without transferring their values.

        The count is that of one instant. After a lost snapshot, it raises or warns as `query` does.
        """
        return self._client._run(self._operations.count(options))
