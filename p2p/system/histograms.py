"""Cheap measurements: a histogram, the maximum of the last minute, and HTTP API counters.

They need no lock. Each has one writer thread, and readers copy a list of ints in one interpreter step, so a snapshot is
always consistent. `p2p.monitoring.prometheus.catalogue` has the names under which they are exported.
"""

from __future__ import annotations

from bisect import bisect_left
from collections import Counter, deque
from collections.abc import Callable, Sequence
from itertools import accumulate
from typing import NamedTuple

# A fast disk syncs in 50 microseconds, a laptop's in 5 ms, a disk that is about to fail in seconds.
WRITE_BOUNDS = (0.0001, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)
# A round trip takes a millisecond within a rack, and 300 ms across oceans.
NETWORK_BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5)
REQUEST_BOUNDS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 10.0)


class HistogramSnapshot(NamedTuple):
    """A histogram at one moment: `cumulative[i]` observations took at most `bounds[i]` seconds. The last count, for
    which there is no bound, is that of all observations."""

    bounds: tuple[float, ...]
    cumulative: tuple[int, ...]
    sum_seconds: float


class Histogram:
    """Durations in seconds, counted by fixed upper bounds. One thread calls `observe`; any thread may call `look`."""

    __slots__ = ("_counts", "_sum", "bounds")

    def __init__(self, bounds: Sequence[float]) -> None:
        self.bounds = tuple(bounds)
        self._counts = [0] * (len(self.bounds) + 1)
        self._sum = 0.0

    def observe(self, seconds: float) -> None:
        if seconds < 0.0:
            seconds = 0.0  # Prometheus treats a decreasing sum as a restart
        self._counts[bisect_left(self.bounds, seconds)] += 1
        self._sum += seconds

    def look(self) -> HistogramSnapshot:
        counts = self._counts[:]
        return HistogramSnapshot(self.bounds, tuple(accumulate(counts)), self._sum)


class RecentMaximum:
    """The maximum of the last `seconds`, in steps of a second. Reading does not reset it."""

    def __init__(self, seconds: int = 60) -> None:
        self._seconds = seconds
        self._largest: deque[tuple[int, float]] = deque()  # (second, largest in it), the newest last

    def observe(self, now: float, value: float) -> None:
        second = int(now)
        if self._largest and self._largest[-1][0] == second:
            if value > self._largest[-1][1]:
                self._largest[-1] = (second, value)
        else:
            self._largest.append((second, value))
            while self._largest[0][0] <= second - self._seconds:
                self._largest.popleft()

    def look(self, now: float) -> float:
        since = int(now) - self._seconds
        return max((value for second, value in tuple(self._largest) if second > since), default=0.0)


class Traffic:
    """Counts the requests that the API has served, by route template (``/jobs/{id}``). Used only on the event loop."""

    def __init__(self) -> None:
        self.requests: Counter[tuple[str, str, str]] = Counter()  # (route, method, class of the status)
        self.durations: dict[str, Histogram] = {}
        self.in_progress = 0
        self.listeners: Callable[[], int] = lambda: 0  # how many clients follow GET /events now

    def served(self, route: str, method: str, status: str, seconds: float | None) -> None:
        """`seconds` is None for a request that is held open on purpose: its duration means nothing."""
        self.requests[route, method, status] += 1
        if seconds is not None:
            histogram = self.durations.get(route)
            if histogram is None:
                histogram = self.durations[route] = Histogram(REQUEST_BOUNDS)
            histogram.observe(seconds)
