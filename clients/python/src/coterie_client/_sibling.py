"""The value type that both results and errors carry."""

from dataclasses import dataclass
from datetime import datetime


@dataclass(frozen=True)
class Sibling:
    """One of a key's concurrent values."""

    value: bytes
    written_at: datetime
    expires_at: datetime | None
