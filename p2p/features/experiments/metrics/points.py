"""The values of one metric, in bounded memory. Pure.

Summaries, curves and rungs are all computed from these points. Thinning keeps the lowest and the highest value of each
stretch, so it changes no summary, even if the end of the series is replaced later.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from coordination.jobs.experiments.metric_summary import Extent

MOST_POINTS = 2_000  # after the head; more are thinned
STRETCHES, NEWEST = 400, 200  # what thinning leaves: two points of each stretch, and the newest points


class Point(NamedTuple):
    """One value, which may be NaN. `number` counts the values from 1, and is also the step if none was reported. It
    was written between the unix times `since` and `at`."""

    step: float
    value: float
    number: int = 0
    at: float = 0.0
    since: float = 0.0


@dataclass(slots=True)
class MetricPoints:
    """`axis` is the name of its step, if it has one. The first `head` points are never thinned."""

    head: int = 1
    axis: str | None = None
    points: list[Point] = field(default_factory=list)
    count: int = 0

    def add(self, step: float | None, value: float, at: float, since: float) -> None:
        self.count += 1
        self.points.append(Point(self.count if step is None else step, value, self.count, at, min(since, at)))
        if len(self.points) > self.head + MOST_POINTS:
            self.points = thinned(self.points, self.head)


def thinned(points: list[Point], head: int) -> list[Point]:
    if len(points) <= head + MOST_POINTS:
        return points
    length = 1 << (points[-1].number // STRETCHES).bit_length()
    kept = points[:head]
    for _, stretch in groupby(points[head:-NEWEST], lambda point: point.number // length):
        if finite := [point for point in stretch if not math.isnan(point.value)]:
            extremes = {min(finite, key=attrgetter("value")), max(finite, key=attrgetter("value"))}
            kept += sorted(extremes, key=attrgetter("number"))
    return kept + points[-NEWEST:]


def extent_of(points: Sequence[Point]) -> Extent:
    """There must be a point."""
    finite, last = [point.value for point in points if not math.isnan(point.value)], points[-1]
    value = None if math.isnan(last.value) else last.value
    return Extent(value, min(finite, default=None), max(finite, default=None), last.step, points[0].step)
