"""Translates a deadline to a node's monotonic clock, so that it refuses a delayed request."""

import re
from dataclasses import dataclass

# A node's clock runs at least at this share of the client's rate. NTP can slew each by 10%.
RATE_MIN = 0.8


@dataclass(frozen=True)
class NodeClock:
    """A reading of a node's clock."""

    name: str
    millis: int
    received: float  # The node read its clock before this.

    @classmethod
    def parse(cls, header: str | bytes | None, received: float) -> "NodeClock | None":
        """Reads the header of a health check. Older builds send none."""
        match = re.fullmatch(r"(\w+):([0-9]+)", header) if isinstance(header, str) else None
        return cls(match[1], int(match[2]), received) if match else None

    def deadline(self, end: float) -> str:
        """A time that the node's clock has reached by `end`."""
        passed = max(end - self.received, 0) * RATE_MIN
        return f"{self.name}:{self.millis + int(passed * 1000)}"
