"""Transactions and queries, without I/O. RegisterGroup and AsyncRegisterGroup share them."""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from operator import attrgetter, itemgetter
from typing import Any

from . import _arguments as arguments
from . import _methods as methods
from . import _proto as proto
from ._groups import BOUNDS, REQUEST_LIMIT_MAX
from ._operations import Operations
from ._register_names import check_group, item_name
from ._registers import RegisterOperations, register_of, time_left
from ._retry import Method, Resend
from ._steps import Steps
from ._types import (
    Data,
    Duration,
    RegisterCountOptions,
    RegisterItem,
    RegisterPage,
    RegisterQueryOptions,
    StepOutcome,
    TransactionOutcome,
)
from .transaction import Step

STEPS_MAX = 256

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
    def __init__(self, client: Operations[Any, Any], name: Data) -> None:
        super().__init__(client)
        self.group = check_group(arguments.data("group", name))

    def encode_key(self, given: Data) -> bytes:
        return item_name(self.group, arguments.data("sort key", given))

    def transact(
        self, steps: Sequence[Step], timeout: Duration | None
    ) -> Steps[TransactionOutcome]:
        request = proto.TransactRequest(group=self.group, steps=self._encode_steps(steps))
        call = self.call(self.timeout(timeout))
        response = yield from call.one(replace(_TRANSACT, resend=_resend(request)), request)
        if call.doubt and not response.succeeded:
            raise call.doubt  # The earlier attempt may be what has changed the version.
        outcomes = []
        for step, result in zip(request.steps, response.results, strict=True):
            if response.succeeded and step.HasField("set"):
                result.state.value = step.set.value
            register = register_of(result.state)
            outcomes.append(StepOutcome(register, result.condition_failed, result.deleted))
        return TransactionOutcome(response.succeeded, tuple(outcomes))

    def query(self, limit: int | None, options: RegisterQueryOptions) -> "Cursor":
        _refuse_unknown(options, RegisterQueryOptions.__optional_keys__)
        if not isinstance(token := options.get("page_token"), bytes | None):
            raise TypeError(f"page_token must be bytes, not {type(token).__name__}")
        request = proto.RegisterQueryRequest(
            group=self.group,
            range=_bounds(options),
            reverse=bool(options.get("reverse")),
            page_token=token,
            keys_only=bool(options.get("keys_only")),
        )
        left = None if limit is None else arguments.count("limit", limit)
        return Cursor(self, request, left, self.timeout(options.get("timeout")))

    def page(self, limit: int, options: RegisterQueryOptions) -> Steps[RegisterPage]:
        cursor = self.query(arguments.count("limit", limit), options)
        items, more = yield from cursor.advance()
        linearizable = not more
        while more:
            found, more = yield from cursor.advance()
            items += found
        return RegisterPage(items, cursor.request.page_token or None, linearizable)

    def count(self, options: RegisterCountOptions) -> Steps[int]:
        _refuse_unknown(options, RegisterCountOptions.__optional_keys__)
        request = proto.RegisterCountRequest(group=self.group, range=_bounds(options))
        timeout = self.timeout(options.get("timeout"))
        total = 0
        while True:
            response = yield from self.call(timeout).one(_COUNT, request)
            total += response.count
            if not response.page_token:
                return total
            request.page_token = response.page_token

    def _encode_steps(self, steps: Sequence[Step]) -> list[proto.TransactStep]:
        if not 0 < len(steps) <= STEPS_MAX:
            raise ValueError(f"a transaction has 1 to {STEPS_MAX} steps, not {len(steps)}")
        for step in steps:
            if not isinstance(step, Step):
                given = type(step).__name__
                raise TypeError(f"expected a step from coterie_client.transaction, not {given}")
        messages = [step._message for step in steps]
        if len({self.encode_key(it.sort) for it in messages}) < len(messages):
            raise ValueError("a sort key may appear only once in a transaction")
        return messages


class Cursor:
    """The position of a query, and how many items it may still return."""

    def __init__(
        self,
        operations: RegisterOperations,
        request: proto.RegisterQueryRequest,
        limit: int | None,
        timeout: float,
    ) -> None:
        self.request = request
        self._operations = operations
        self._left = limit
        self._timeout = timeout

    def advance(self) -> Steps[methods.Page[RegisterItem]]:
        """Reads one response, which may have no items. The token is empty at the limit, too."""
        self.request.limit = min(self._left or 0, REQUEST_LIMIT_MAX)
        response = yield from self._operations.call(self._timeout).one(_QUERY, self.request)
        self.request.page_token = response.page_token
        if self._left is not None:
            self._left -= len(response.items)
        items = [_item(it) for it in response.items]
        return items, b"" if self._left == 0 else response.page_token


def _refuse_unknown(options: Mapping[str, object], known: frozenset[str]) -> None:
    if unknown := sorted(options.keys() - known):
        raise TypeError(f"unexpected keyword argument {unknown[0]!r}")


def _bounds(options: Mapping[str, Any]) -> dict[str, bytes]:
    given = (name for name in BOUNDS if options.get(name) is not None)
    return {name: arguments.data(name, options[name]) for name in given}


def _resend(request: proto.TransactRequest) -> Resend | None:
    writes = [step for step in request.steps if not step.HasField("get")]
    if not writes:
        return None
    # Only a step that changes its item uses up the version that it requires.
    is_guarded = any(step.condition.version for step in writes)
    return Resend.GUARDED if is_guarded else Resend.IF_NOT_APPLIED


def _item(it: proto.RegisterItem) -> RegisterItem:
    kind = methods.register_type(it.type)
    return RegisterItem(it.sort, it.value, it.version, time_left(it.ttl_ms), kind)
