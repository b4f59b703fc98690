"""Turns what a read found into a value, an entry or an item, or else into its conflict.

The node decides what is a conflict. It omits large siblings from its report, and a second read of
all siblings then decides, because the conflict may have ended meanwhile.
"""

from collections.abc import Callable, Iterable

from . import _arguments as arguments
from . import _methods as methods
from . import _proto as proto
from ._errors import ConflictError, CoterieError
from ._item_names import split_item_key
from ._retry import Call
from ._steps import Steps
from ._types import DELETE, Entry, EntryInConflict, Item, ItemInConflict, Merge

Begin = Callable[[], tuple[arguments.Settings, Call]]
Listed = proto.ScanEntry | proto.Item


def is_reported(result: object) -> bool:
    return isinstance(result, CoterieError) and result.reason == ConflictError.reason


def value(read: proto.GetResponse) -> bytes | None:
    return _latest(read) if read.found else None


def decide(name: bytes, read: proto.GetResponse) -> proto.GetResponse | ConflictError:
    """Takes the read of all siblings that follows a reported conflict."""
    return _error(name, _conflict(read)) if read.in_conflict else read


def merged(read: proto.GetResponse, merge: Merge) -> bytes | None:
    """The result of `get` with a merge function, from a read of all siblings."""
    result = merge([it.value for it in read.all]) if read.all else DELETE
    return None if result is DELETE else arguments.data("the result of a merge function", result)


def entries(found: Iterable[proto.ScanEntry], begin: Begin) -> Steps[list[Entry]]:
    results = []
    for it in found:
        if it.conflict.omitted:
            group, name = split_item_key(it.key) or (None, it.key)
            if not (yield from _complete(it, group, name, begin)):
                continue
        conflict = _error(it.key, it.conflict) if it.HasField("conflict") else None
        kind = EntryInConflict if conflict else Entry
        expiry = methods.expiry(it.expires_ms)
        results.append(kind(it.key, it.value, _has_siblings(it), expiry, conflict))
    return results


def items(found: Iterable[proto.Item], group: bytes, begin: Begin) -> Steps[list[Item]]:
    results = []
    for it in found:
        if it.conflict.omitted and not (yield from _complete(it, group, it.sort, begin)):
            continue
        conflict = _error(it.sort, it.conflict) if it.HasField("conflict") else None
        kind = ItemInConflict if conflict else Item
        expiry, record = methods.expiry(it.expires_ms), methods.record(it) if it.all else None
        results.append(kind(it.sort, _latest(it), _has_siblings(it), expiry, record, conflict))
    return results


def _complete(it: Listed, group: bytes | None, name: bytes, begin: Begin) -> Steps[bool]:
    """Reads the siblings that the node omitted. Returns False if the key is gone by now."""
    settings, call = begin()
    read = yield from call.one(methods.get(settings, group, siblings=True), name)
    it.siblings, it.expires_ms = read.siblings, read.expires_ms
    if read.in_conflict:
        it.conflict.CopyFrom(_conflict(read))
    else:
        it.ClearField("conflict")
        it.value = _latest(read)
    return read.found


def _latest(it: proto.GetResponse | proto.Item) -> bytes:
    """A read of all siblings sends the latest value only among them."""
    return it.all[0].value if it.all else it.value


def _has_siblings(it: Listed) -> bool:
    return it.siblings > 0 or it.in_conflict or it.HasField("conflict")


def _conflict(read: proto.GetResponse) -> proto.Conflict:
    return proto.Conflict(siblings=read.all, deleted=read.concurrent_delete, context=read.context)


def _error(name: bytes, conflict: proto.Conflict) -> ConflictError:
    count = len(conflict.siblings)
    error = ConflictError(
        f"CONFLICT: concurrent writes left {count} value{'' if count == 1 else 's'}"
        f"{' and a delete' if conflict.deleted else ''} for {name!r}. Merge them with update(), "
        "get them with read(), or pass latest=True to see only the latest value"
    )
    error.key, error.siblings = name, methods.siblings(conflict.siblings)
    error.deleted, error.context = conflict.deleted, conflict.context
    return error
