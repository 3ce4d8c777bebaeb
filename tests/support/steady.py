"""A clock for the event loops of tests that does not count the time in which their process stands still.

Both ends of a test's sockets live in one process. After a second in which it got no core, a time limit of one end would
run out before the other end has had its turn. By this clock that second was a moment.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from contextlib import contextmanager

TICK_SECONDS = 0.02  # an idle loop reads its clock so often
MOST_SECONDS = 0.03  # pass between two readings


@contextmanager
def steady_clock() -> Iterator[None]:
    """For the running loop."""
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
