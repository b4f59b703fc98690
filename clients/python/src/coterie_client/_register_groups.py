"""Transactions and queries, without I/O. RegisterGroup and AsyncRegisterGroup share them."""

import inspect
import warnings
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter, itemgetter
from typing import Any

from . import _arguments as arguments
from . import _methods as methods
from . import _proto as proto
from ._errors import GroupChangedWarning, RefusedError
from ._groups import BOUNDS
from ._operations import Operations
from ._register_names import check_group, item_name
from ._registers import RegisterOperations, next_pause, register_of, time_left, ttl_ms
from ._retry import Method, Resend, conflict_pauses
from ._scans import REQUEST_LIMIT_MAX
from ._steps import Steps
from ._types import (
    DELETE,
    KEEP,
    ChangeItems,
    Data,
    Duration,
    Register,
    RegisterCountOptions,
    RegisterItem,
    RegisterPage,
    RegisterQueryOptions,
    RegisterRangeOptions,
    StepOutcome,
    TransactionOutcome,
)
from .transaction import Delete, DeleteRange, Get, Set, Step

STEPS_MAX = 256
RANGE_STEPS_MAX = 16

_SERVICE = "RegisterGroups"
_TRANSACT: Method[proto.TransactRequest, proto.TransactResponse] = Method(
    "Transact", proto.TransactResponse, itemgetter(0), attrgetter("responses"), service=_SERVICE
)
_QUERY: Method[proto.RegisterQueryRequest, proto.RegisterQueryResponse] = Method(
    "Query", proto.RegisterQueryResponse, itemgetter(0), attrgetter("responses"), service=_SERVICE
)
_COUNT: Method[proto.RegisterCountRequest, proto.CountResponse] = Method(
    "Count", proto.CountResponse, itemgetter(0), attrgetter("responses"), service=_SERVICE
)


class RegisterGroupOperations(RegisterOperations):
    def __init__(self, client: Operations[Any, Any, Any], name: Data) -> None:
        super().__init__(client)
        self.group = check_group(arguments.data("group", name))

    def encode_key(self, given: Data) -> bytes:
        return item_name(self.group, arguments.data("sort key", given))

    def transact(
        self, steps: Sequence[Step], timeout: Duration | None
    ) -> Steps[TransactionOutcome]:
        self._check_steps(steps)
        messages, resend = [step._message for step in steps], _resend(steps)
        call = self.call(self.timeout(timeout))
        if all(it.HasField("item") for it in messages):
            request = proto.TransactRequest(group=self.group, steps=[it.item for it in messages])
            response = yield from call.one(replace(_TRANSACT, resend=resend), request)
        else:
            commit = proto.CommitRequest(group=self.group, steps=messages)
            response = yield from call.one(replace(methods.COMMIT, resend=resend), commit)
        if call.doubt and not response.succeeded:
            raise call.doubt  # The earlier attempt may be what has changed the version.
        outcomes = []
        for step, it in zip(steps, response.results, strict=True):
            if response.succeeded and (item := step._item) is not None and item.HasField("set"):
                it.state.value = item.set.value
            register = register_of(it.state)
            outcomes.append(
                StepOutcome(register, it.condition_failed, it.deleted, it.deleted_items)
            )
        return TransactionOutcome(response.succeeded, tuple(outcomes))

    def delete_range(self, options: RegisterRangeOptions) -> Steps[int]:
        bounds: dict[str, Any] = dict(options)
        timeout = bounds.pop("timeout", None)
        outcome = yield from self.transact([DeleteRange(**bounds)], timeout)
        return outcome.steps[0].deleted_items

    def update_items(
        self, sorts: Iterable[Data], fn: ChangeItems, ttl: Duration | None, timeout: Duration | None
    ) -> Steps[list[Register | None]]:
        if isinstance(sorts, Data):
            raise TypeError("expected a collection of sort keys, not a single sort key")
        ttl_ms(ttl)
        names = [arguments.data("sort key", it) for it in sorts]
        seconds = self.timeout(timeout)
        pauses = conflict_pauses(seconds)
        while True:
            read = yield from self.transact([Get(it) for it in names], seconds)
            current = [it.register for it in read.steps]
            changes = fn([it.value if it else None for it in current])
            steps = _guarded_changes(names, current, changes, ttl)
            if all(isinstance(it, Get) for it in steps):
                return current
            if outcome := (yield from self.transact(steps, seconds)):
                return [it.register for it in outcome.steps]
            yield next_pause(pauses, "the items")

    def query(self, limit: int | None, options: RegisterQueryOptions) -> "Cursor":
        arguments.refuse_unknown(options, RegisterQueryOptions.__optional_keys__)
        if not isinstance(token := options.get("page_token"), bytes | None):
            raise TypeError(f"page_token must be bytes, not {type(token).__name__}")
        request = proto.RegisterQueryRequest(
            group=self.group,
            range=_bounds(options),
            reverse=bool(options.get("reverse")),
            page_token=token,
            keys_only=bool(options.get("keys_only")),
            large_page=True,
            allow_torn=options.get("snapshot") is False,
        )
        left = None if limit is None else arguments.count("limit", limit)
        instant = InstantCheck(self.group, options)
        return Cursor(self, request, left, self.timeout(options.get("timeout")), instant)

    def page(self, limit: int, options: RegisterQueryOptions) -> Steps[RegisterPage]:
        cursor = self.query(arguments.count("limit", limit), options)
        items, more = yield from cursor.advance()
        while more:
            found, more = yield from cursor.advance()
            items += found
        token = cursor.request.page_token or None
        return RegisterPage(items, token, cursor.instant.holds, cursor.range_version)

    def count(self, options: RegisterCountOptions) -> Steps[int]:
        arguments.refuse_unknown(options, RegisterCountOptions.__optional_keys__)
        request = proto.RegisterCountRequest(
            group=self.group, range=_bounds(options), allow_torn=options.get("snapshot") is False
        )
        timeout = self.timeout(options.get("timeout"))
        instant = InstantCheck(self.group, options)
        total = 0
        while True:
            response = yield from self.call(timeout).one(_COUNT, request)
            if request.page_token or response.page_token:
                instant.check(response)
            total += response.count
            if not response.page_token:
                return total
            request.page_token = response.page_token

    def _check_steps(self, steps: Sequence[Step]) -> None:
        if not 0 < len(steps) <= STEPS_MAX:
            raise ValueError(f"a transaction has 1 to {STEPS_MAX} steps, not {len(steps)}")
        for step in steps:
            if not isinstance(step, Step):
                given = type(step).__name__
                raise TypeError(f"expected a step from coterie_client.transaction, not {given}")
        items = [item for step in steps if (item := step._item) is not None]
        if len({self.encode_key(it.sort) for it in items}) < len(items):
            raise ValueError("a sort key may appear only once in a transaction")
        if (ranges := len(steps) - len(items)) > RANGE_STEPS_MAX:
            raise ValueError(f"at most {RANGE_STEPS_MAX} steps can cover ranges, not {ranges}")


class InstantCheck:
    """Tells the caller, once, if the responses of a read may show different instants."""

    def __init__(self, group: bytes, options: RegisterCountOptions) -> None:
        self.holds = True
        self._group = group
        self._is_required = options.get("snapshot") is not False

    def check(self, response: proto.RegisterQueryResponse | proto.CountResponse) -> None:
        if response.is_same_instant or not self.holds:
            return
        self.holds = False
        message = (
            f"the register group {self._group!r} may have changed between two responses, "
            "so the result may show a part of a transaction"
        )
        if self._is_required:
            error = RefusedError(f"GROUP_CHANGED: {message}; to accept that, pass snapshot=False")
            error.reason = "GROUP_CHANGED"
            raise error
        warnings.warn(message, GroupChangedWarning, stacklevel=_caller_level())


class Cursor:
    """The position of a query, and how many items it may still return."""

    def __init__(
        self,
        operations: RegisterOperations,
        request: proto.RegisterQueryRequest,
        limit: int | None,
        timeout: float,
        instant: InstantCheck,
    ) -> None:
        self.request = request
        self.instant = instant
        self.range_version: bytes | None = None
        self._is_first = True
        self._operations = operations
        self._left = limit
        self._timeout = timeout

    def advance(self) -> Steps[methods.Page[RegisterItem]]:
        """Reads one response, which may have no items. The token is empty at the limit, too."""
        self.request.limit = min(self._left or 0, REQUEST_LIMIT_MAX)
        response = yield from self._operations.call(self._timeout).one(_QUERY, self.request)
        if self._is_first:
            self._is_first, self.range_version = False, response.range_version or None
        else:
            self.range_version = None
            self.instant.check(response)
        self.request.page_token = response.page_token
        if self._left is not None:
            self._left -= len(response.items)
        items = [_item(it) for it in response.items]
        return items, b"" if self._left == 0 else response.page_token


def _caller_level() -> int:
    """The stack level of the application's code. Python shows a warning once for each place."""
    frame, level = inspect.currentframe(), 0
    while frame and frame.f_globals.get("__package__") == __package__:
        frame, level = frame.f_back, level + 1
    return level


def _guarded_changes(
    sorts: list[bytes], current: list[Register | None], changes: object, ttl: Duration | None
) -> list[Step]:
    """A step for each item that was read, because a change may depend on an item that stays."""
    if isinstance(changes, Data) or not isinstance(changes, Sequence):
        raise TypeError(f"an update function must return a list, not {type(changes).__name__}")
    if len(changes) != len(sorts):
        raise ValueError(f"an update function must return {len(sorts)} changes, not {len(changes)}")
    steps: list[Step] = []
    for sort, register, change in zip(sorts, current, changes, strict=True):
        version = register.version if register else 0
        if change is KEEP or (change is DELETE and register is None):
            steps.append(Get(sort, if_version=version))
        elif change is DELETE:
            steps.append(Delete(sort, if_version=version))
        else:
            value = arguments.data("the result of an update function", change)
            steps.append(Set(sort, value, ttl=ttl, keep_ttl=True, if_version=version))
    return steps


def _bounds(options: Mapping[str, Any]) -> dict[str, bytes]:
    given = (name for name in BOUNDS if options.get(name) is not None)
    return {name: arguments.data(name, options[name]) for name in given}


def _resend(steps: Sequence[Step]) -> Resend | None:
    writes = [it for step in steps if (it := step._item) is not None and not it.HasField("get")]
    if not writes and not any(step._message.HasField("delete_range") for step in steps):
        return None
    # Only a step that changes its item uses up the version that it requires.
    is_guarded = any(step.condition.version for step in writes)
    return Resend.GUARDED if is_guarded else Resend.IF_NOT_APPLIED


def _item(it: proto.RegisterItem) -> RegisterItem:
    kind = methods.register_type(it.type)
    return RegisterItem(it.sort, it.value, it.version, time_left(it.ttl_ms), kind)
