"""Deadlines on a node's clock, after which the node does not start an attempt of a write."""

from dataclasses import dataclass

from google.protobuf.message import Message

from . import _proto as proto

# One clock counts at least this share of what another counts, because one may be slewed 10% slow
# while the other is 10% fast. src/base/clock_rate.rs owns the ratio.
CLOCK_RATE_RATIO = 4 / 5


@dataclass(frozen=True)
class NodeClock:
    """A reading of a node's clock."""

    time: proto.NodeTime | None  # None from a node that has not been upgraded from 0.2 yet.
    received: float  # The node read its clock before this.

    def deadline(self, end: float) -> proto.NodeTime | None:
        """A time that the node's clock has reached by `end`, whatever the two clocks' rates."""
        if self.time is None:
            return None
        passed_ms = int(max(end - self.received, 0) * CLOCK_RATE_RATIO * 1000)
        return proto.NodeTime(
            process=self.time.process,
            origin_ms=self.time.origin_ms,
            elapsed_ms=self.time.elapsed_ms + passed_ms,
        )


def names_expiry(request: Message) -> bool:
    """Whether a node without a clock would ignore a field, and so store a permanent value."""
    for field, value in request.ListFields():
        # Only the keep_ttl of ordinary keys is optional. That of registers is older.
        if field.name == "expires_ms" or (
            field.name == "keep_ttl" and field.has_presence and value
        ):
            return True
        parts = [value] if isinstance(value, Message) else value if field.message_type else []
        if any(map(names_expiry, parts)):
            return True
    return False
