"""A polling interval for a value that grows towards a limit: the faster the growth, the shorter the interval."""

from __future__ import annotations

import time


class AdaptiveInterval:
    """Half the time until the limit at the last measured rate, which is soon enough even if the rate doubles."""

    __slots__ = ("_at", "_least", "_most", "_rate", "_total")

    def __init__(self, total: float, *, least_seconds: float, most_seconds: float) -> None:
        self._least, self._most = least_seconds, most_seconds
        self._at, self._total, self._rate = time.monotonic(), total, 0.0

    def seen(self, total: float) -> None:
        """Records a measurement. A decrease counts as no growth."""
        now = time.monotonic()
        self._rate = max(total - self._total, 0.0) / max(now - self._at, 1e-6)
        self._at, self._total = now, total

    def pause(self, room: float) -> float:
        """Seconds until the next measurement, if the value may still grow by ``room``."""
        if self._rate <= 0.0:
            return self._most
        return min(max(room / self._rate / 2, self._least), self._most)
