"""One metric of a running job: the values that its attempt has reported, after those of its snapshot."""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from coordination.jobs.experiments import direction
from coordination.jobs.experiments.metric_summary import Extent
from coordination.reads.experiments.results import HELD_OUT
from p2p.features.experiments.metrics import saved_values
from p2p.features.experiments.metrics.patterns import Patterns
from p2p.features.experiments.metrics.points import MetricPoints, Point, extent_of, thinned
from p2p.features.experiments.metrics.saved_values import ContinuedMetric, SavedMetric

STARTS_LATE = "the values of an earlier attempt are missing"


class AttemptStart(NamedTuple):
    """What is known about the start of an attempt. See the fields of `LocalJob`."""

    is_retry: bool = False
    has_saved_values: bool = False
    has_checkpoint: bool = False
    has_read: bool | None = None
    replaced_unread: bool = False
    read_at: float = 0.0
    replaced_best_at: float = 0.0  # when the best model was saved that the attempt has replaced, if any


@dataclass(slots=True)
class Metric:
    """`kind` is that of its source, or empty until the attempt has reported it."""

    name: str
    kind: str = ""
    own: MetricPoints = field(default_factory=MetricPoints)
    saved: SavedMetric | None = None
    is_drawn: bool = True
    _cached: tuple[tuple[int, AttemptStart], ContinuedMetric, Extent | None] | None = None

    @property
    def axis(self) -> str | None:
        return self.saved.axis if self.saved is not None and not self.own.count else self.own.axis

    def values(self, start: AttemptStart) -> ContinuedMetric:
        return self._computed(start)[0]

    def extent(self, start: AttemptStart) -> Extent | None:
        """None without values."""
        return self._computed(start)[1]

    def _computed(self, start: AttemptStart) -> tuple[ContinuedMetric, Extent | None]:
        if self._cached is None or self._cached[0] != (self.own.count, start):
            values = self._continued(start)
            self._cached = (self.own.count, start), values, self._extent(values, start) if values.points else None
        return self._cached[1:]

    def _continued(self, start: AttemptStart) -> ContinuedMetric:
        """Without steps, only the files show whether the program has resumed."""
        if self.saved is None or (start.replaced_unread and self.saved.axis is None):
            return ContinuedMetric(list(self.own.points))
        values = saved_values.continued(self.saved, self.own, has_read=start.has_read, read_at=start.read_at)
        overwritten = values.caveats.overwritten
        if start.replaced_best_at and self.judges_models and (best := self._unbeaten(values)) is not None:
            # A value that may be from lost work had a model only if that was saved after it.
            is_lost_work = (
                best.value in values.caveats.kept and best.since > start.replaced_best_at + saved_values.TICK_SECONDS
            )
            overwritten = overwritten if is_lost_work else (best.value,)
        if overwritten and (best := self._best(values.points)) is not None and best.value not in overwritten:
            overwritten = ()  # a later attempt has found a better model
        return values._replace(caveats=values.caveats._replace(overwritten=overwritten))

    @property
    def judges_models(self) -> bool:
        return self.kind == Patterns.kind or self.is_held_out

    @property
    def is_held_out(self) -> bool:
        return HELD_OUT.search(self.name.lower()) is not None

    def _unbeaten(self, values: ContinuedMetric) -> Point | None:
        """The best value, if this attempt has reported only worse ones. A trend may give the wrong direction, so
        unless the name has one, they must be worse in both."""
        best, own = self._best(values.points), {point.value for point in values.points[values.inherited :]}
        if best is None or not any(map(math.isfinite, own)):
            return None
        finite = [point.value for point in values.points if math.isfinite(point.value)]
        records = [best.value] if direction.by_name(self.name) else [min(finite), max(finite)]
        return best if own.isdisjoint(records) else None

    def _best(self, points: list[Point]) -> Point | None:
        """The direction comes from the name, or else from the trend before the interruption."""
        earlier = [point.value for point in self.saved.points] if self.saved is not None else []
        is_rising = (direction.by_name(self.name) or ("max" if direction.trend(earlier) > 0 else "min")) == "max"
        finite = [point for point in points if math.isfinite(point.value)]
        return (max if is_rising else min)(finite, key=lambda point: point.value, default=None)

    def _extent(self, values: ContinuedMetric, start: AttemptStart) -> Extent:
        extent = replace(extent_of(values.points), incomplete=values.caveats.in_words(values.points))
        if self.saved is not None or not start.is_retry or start.replaced_unread:
            return extent
        if self.axis is None:
            follows = 0.0 if start.has_checkpoint and not start.has_saved_values else math.nan
        else:
            interval = saved_values.usual_interval([], values.points)
            follows = step - 1.5 * interval if (step := values.points[0].step) > 1.5 * interval else math.nan
        return extent if math.isnan(follows) else replace(extent, incomplete=STARTS_LATE, follows=follows)

    def to_save(self, start: AttemptStart, saved_at: float, incomplete: str) -> SavedMetric | None:
        """For a snapshot whose last save was at a unix time. `incomplete` is a reason that the sources know."""
        values, extent = self._computed(start)
        if extent is None:
            return None
        if self.saved is not None and not self.own.count:
            return self.saved
        why = incomplete or (extent.incomplete if extent.follows is not None else "")
        caveats = values.with_caveats(why).caveats
        return SavedMetric(thinned(values.points, self.own.head), self.axis, saved_at, caveats, self.is_drawn)
