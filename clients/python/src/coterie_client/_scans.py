"""The order, the limit and the position of a scan, for keys and registers alike."""

import copy
from collections.abc import Callable
from typing import Any, Generic, TypeVar

from . import _arguments as arguments
from . import _methods as methods
from . import _proto as proto
from ._steps import R, Steps, Stream

# The limit in a request has 32 bits.
REQUEST_LIMIT_MAX = 2**32 - 1

Request = TypeVar("Request", proto.ScanRequest, proto.RegisterScanRequest)


def take_order(options: dict[str, Any], *, groups: bool) -> dict[str, Any]:
    """Removes the options of `ScanOrder`, and returns the fields of the request that they set."""
    order: dict[str, Any] = {
        name: arguments.data(name, it)
        for name in ("gte", "gt", "lte", "lt")
        if (it := options.pop(name, None)) is not None
    }
    order |= {"reverse": True} if options.pop("reverse", False) else {}
    order |= {"groups": True} if groups else {}
    token, is_sorted = options.pop("page_token", None), options.pop("sorted", None)
    if not isinstance(token, bytes | None):
        raise TypeError(f"page_token must be bytes, not {type(token).__name__}")
    if not (order or token or is_sorted):
        return {"unsorted": is_sorted is not None}
    if is_sorted is not None and not is_sorted:
        raise ValueError("a scan with bounds, reverse or a page token is always sorted")
    return {"key_order": proto.KeyOrder(**order), "page_token": token}


class ScanCursor(Generic[Request, R]):
    """The position of a scan, and how many entries it may still return."""

    def __init__(
        self,
        request: Request,
        limit: int | None,
        read: Callable[[Request, Stream], Steps[tuple[int, methods.Page[R]]]],
    ) -> None:
        """`read` returns a page, and how many entries the node has sent for it."""
        if limit is not None:
            if request.unsorted:
                raise ValueError("a scan with a limit is always sorted")
            request.key_order.SetInParent()
        self._request: Request = request
        self._read: Callable[[Request, Stream], Steps[tuple[int, methods.Page[R]]]] = read
        self._left = (
            None if limit is None else min(arguments.count("limit", limit), REQUEST_LIMIT_MAX)
        )

    @property
    def page_token(self) -> bytes | None:
        """Continues after the last page, unless no entry is left."""
        return self._request.page_token or None

    def advance(self, stream: Stream, _: bytes) -> Steps[methods.Page[R]]:
        """Reads one page. The token is empty at the limit, too."""
        request = copy.copy(self._request)
        request.limit = self._left or 0
        sent, (entries, token) = yield from self._read(request, stream)
        self._request.page_token = token
        if self._left is not None:
            self._left -= sent
        return entries, b"" if self._left == 0 else token
