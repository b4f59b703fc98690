"""The client's configuration and scans, shared by Client and AsyncClient."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Generic, TypeVar, cast

import grpc

from . import _arguments as arguments
from . import _conflicts as conflicts
from . import _methods as methods
from . import _proto as proto
from ._credentials import Credentials
from ._pool import ChannelOptions, ChannelT, Pool
from ._retry import Call
from ._routing import Router
from ._scans import ScanCursor, take_order
from ._steps import Slots, Steps, Stream
from ._types import Data, Duration, Entry, Options, ScanOptions

if TYPE_CHECKING:
    from typing_extensions import Unpack

SlotsT = TypeVar("SlotsT", bound=Slots)
OwnerT = TypeVar("OwnerT")


class Operations(Generic[ChannelT, SlotsT, OwnerT]):
    _owner_type: Callable[[], OwnerT]
    _slots_type: Callable[[int], SlotsT]

    def __init__(
        self,
        addresses: str | Iterable[str],
        *,
        credentials: Credentials | None = None,
        zone: str | None = None,
        pinned: bool = False,
        attempt_timeout: Duration = 1.5,
        max_in_flight: int = 64,
        channel_options: Mapping[str, int | str] | None = None,
        **defaults: Unpack[Options],
    ) -> None:
        """Creates a client. It connects on its first call.

        Args:
            addresses: The client addresses of some nodes, as a list or separated by commas.
            credentials: TLS, and a token or a client certificate. The default is plaintext.
            zone: Prefers the nodes in this zone, unless they are down or cut off.
            pinned: Connects only to `addresses`, and not to the replicas of each key.
            attempt_timeout: How long to wait for one node before trying another.
            max_in_flight: How many requests run at once. Others wait before their timeout starts.
            channel_options: gRPC channel arguments, which override the client's own.
            defaults: `consistency` (QUORUM), `strict`, `sloppy`, `latest` and `timeout` (5 s).
        """
        if credentials is not None and not isinstance(credentials, Credentials):
            raise TypeError("credentials must be coterie_client.Credentials")
        if zone is not None and not isinstance(zone, str):
            raise TypeError("zone must be a string")
        self._defaults = arguments.Settings().override(defaults)
        self._attempt_timeout = arguments.seconds("attempt_timeout", attempt_timeout)
        self._slots = self._slots_type(arguments.count("max_in_flight", max_in_flight))
        self._pool: Pool[ChannelT] = Pool(
            arguments.addresses(addresses), credentials, channel_options or {}, self._dial, zone
        )
        self._router = Router(self._pool, self._attempt_timeout, enabled=not pinned)
        self._owner = self._owner_type()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({list(self._pool.addresses)})"

    @staticmethod
    def _dial(
        target: str, tls: grpc.ChannelCredentials | None, options: ChannelOptions
    ) -> ChannelT:
        raise NotImplementedError

    def _begin(self, options: Options) -> tuple[arguments.Settings, Call]:
        settings = self._defaults.override(options)
        return settings, Call(
            self._pool, self._router, self._slots, settings.timeout, self._attempt_timeout
        )

    def _scan(
        self,
        prefix: Data,
        limit: int | None,
        options: ScanOptions,
        *,
        keys_only: bool = False,
        groups: bool = False,
    ) -> ScanCursor[proto.ScanRequest, Entry]:
        given: dict[str, Any] = dict(options)
        order, rest = take_order(given, groups=groups), cast(Options, given)
        if rest.get("strict"):
            raise ValueError("a scan cannot be strict")
        settings = self._defaults.override(rest)

        def read(
            request: proto.ScanRequest, stream: Stream
        ) -> Steps[tuple[int, methods.Page[Entry]]]:
            _, call = self._begin(rest)
            found, token = yield from call.page(methods.scan(request, stream), request, stream)
            begin = partial(self._begin, {**rest, "strict": False})
            return len(found), ((yield from conflicts.entries(found, begin)), token)

        request = proto.ScanRequest(
            prefix=arguments.data("prefix", prefix),
            consistency=settings.consistency,
            keys_only=keys_only,
            # A list of names has no place for a conflict, and includes a key in conflict.
            latest=keys_only or settings.latest,
            **order,
        )
        return ScanCursor(request, limit, read)
