"""Estimates how fast stored files grow, from the ages of those that exist. Pure.

The queue has those ages, so a new leader reaches the same estimate as the previous one. Each function handles one
resource: bytes, inodes or versions.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Sequence

DAY_MS = 86_400_000
# A period of less than a day is extrapolated only if it has this many additions, and they took this share of the space.
TREND_COUNT, TREND_SHARE = 10, 0.05
SHORTEST_MS = 10_000


def daily_growth(additions: Iterable[tuple[int, int]], capacity: int, now_ms: int) -> float:
    """The highest average growth per day of any period that ends now. An addition is its time and its size.

    A short period notices a faster producer, and a long one remembers the rate from before an outage. After a
    clock was set back, the additions that are dated in the future are left out. They would look like a burst."""
    past = (addition for addition in additions if addition[0] <= now_ms + SHORTEST_MS)
    highest, added = 0.0, 0
    for count, (at_ms, size) in enumerate(sorted(past, reverse=True), 1):
        added += size
        is_trend = count >= TREND_COUNT and added >= capacity * TREND_SHARE
        highest = max(highest, added / max(now_ms - at_ms, SHORTEST_MS if is_trend else DAY_MS))
    return highest * DAY_MS


def usable(rooms: Sequence[int], copies: int) -> int:
    """How much of the nodes' rooms can be filled, if each file needs `copies` different nodes."""
    ordered = sorted((max(room, 0) for room in rooms), reverse=True)
    return min((sum(ordered[skipped:]) * copies // (copies - skipped) for skipped in range(copies)), default=0)


def days_until_full(room: int, daily: float) -> float:
    return max(room, 0) / daily if daily > 0 else math.inf
