"""The steps of `RegisterGroup.transact`.

Each works like the call of `Registers` with the same name, and takes at most one of the conditions
`if_absent`, `if_present`, `if_version` and `if_value`. A step can be used in many transactions.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from . import _arguments as arguments
from . import _proto as proto
from ._registers import condition_of, delta_of, ttl_ms
from ._types import Conditions, Data, Duration

if TYPE_CHECKING:
    from typing_extensions import Unpack

__all__ = ["Delete", "Expire", "Get", "Increment", "Set", "Step"]


class Step:
    """The base class of the steps."""

    def __init__(self, sort: Data, conditions: Conditions, **action: Any) -> None:
        if unknown := sorted(conditions.keys() - Conditions.__optional_keys__):
            raise TypeError(f"unexpected keyword argument {unknown[0]!r}")
        self._message = proto.TransactStep(
            sort=arguments.data("sort key", sort), condition=condition_of(conditions), **action
        )

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._message.sort!r})"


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
        keep_ttl: bool = False,
        **conditions: Unpack[Conditions],
    ) -> None:
        encoded = arguments.data("value", value)
        action = proto.TransactStep.Set(value=encoded, ttl_ms=ttl_ms(ttl), keep_ttl=keep_ttl)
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
