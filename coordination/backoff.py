"""Exponential backoff. Pure: the queue's state machine uses it, so its results must never change."""

from typing import TypeVar

N = TypeVar("N", int, float)


def doubled(first: N, times: int, longest: N) -> N:
    """The delay after `times` failures in a row: `first` up to the first failure, and twice as long after each more."""
    return min(first * (1 << min(max(times - 1, 0), 30)), longest)
