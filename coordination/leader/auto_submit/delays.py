"""How long kinds, their series and loops wait: the growing delay after failures, and what is left of a wait. Pure."""

from __future__ import annotations

import math

from coordination.backoff import doubled
from coordination.queue.state_machine import CLOCK_STEP_MS

FIRST_DELAY_SECONDS = 10.0
LONGEST_DELAY_SECONDS = 3_600.0


def delay_left(failed_tries: int, since_failed: float) -> float:
    """Seconds until the next try. The delay doubles with each failed one."""
    if failed_tries <= 0:
        return 0.0
    return time_left(doubled(FIRST_DELAY_SECONDS, failed_tries, LONGEST_DELAY_SECONDS), since_failed)


def time_left(wait: float, elapsed: float) -> float:
    """The seconds that are left of a wait. `elapsed` is negative if the clock has gone back since the wait began."""
    return max(wait - elapsed, 0.0) if wait and -elapsed <= longest_step(wait) else 0.0


def longest_step(wait: float) -> float:
    """How far in the future a wait may have begun, in seconds. Beyond that, the clock was wrong and the wait is over.
    A small step back therefore repeats no work, and a large one does not stop it."""
    return max(wait, CLOCK_STEP_MS / 1000)


def next_in(seconds: float) -> str:
    return f"next in {math.ceil(seconds)} s"
