"""The values that callers pass and receive."""

import copy
import enum
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime, timedelta
from typing import Any, Final, Generic, Literal, TypeAlias, TypedDict, TypeVar

from ._errors import ConflictError
from ._item_names import split_item_key
from ._register_names import split_item_name
from ._sibling import Sibling

Data: TypeAlias = str | bytes | bytearray | memoryview
"""A key or a value. A str is encoded as UTF-8."""

Duration: TypeAlias = float | timedelta
"""A number is in seconds."""


class Consistency(enum.Enum):
    """How many replicas must answer a read or store a write."""

    ONE = "ONE"
    QUORUM = "QUORUM"
    ALL = "ALL"


class Options(TypedDict, total=False):
    """Keyword arguments of every call. They override the client's defaults."""

    consistency: Consistency | Literal["one", "quorum", "all", "ONE", "QUORUM", "ALL"]
    strict: bool
    sloppy: bool
    """Hints count in place of replicas that are down. Reads can then miss acknowledged writes."""
    latest: bool
    """A read of a key in conflict returns its latest value, and hides the others."""
    timeout: Duration


class _Marker(enum.Enum):
    DELETE = enum.auto()


DELETE: Final = _Marker.DELETE
"""Return this from an update function to delete the values that it was given."""

Merged: TypeAlias = Data | _Marker
"""What an update function returns: a value or DELETE."""

Merge: TypeAlias = Callable[[list[bytes]], Merged]


@dataclass(frozen=True)
class Put:
    """A write in a batch. The fields are the arguments of `Client.set`."""

    key: Data
    value: Data
    _: KW_ONLY
    ttl: Duration | None = None
    expires_at: datetime | None = None
    keep_ttl: bool | None = None
    context: bytes | None = None
    request_id: bytes | None = None


@dataclass(frozen=True)
class Delete:
    """A delete in a batch. The other fields are the arguments of `Client.delete`."""

    key: Data
    _: KW_ONLY
    context: bytes | None = None
    request_id: bytes | None = None
    yields: bool = False
    """Whether a concurrent plain write wins, instead of causing a conflict. It needs `context`."""


# The key type of a Mapping is invariant, so each one is listed.
Writes: TypeAlias = (
    Mapping[str, Data]
    | Mapping[bytes, Data]
    | Mapping[str | bytes, Data]
    | Iterable[Put | Delete | tuple[Data, Data]]
)


@dataclass(frozen=True)
class Record:
    """A key's concurrent values, latest first, and the context that replaces them."""

    siblings: tuple[Sibling, ...]
    context: bytes
    in_conflict: bool = False
    """`get` would have raised ConflictError."""
    concurrent_delete: bool = False
    """A delete is concurrent with the values."""

    @property
    def values(self) -> list[bytes]:
        """The values, latest first. The list is empty if the key is absent."""
        return [sibling.value for sibling in self.siblings]

    @property
    def value(self) -> bytes | None:
        """The latest value, or None if the key is absent."""
        return self.siblings[0].value if self.siblings else None


@dataclass(frozen=True)
class Written:
    """An acknowledged write or delete."""

    context: bytes
    unchecked: bool
    """The write did not use a majority of replicas, so timestamps decide its order."""


@dataclass(frozen=True)
class Entry:
    """A key or an item that a scan found."""

    key: bytes
    """For an item, this is an encoding of `group` and `sort`."""
    value: bytes
    """If `conflict` is set, reading this raises it."""
    conflicted: bool
    """The key has other siblings. They are no conflict if they are equal, or all plain writes."""
    expires_at: datetime | None
    conflict: ConflictError | None = field(default=None, repr=False)

    @property
    def group(self) -> bytes | None:
        """The name of its group, or None if it is not an item of one."""
        return item[0] if (item := split_item_key(self.key)) else None

    @property
    def sort(self) -> bytes | None:
        """Its sort key, or None if it is not an item of a group."""
        return item[1] if (item := split_item_key(self.key)) else None


class ScanOrder(TypedDict, total=False):
    """The keys of a scan, and their order. Any of these, or a limit, sorts a scan."""

    gte: Data | None
    gt: Data | None
    lte: Data | None
    lt: Data | None
    reverse: bool
    page_token: bytes | None
    sorted: bool
    """False lists partition by partition, which is several times faster for very many keys."""


class ScanOptions(Options, ScanOrder, total=False):
    """Keyword arguments of a scan. See `Client.scan`."""


class RegisterScanOptions(ScanOrder, total=False):
    """Keyword arguments of a scan of registers. See `Registers.scan`."""

    keys_only: bool
    snapshot: bool
    timeout: Duration


EntryT = TypeVar("EntryT")


@dataclass(frozen=True)
class ScanPage(Generic[EntryT]):
    """Some entries of a scan in key order."""

    entries: list[EntryT]
    page_token: bytes | None
    """Continues after these entries. It is None only if no entry follows."""


class RangeOptions(Options, total=False):
    """The sort keys to delete: bounds that are neither None nor empty, or `all=True`."""

    all: bool
    prefix: Data
    gte: Data
    gt: Data
    lte: Data
    lt: Data


class CountOptions(Options, total=False):
    """The sort keys to count or to read."""

    prefix: Data | None
    gte: Data | None
    gt: Data | None
    lte: Data | None
    lt: Data | None


class QueryOptions(CountOptions, total=False):
    """Keyword arguments of a query. See `Group.query`."""

    reverse: bool
    keys_only: bool
    records: bool
    page_token: bytes | None


@dataclass(frozen=True)
class Item:
    """An item that a query found."""

    sort: bytes
    value: bytes
    """If `conflict` is set, reading this raises it."""
    conflicted: bool
    """The item has other siblings, as for `Entry`."""
    expires_at: datetime | None
    record: Record | None = None
    """All its values and their context, if the query had `records=True`."""
    conflict: ConflictError | None = field(default=None, repr=False)
    """It is never set with `records` or `latest`."""


class _InConflict:
    """Takes `value` away from a result, so that no code can mistake a conflict for a value."""

    conflict: Any

    @property
    def value(self) -> bytes:
        raise copy.copy(self.conflict)

    @value.setter
    def value(self, _: bytes) -> None:
        """The dataclass's constructor assigns every field."""

    # The methods that the dataclass generates would read `value`.
    def __eq__(self, other: object) -> bool:
        return self is other

    def __hash__(self) -> int:
        return id(self)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self.conflict.key!r})"


class EntryInConflict(_InConflict, Entry):
    """An Entry whose `conflict` is set."""


class ItemInConflict(_InConflict, Item):
    """An Item whose `conflict` is set."""


@dataclass(frozen=True)
class Page:
    """Some items of a query."""

    items: list[Item]
    page_token: bytes | None
    """Continues after these items. It is None only if no item follows."""


class _Keep(enum.Enum):
    KEEP = enum.auto()


KEEP: Final = _Keep.KEEP
"""Return this from a register's update function to write nothing."""

Change: TypeAlias = Callable[[bytes | None], Data | _Marker | _Keep]

ChangeItems: TypeAlias = Callable[[list[bytes | None]], Sequence[Data | _Marker | _Keep]]


class Conditions(TypedDict, total=False):
    """Keyword arguments of a step of a transaction. It takes at most one, or both bounds."""

    if_absent: bool
    if_present: bool
    if_version: int
    if_value: Data
    if_at_least: int
    """A bound on a counter, before the write. An absent register counts as 0."""
    if_at_most: int


class RegisterOptions(Conditions, total=False):
    """Keyword arguments of a write to a register. It takes at most one condition."""

    timeout: Duration


@dataclass(frozen=True)
class Register:
    """A register that exists, at one moment."""

    value: bytes
    version: int
    """Every write raises it, even after a delete. It is never 0, which stands for no register."""
    ttl: timedelta | None


@dataclass(frozen=True)
class Outcome:
    """The answer to a write to a register. It is true if the write succeeded."""

    succeeded: bool
    """False if the condition did not hold, or if there was no register to expire."""
    register: Register | None
    """The state after the write, or else the current one. A successful expire omits the value."""
    deleted: bool
    """A delete removed a register. It is always false for a user without the read role."""

    def __bool__(self) -> bool:
        return self.succeeded

    @property
    def integer(self) -> int:
        """The register's value as a number, or 0 if it is absent. After an increment, the sum."""
        return int(self.register.value) if self.register else 0


@dataclass(frozen=True)
class RegisterEntry:
    """A register that a scan found. Its value is empty unless its type is "string"."""

    key: bytes
    value: bytes
    version: int
    expires_at: datetime | None
    type: str = "string"

    @property
    def group(self) -> bytes | None:
        """The name of its register group, or None if it is not an item of one."""
        return item[0] if (item := split_item_name(self.key)) else None

    @property
    def sort(self) -> bytes | None:
        """Its sort key, or None if it is not an item of a register group."""
        return item[1] if (item := split_item_name(self.key)) else None


@dataclass(frozen=True)
class StepOutcome:
    """What a transaction reports for one of its steps."""

    register: Register | None
    """The state after the transaction, or else the current one. An applied expire omits the value.

    After a failed transaction, it is always None for a user without the read role.
    """
    condition_failed: bool
    """This step's condition did not hold, or it had no item to expire."""
    deleted: bool
    """A delete removed an item. It is always false for a user without the read role."""
    deleted_items: int = 0
    """How many items a DeleteRange removed. It is always 0 for a user without the read role."""

    @property
    def integer(self) -> int:
        """The item's value as a number, or 0 if it is absent. After an increment, the sum."""
        return int(self.register.value) if self.register else 0


@dataclass(frozen=True)
class TransactionOutcome:
    """The answer to a transaction. It is true if the transaction succeeded."""

    succeeded: bool
    """False if a condition did not hold. Nothing was changed then."""
    steps: tuple[StepOutcome, ...]

    def __bool__(self) -> bool:
        return self.succeeded


class Bounds(TypedDict, total=False):
    """The sort keys of a step. A bound that is None or empty is refused."""

    prefix: Data
    gte: Data
    gt: Data
    lte: Data
    lt: Data


class RegisterRangeOptions(Bounds, total=False):
    """Keyword arguments of `RegisterGroup.delete_range`."""

    all: bool
    timeout: Duration


class RegisterCountOptions(TypedDict, total=False):
    """The sort keys to count or to read."""

    prefix: Data | None
    gte: Data | None
    gt: Data | None
    lte: Data | None
    lt: Data | None
    snapshot: bool
    timeout: Duration


class RegisterQueryOptions(RegisterCountOptions, total=False):
    """Keyword arguments of a query. See `RegisterGroup.query`."""

    reverse: bool
    keys_only: bool
    page_token: bytes | None


@dataclass(frozen=True)
class RegisterItem:
    """An item of a register group. Its value is empty unless its type is "string"."""

    sort: bytes
    value: bytes
    version: int
    ttl: timedelta | None
    type: str = "string"


@dataclass(frozen=True)
class RegisterPage:
    """Some items of a register group."""

    items: list[RegisterItem]
    page_token: bytes | None
    """Continues after these items. It is None only if no item follows."""
    linearizable: bool
    """The page shows one instant. See `RegisterGroup.query`."""
    range_version: bytes | None = field(default=None, compare=False)
    """For `RequireUnchanged`. It is None if the page took several responses."""
