"""The two clocks that `coordination` reads, behind an interface so that tests can control time."""

from __future__ import annotations

import time
from typing import Protocol


class Clock(Protocol):
    """`now_ms` is unix time, for timestamps only. `mono_ms` measures leases, so it must advance during a suspend."""

    def now_ms(self) -> int: ...
    def mono_ms(self) -> int: ...


class SystemClock:
    """The machine's clocks."""

    _BOOT = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)

    def now_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def mono_ms(self) -> int:
        return time.clock_gettime_ns(self._BOOT) // 1_000_000
