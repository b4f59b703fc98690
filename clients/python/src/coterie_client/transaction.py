"""The steps of `RegisterGroup.transact`.

A step on an item works like the call of `Registers` with the same name. It takes at most one of the
conditions `if_absent`, `if_present`, `if_version` and `if_value`, or else the bounds `if_at_least`
and `if_at_most` on a counter.

A step on a range takes `prefix`, `gte`, `gt`, `lte` and `lt`. None of them may be empty. A
transaction has up to 16 such steps, whose ranges hold up to 10,000 items and 4 MiB together.

All conditions apply to the state before the transaction. A step can be used in many transactions.
"""

from __future__ import annotations

from datetime import datetime
from typing import TYPE_CHECKING, Any

from . import _arguments as arguments
from . import _proto as proto
from ._registers import condition_of, delta_of, ttl_ms
from ._types import Bounds, Conditions, Data, Duration

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = [
    "Delete",
    "DeleteRange",
    "Expire",
    "Get",
    "Increment",
    "RequireEmpty",
    "RequireUnchanged",
    "Set",
    "Step",
]


class Step:
    """The base class of the steps."""

    def __init__(self, sort: Data, conditions: Conditions, **action: Any) -> None:
        arguments.refuse_unknown(conditions, Conditions.__optional_keys__)
        item = proto.TransactStep(
            sort=arguments.data("sort key", sort), condition=condition_of(conditions), **action
        )
        self._message = proto.CommitStep(item=item)

    def __repr__(self) -> str:
        item = self._item
        return f"{type(self).__name__}({'...' if item is None else repr(item.sort)})"

    @property
    def _item(self) -> proto.TransactStep | None:
        """What the step does to its item, or None if it covers a range."""
        return self._message.item if self._message.HasField("item") else None


class Get(Step):
    """Reads an item. With a condition, it guards the transaction without changing the item."""

    def __init__(self, sort: Data, **conditions: Unpack[Conditions]) -> None:
        action = proto.TransactStep.Get()
        super().__init__(sort, conditions, get=action)


class Set(Step):
    """Replaces the value and the TTL. With `keep_ttl`, `ttl` applies only to a new item."""

    def __init__(
        self,
        sort: Data,
        value: Data,
        *,
        ttl: Duration | None = None,
        expires_at: datetime | None = None,
        keep_ttl: bool = False,
        **conditions: Unpack[Conditions],
    ) -> None:
        encoded = arguments.data("value", value)
        action = proto.TransactStep.Set(
            value=encoded,
            ttl_ms=ttl_ms(ttl),
            expires_ms=arguments.expires_ms(expires_at, ttl),
            keep_ttl=keep_ttl,
        )
        super().__init__(sort, conditions, set=action)


class Delete(Step):
    """Deletes an item, if it exists. This is not `coterie_client.Delete`, which is for batches."""

    def __init__(self, sort: Data, **conditions: Unpack[Conditions]) -> None:
        action = proto.TransactStep.Delete()
        super().__init__(sort, conditions, delete=action)


class Increment(Step):
    """Adds to a 64-bit counter. A new one starts at 0, and expires after `ttl`."""

    def __init__(
        self,
        sort: Data,
        delta: int = 1,
        *,
        ttl: Duration | None = None,
        **conditions: Unpack[Conditions],
    ) -> None:
        action = proto.TransactStep.Increment(delta=delta_of(delta), ttl_ms=ttl_ms(ttl))
        super().__init__(sort, conditions, increment=action)


class Expire(Step):
    """Gives an item a new TTL, or none. An absent item counts as a failed condition."""

    def __init__(self, sort: Data, ttl: Duration | None, **conditions: Unpack[Conditions]) -> None:
        action = proto.TransactStep.Expire(ttl_ms=ttl_ms(ttl))
        super().__init__(sort, conditions, expire=action)


class RequireEmpty(Step):
    """A condition: the range, or without bounds the group, has no item."""

    def __init__(self, **bounds: Unpack[Bounds]) -> None:
        self._message = proto.CommitStep(require_empty=_range(bounds))


class RequireUnchanged(Step):
    """A condition: what a query has read still has the same items, with the same versions.

    It takes the `range_version` of a query or a page. None is refused, as it would guard nothing.
    """

    def __init__(self, range_version: bytes | None) -> None:
        if not isinstance(range_version, bytes | None):
            raise TypeError(f"range_version must be bytes, not {type(range_version).__name__}")
        if not range_version:
            raise ValueError(
                "the query has no range_version: it must have read exactly one response"
            )
        self._message = proto.CommitStep(require_unchanged=range_version)


class DeleteRange(Step):
    """Deletes the range's items, except those that another step writes.

    For the whole group, pass `all=True`. Its outcome has their number in `deleted_items`.
    """

    def __init__(self, *, all: bool = False, **bounds: Unpack[Bounds]) -> None:
        self._message = proto.CommitStep(delete_range=_range(bounds))
        arguments.check_extent(bounds, whole=all)


def _range(bounds: Bounds) -> proto.SortRange:
    arguments.refuse_unknown(bounds, Bounds.__optional_keys__)
    return proto.SortRange(**arguments.bounds(bounds))
