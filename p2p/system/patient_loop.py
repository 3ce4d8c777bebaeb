"""An event loop that coalesces long timers.

An idle node spends more CPU time on waking up than on the work that it wakes up for, and most of its timers can fire
a fifth of a second late. Code that needs exact timers (gossip, the event loop lag metric) uses `call_at`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextvars import Context
from typing import TypeVarTuple

BEAT_SECONDS = 0.2  # long timers fire at multiples of this, on the loop's clock
LEAST_SECONDS = 0.75  # shorter delays are exact, such as those of a node that is looking for a new leader
Arguments = TypeVarTuple("Arguments")


def next_beat(at: float) -> float:
    """The first multiple of `BEAT_SECONDS` at or after `at`."""
    return math.ceil(round(at / BEAT_SECONDS, 6)) * BEAT_SECONDS


class PatientLoop(asyncio.SelectorEventLoop):
    """Long delays of `asyncio.sleep` and `asyncio.timeout` are rounded up to a multiple of `BEAT_SECONDS`."""

    def call_later(
        self, delay: float, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> asyncio.TimerHandle:
        when = self.time() + delay
        return super().call_at(next_beat(when) if delay >= LEAST_SECONDS else when, callback, *args, context=context)

    def call_at(
        self, when: float, callback: Callable[[*Arguments], object], *args: *Arguments, context: Context | None = None
    ) -> asyncio.TimerHandle:
        if isinstance(getattr(callback, "__self__", None), asyncio.Timeout) and when - self.time() >= LEAST_SECONDS:
            when = next_beat(when)
        return super().call_at(when, callback, *args, context=context)
