"""Carries a watch, or the wait for a lock, through outages."""

import random
import time
from collections.abc import Callable
from typing import Any

from ._errors import CoterieError, OutcomeUnknownError, UnavailableError
from ._pool import Pool
from ._retry import PAUSE_SECONDS_MAX
from ._steps import Pause, R, Steps


def retry_until(end: float, pool: Pool[Any], call: Callable[[], Steps[R]]) -> Steps[R]:
    """Repeats an idempotent call until it succeeds, fails permanently, or `end` has passed."""
    doubt: CoterieError | None = None
    while True:
        try:
            return (yield from call())
        except CoterieError as failed:
            error = failed
        if not error.outcome_known:
            doubt = error
        if pool.has_contact and _is_outage(error):
            pause = random.uniform(PAUSE_SECONDS_MAX / 2, PAUSE_SECONDS_MAX)
            yield Pause(min(pause, max(end - time.monotonic(), 0)))
            if time.monotonic() < end:
                continue
        if doubt and doubt is not error:
            raise doubt from error
        raise error


def _is_outage(error: CoterieError) -> bool:
    # Only its message tells that gRPC has rejected the node's certificate.
    is_permanent = error.reason == "WRONG_CLUSTER" or "CERTIFICATE_VERIFY_FAILED" in str(error)
    return isinstance(error, UnavailableError | OutcomeUnknownError) and not is_permanent
