"""Cuts a batch into requests, each for one replica where that pays."""

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Generic, TypeVar

from ._routing import Router

T = TypeVar("T")

# A node takes 1,000 keys and 4 MiB in a request, and nginx 1 MiB by default. Smaller requests
# finish within an attempt's time on a busy node. A larger entry is sent alone.
BATCH_KEYS = 256
BATCH_BYTES = 1_000_000
# A batch is split by replica if that leaves each node this many keys on average. With fewer, the
# additional requests cost more than the hops that they save.
KEYS_PER_REPLICA_MIN = 16
# How many requests of a batch run at once, if it is split by replica.
WAVE_REQUESTS_MAX = 16


@dataclass
class Request(Generic[T]):
    replica: str | None
    # The entries, by their position in the caller's list.
    entries: dict[int, T] = field(default_factory=dict)
    size: int = 0


def split(
    entries: list[T], size: Callable[[T], int], replica: Callable[[T], str | None]
) -> Iterator[Request[T]]:
    """It looks up a replica only when it reaches the entry, as the ring may be known by then."""
    unsent: dict[str | None, Request[T]] = {}
    for at, entry in enumerate(entries):
        address, entry_bytes = replica(entry), size(entry)
        last = unsent.get(address)
        if last and (len(last.entries) == BATCH_KEYS or last.size + entry_bytes > BATCH_BYTES):
            yield unsent.pop(address)
        request = unsent.setdefault(address, Request(address))
        request.entries[at] = entry
        request.size += entry_bytes
    yield from unsent.values()


def waves(requests: Iterator[Request[T]]) -> Iterator[list[Request[T]]]:
    """Groups the requests that run at once. One that may go to any node ends its wave."""
    wave: list[Request[T]] = []
    for request in requests:
        wave.append(request)
        if request.replica is None or len(wave) == WAVE_REQUESTS_MAX:
            yield wave
            wave = []
    if wave:
        yield wave


def is_worth_routing(router: Router, keys: int) -> bool:
    """Whether it pays to split a request of so many keys by replica."""
    return keys <= 1 or keys >= KEYS_PER_REPLICA_MIN * router.node_count()


def choose_replica(router: Router, key: bytes) -> str | None:
    """Any replica of a key whose address is known."""
    replicas = router.replicas(key)
    return random.choice(replicas) if replicas else None
