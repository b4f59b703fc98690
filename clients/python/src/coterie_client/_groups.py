"""Queries, counts and range deletes, shared by Group and AsyncGroup."""

from functools import partial
from typing import Any, cast

from . import _arguments as arguments
from . import _conflicts as conflicts
from . import _methods as methods
from . import _proto as proto
from ._batches import BATCH_KEYS
from ._errors import BatchError, CoterieError, OutcomeUnknownError
from ._keys import KeyOperations
from ._operations import Operations
from ._retry import Call
from ._scans import REQUEST_LIMIT_MAX
from ._steps import Steps
from ._types import CountOptions, Data, Delete, Item, Options, Page, QueryOptions, RangeOptions

BOUNDS = ("prefix", "gte", "gt", "lte", "lt")
# A range delete's pages shrink by this factor if nodes refuse them. `limits.in_flight` may be too
# low for a full batch beside other requests.
OVERLOAD_DIVISOR = 16


class GroupOperations(KeyOperations):
    _group: bytes

    def __init__(self, client: Operations[Any, Any, Any], name: Data) -> None:
        self._client, self._group = client, arguments.group_name(name)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({self._group!r})"

    @property
    def name(self) -> bytes:
        """The group's name."""
        return self._group

    def _begin(self, options: Options) -> tuple[arguments.Settings, Call]:
        settings, call = self._client._begin(options)
        call.replicas = call.router.replicas(self._group, is_group=True)
        return settings, call

    def _query(self, limit: int | None, options: QueryOptions) -> "Cursor":
        given: dict[str, Any] = dict(options)
        bounds = {name: it for name in BOUNDS if (it := given.pop(name, None)) is not None}
        token, records = given.pop("page_token", None), bool(given.pop("records", False))
        if not isinstance(token, bytes | None):
            raise TypeError(f"page_token must be bytes, not {type(token).__name__}")
        reverse, keys_only = bool(given.pop("reverse", False)), bool(given.pop("keys_only", False))
        if records and keys_only:
            # The context would replace values that the caller has not seen.
            raise ValueError("a query cannot have both records and keys_only")
        rest = cast(Options, given)
        request = proto.QueryRequest(
            **self._selection(bounds, rest),
            reverse=reverse,
            page_token=token,
            all_siblings=records,
            omit_value=records,
            contexts=records,
            keys_only=keys_only,
            latest=self._begin(rest)[0].latest,
        )
        return Cursor(
            self, request, None if limit is None else arguments.count("limit", limit), rest
        )

    def _page(self, limit: int, options: QueryOptions) -> Steps[Page]:
        cursor = self._query(arguments.count("limit", limit), options)
        items: list[Item] = []
        while True:
            found, more = yield from cursor.advance()
            items += found
            if not more:
                return Page(items, cursor.request.page_token or None)

    def _count(self, options: CountOptions) -> Steps[int]:
        given: dict[str, Any] = dict(options)
        bounds = {name: it for name in BOUNDS if (it := given.pop(name, None)) is not None}
        rest = cast(Options, given)
        request = proto.CountRequest(**self._selection(bounds, rest))
        total = 0
        while True:
            _, call = self._begin(rest)
            response = yield from call.one(methods.COUNT, request)
            total += response.count
            if not response.page_token:
                return total
            request.page_token = response.page_token

    def _delete_range(self, options: RangeOptions) -> Steps[int]:
        """Reads each page, and deletes its items with their contexts.

        After an unknown outcome, the DeleteRange RPC could still read the range again, and delete
        later writes. A delayed delete with a context removes only what was read here.
        """
        given: dict[str, Any] = dict(options)
        bounds = arguments.bounds({name: given.pop(name) for name in BOUNDS if name in given})
        whole, rest = given.pop("all", False), cast(Options, given)
        selection = self._selection(bounds, rest)
        arguments.check_extent(bounds, whole=whole)
        request = proto.QueryRequest(
            **selection,
            limit=BATCH_KEYS,
            keys_only=True,
            all_siblings=True,
            contexts=True,
        )
        deleted = 0
        while True:
            _, call = self._begin(rest)
            try:
                page = yield from call.one(methods.QUERY, request)
                deletes = [Delete(it.sort, context=it.context, yields=True) for it in page.items]
                yield from self._set_many(deletes, {**rest, "strict": False})
            except BatchError as batch:
                deleted += len(batch.results) - len(batch.errors)
                # An unknown outcome matters most, and False sorts first.
                worst = min(batch.errors.values(), key=lambda it: it.outcome_known)
                if request.limit == 1 or worst.reason != "OVERLOADED" or not worst.outcome_known:
                    raise _range_error(worst, deleted) from None
                request.limit = max(request.limit // OVERLOAD_DIVISOR, 1)
                continue
            except CoterieError as error:
                raise _range_error(error, deleted) from None
            deleted += len(deletes)
            if not page.page_token:
                return deleted
            request.page_token = page.page_token

    def _selection(self, bounds: dict[str, Any], options: Options) -> dict[str, Any]:
        """The fields that the requests of a query, a count and a range delete share."""
        if options.get("strict"):
            raise ValueError("a query, a count or a range delete cannot be strict")
        settings, _ = self._begin(options)
        encoded = {name: arguments.data(name, it) for name, it in bounds.items()}
        return {"group": self._group, "range": encoded, "consistency": settings.consistency}


def _range_error(error: CoterieError, deleted: int) -> CoterieError:
    """The error of a range delete that has deleted so many items."""
    error.request_id = None  # It belongs to one item.
    if not deleted:
        return error
    # The other errors promise that nothing was written.
    partial = OutcomeUnknownError(f"stopped after deleting {deleted} items; {error}")
    vars(partial).update(vars(error))
    return partial


class Cursor:
    """The position of a query, and how many items it may still return."""

    def __init__(
        self, group: KeyOperations, request: proto.QueryRequest, limit: int | None, options: Options
    ) -> None:
        self.request = request
        self._group, self._left, self._options = group, limit, options

    def advance(self) -> Steps[methods.Page[Item]]:
        """Reads one response, which may have no items. The token is empty at the limit, too."""
        _, call = self._group._begin(self._options)
        self.request.limit = min(self._left or 0, REQUEST_LIMIT_MAX)
        response = yield from call.one(methods.QUERY, self.request)
        begin = partial(self._group._begin, {**self._options, "strict": False})
        items = yield from conflicts.items(response.items, self.request.group, begin)
        self.request.page_token = response.page_token
        if self._left is not None:
            self._left -= len(items)
        return items, b"" if self._left == 0 else response.page_token
