"""Chooses the address for each attempt, and tracks the channels. All methods are thread-safe."""

from __future__ import annotations

import math
import random
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar
from weakref import WeakSet

import grpc

from ._credentials import Credentials, Secrets
from ._errors import ClientClosedError
from ._node_clock import NodeClock

ChannelT = TypeVar("ChannelT")
ChannelOptions = list[tuple[str, Any]]
Dial = Callable[[str, grpc.ChannelCredentials | None, ChannelOptions], ChannelT]

# A failed address is avoided for this long, doubling with each failure. Trying a frozen node again
# costs one call an attempt timeout, so the maximum is much longer than that.
AVOID_SECONDS_MIN = 1.0
AVOID_SECONDS_MAX = 16.0
# How often a client with a zone checks where a connection leads.
LOCATE_SECONDS = 30.0
# How many connections to a load balancer it gives up in that time, to find a node in its zone.
REDIALS_MAX = 16

CHANNEL_OPTIONS: dict[str, int | str] = {
    # The largest record that a node can be configured for makes a response of just over 64 MiB.
    "grpc.max_receive_message_length": 128 << 20,
    # A proxy variable that is meant for the web must not divert database traffic.
    "grpc.enable_http_proxy": 0,
    # Without a retry policy, gRPC resends only what no server has processed, such as the calls
    # after the last one that a GOAWAY names. Its errors do not tell those from the others.
    "grpc.enable_retries": 1,
    "grpc.per_rpc_retry_buffer_size": 128 << 20,
    "grpc.service_config_disable_resolution": 1,
    # If a name has several addresses, a new channel must not always start with the one that failed.
    "grpc.service_config": '{"loadBalancingConfig":[{"pick_first":{"shuffleAddressList":true}}]}',
    # Without this, a new channel would share the connection of the one that it replaces.
    "grpc.use_local_subchannel_pool": 1,
}


@dataclass(eq=False, repr=False)
class Link(Generic[ChannelT]):
    """A channel to one address, and the number of attempts that are using it."""

    address: str
    channel: ChannelT
    secrets: Secrets | None
    users: int = 0
    clock: NodeClock | None = None
    # The time that each byte of a large write may take to arrive, as the last one has shown.
    seconds_per_byte: float = math.inf
    locate_at: float = 0.0
    streams: WeakSet[Any] = field(default_factory=WeakSet)
    closing: threading.RLock = field(default_factory=threading.RLock)
    is_closed: bool = False


class Pool(Generic[ChannelT]):
    """The addresses take turns. One that has failed comes last for a while.

    A failure also retires the address's channel. The next attempt then connects at once, without
    gRPC's reconnect backoff, and a load balancer can give it another node.
    """

    def __init__(
        self,
        addresses: list[str],
        credentials: Credentials | None,
        options: Mapping[str, int | str],
        dial: Dial[ChannelT],
        zone: str | None = None,
    ) -> None:
        self.zone = zone
        self.addresses = tuple(addresses)
        # Whether a node has ever answered. Until then, a failure may mean a wrong address.
        self.has_contact = False
        self._credentials = credentials
        self._options = {**CHANNEL_OPTIONS, **options}
        if "grpc.service_config" in options:
            # A retry policy in it could apply a write twice.
            self._options["grpc.enable_retries"] = options.get("grpc.enable_retries", 0)
        if credentials and credentials.server_name:
            self._options["grpc.ssl_target_name_override"] = credentials.server_name
        self._dial = dial
        self._lock = threading.Lock()
        self._turns = random.sample(addresses, len(addresses))
        self._links: dict[str, Link[ChannelT]] = {}
        self._retired: list[Link[ChannelT]] = []
        self._avoid_seconds: dict[str, float] = {}
        self._avoid_until: dict[str, float] = {}
        self._names: dict[str, str] = {}  # The node that last answered at each address.
        self._local: set[str] = set()  # The names of the members in the zone.
        self._redials: deque[float] = deque(maxlen=REDIALS_MAX)
        self._cluster = "any"
        self._closed = False

    def acquire(self, tried: Counter[str], replicas: Sequence[str] = ()) -> Link[ChannelT]:
        """Returns the link for a call's next attempt. The caller must release it.

        The first attempt goes to one of the `replicas`, unless they have all failed.
        """
        with self._lock:
            if not tried and (usable := [it for it in replicas if it not in self._avoid_seconds]):
                return self._use(random.choice(usable))
            now = time.monotonic()
            # Retries alternate between the zone and the others, as either side may be cut off.
            wants_distant = 2 * sum(map(self._is_distant, tried)) < len(tried)

            def rank(it: str) -> tuple[int, float, bool]:
                usable_at = max(now, self._avoid_until.get(it, now))
                return tried[it], usable_at, self._is_distant(it) != wants_distant

            address = min(self._turns, key=rank)
            self._turns.remove(address)
            self._turns.append(address)
            if address in self._avoid_seconds:
                # One call finds out whether the node is back. The others keep avoiding it.
                self._avoid_until[address] = now + self._avoid_seconds[address]
            return self._use(address)

    def acquire_at(self, address: str) -> Link[ChannelT]:
        """Returns the link to any address. The caller must release it."""
        with self._lock:
            return self._use(address)

    def is_avoided(self, address: str) -> bool:
        """Whether the last attempt at an address has failed."""
        with self._lock:
            return address in self._avoid_seconds

    def retain(self, discovered: Collection[str]) -> None:
        """Retires the links to all other addresses, except those that the caller gave."""
        with self._lock:
            gone = self._links.keys() - {*discovered, *self.addresses}
            self._retired += [self._links.pop(address) for address in gone]

    def has_untried(self, tried: Counter[str]) -> bool:
        """Whether a call has an address left whose last attempt did not fail."""
        with self._lock:
            return any(it not in tried and it not in self._avoid_seconds for it in self.addresses)

    def reacquire(self, link: Link[ChannelT]) -> bool:
        """Acquires a link again, unless it was retired. The caller must then release it."""
        with self._lock:
            if self._links.get(link.address) is not link:
                return False
            link.users += 1
            return True

    def release(self, link: Link[ChannelT]) -> None:
        with self._lock:
            link.users -= 1

    def metadata(self, link: Link[ChannelT]) -> tuple[tuple[str, str], ...]:
        expected = ("coterie-expected-cluster", self._cluster)
        if link.secrets and link.secrets.token:
            return expected, ("authorization", f"Bearer {link.secrets.token}")
        return (expected,)

    def answered(self, link: Link[ChannelT], cluster: str | bytes | None) -> None:
        with self._lock:
            self.has_contact = True
            self._avoid_seconds.pop(link.address, None)
            self._avoid_until.pop(link.address, None)
            if self._cluster == "any" and isinstance(cluster, str):
                self._cluster = cluster

    def failed(self, link: Link[ChannelT]) -> None:
        with self._lock:
            # Concurrent attempts that fail on the same link count as one failure.
            if self._links.get(link.address) is link:
                self._retired.append(self._links.pop(link.address))
                doubled = 2 * self._avoid_seconds.get(link.address, 0)
                seconds = min(max(doubled, AVOID_SECONDS_MIN), AVOID_SECONDS_MAX)
                self._avoid_seconds[link.address] = seconds
                self._avoid_until[link.address] = time.monotonic() + seconds

    def located(self, link: Link[ChannelT], name: str, local: set[str]) -> None:
        """Records which node a link leads to, and which members are in the zone."""
        with self._lock:
            self._names[link.address] = name
            self._local = local
            searches = len(self.addresses) == 1 and self._is_distant(link.address)
            # The other half is kept for leaving a node that is cut off.
            searches = searches and self._take_redial(REDIALS_MAX // 2)
        if searches:
            self.failed(link)

    def leave(self, link: Link[ChannelT]) -> bool:
        """Gives up a preferred link, if the client has another zone to turn to."""
        with self._lock:
            now = time.monotonic()
            if not self._local:
                return False
            if self._links.get(link.address) is not link:
                return True
            if len(self.addresses) == 1:
                if not self._take_redial(REDIALS_MAX):
                    return False
            elif self._is_distant(link.address) or all(
                self._names.get(it) in self._local or self._avoid_until.get(it, now) > now
                for it in self.addresses
            ):
                return False
        self.failed(link)
        return True

    def _take_redial(self, limit: int) -> bool:
        now = time.monotonic()
        if allowed := sum(now < it + LOCATE_SECONDS for it in self._redials) < limit:
            self._redials.append(now)
        return allowed

    def _is_distant(self, address: str) -> bool:
        """An unknown address is not, so that it gets a call and becomes known."""
        name = self._names.get(address)
        return bool(self._local) and name is not None and name not in self._local

    def has_outdated_secrets(self, link: Link[ChannelT]) -> bool:
        return self._credentials is not None and self._credentials._current() != link.secrets

    def close(self) -> list[Link[ChannelT]]:
        """Retires all links, and returns them, including those in use."""
        with self._lock:
            self._closed = True
            self._retired += self._links.values()
            self._links.clear()
            return list(self._retired)

    def take_unused(self) -> list[Link[ChannelT]]:
        """Returns the retired links that no attempt uses. The caller must close their channels."""
        with self._lock:
            unused = [link for link in self._retired if not link.users]
            self._retired = [link for link in self._retired if link.users]
            return unused

    def _use(self, address: str) -> Link[ChannelT]:
        if self._closed:
            raise ClientClosedError("the client is closed")
        if address not in self._links:
            self._links[address] = self._open(address)
        self._links[address].users += 1
        return self._links[address]

    def _open(self, address: str) -> Link[ChannelT]:
        secrets = self._credentials._current() if self._credentials else None
        tls = secrets.for_channel() if secrets else None
        channel = self._dial(f"dns:///{address}", tls, list(self._options.items()))
        return Link(address, channel, secrets)
