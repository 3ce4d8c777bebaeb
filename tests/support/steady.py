"""A clock for the event loops of tests that excludes time during which the process is stalled.

Both ends of a test's sockets are in one process. After a second without CPU time, one end would time out before the
other could respond. This clock counts such a second as a few milliseconds.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager

TICK_SECONDS = 0.02  # how often an idle loop reads the clock
MOST_SECONDS = 0.03  # maximum advance between two readings


@contextmanager
def steady_clock() -> Iterator[None]:
    """Install the clock in the running loop."""
    loop = asyncio.get_running_loop()
    last, lost = time.monotonic(), 0.0

    def now() -> float:
        nonlocal last, lost
        before, last = last, time.monotonic()
        lost += max(last - before - MOST_SECONDS, 0.0)
        return last - lost

    def tick() -> None:
        nonlocal timer
        timer = loop.call_later(TICK_SECONDS, tick)

    loop.time = now  # type: ignore[method-assign]
    timer = loop.call_later(TICK_SECONDS, tick)
    try:
        yield
    finally:
        timer.cancel()
        del loop.time
