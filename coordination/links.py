"""When a node counts as far or slow."""

from __future__ import annotations

FAR_SECONDS = 0.06  # a shorter round trip makes no difference to any choice
SLOW_MEGABITS = 25.0


def megabits(bytes_per_second: float) -> float:
    return bytes_per_second * 8 / 1e6
