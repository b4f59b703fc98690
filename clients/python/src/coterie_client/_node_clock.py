"""Translates a deadline to a node's monotonic clock, so that it refuses a delayed request."""

import re
from dataclasses import dataclass

# One clock counts at least this share of what another counts, because one may be slewed 10% slow
# while the other is 10% fast. src/base/clock_rate.rs owns the ratio.
CLOCK_RATE_RATIO = 4 / 5


@dataclass(frozen=True)
class NodeClock:
    """A reading of a node's clock."""

    name: str
    millis: int
    received: float  # The node read its clock before this.

    @classmethod
    def parse(cls, header: str | bytes | None, received: float) -> "NodeClock | None":
        """Reads the header of a health check. A proxy sends none."""
        match = re.fullmatch(r"(\w+):([0-9]+)", header) if isinstance(header, str) else None
        return cls(match[1], int(match[2]), received) if match else None

    def deadline(self, end: float) -> str:
        """A time that the node's clock has reached by `end`."""
        passed = max(end - self.received, 0) * CLOCK_RATE_RATIO
        return f"{self.name}:{self.millis + int(passed * 1000)}"
