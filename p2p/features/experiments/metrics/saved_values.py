"""The values that belong to a snapshot, and how the attempt that is restored from it continues them. Pure.

A snapshot has all values that the job has reported until then. The last ones may be from work that was never saved, and
that the next attempt repeats. `continued` finds them by their steps, or else by their values and times.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Callable, Mapping, Sequence
from itertools import groupby, pairwise, starmap, takewhile
from typing import Any, NamedTuple

import msgpack

from p2p.features.experiments.metrics.points import MetricPoints, Point

NAMES = "surrogatepass"  # a metric may be named after a file whose name is not UTF-8
VERSION = 1
NEAR = 5  # steps on each side of an interruption, which show the usual interval
TICK_SECONDS = 0.05  # by which the time of a file may lag behind the clock
ROUNDING_SECONDS = 1e-6  # times that are this close may be equal, and then show no order
MAY_HAVE_RESTARTED = "an attempt may have started again, and without steps the earlier values were kept"
_POINT = struct.Struct("<5d")


class Caveats(NamedTuple):
    """`incomplete` is that of a `RunMetric`. The values matter only while they are the lowest or the highest: those
    that were `kept` may be from lost work, and those that were `replaced` may still have their files, and those
    that were `overwritten` have lost theirs."""

    incomplete: str = ""
    kept: tuple[float, ...] = ()
    replaced: tuple[float, ...] = ()
    overwritten: tuple[float, ...] = ()

    def in_words(self, points: Sequence[Point]) -> str:
        """Why the summary of these points may not describe the job's files, or ""."""
        if self.incomplete or not (self.kept or self.replaced or self.overwritten):
            return self.incomplete
        values = [point.value for point in points if not math.isnan(point.value)] or [math.nan]
        for value in self.overwritten:
            if value in (min(values), max(values)):
                return f"the best model with the value {value:g} was overwritten after an interruption"
        for value in self.kept:
            if value in (min(values), max(values)) and values.count(value) == 1:
                return f"the value {value:g} came after a checkpoint, and may be from work that was lost"
        for value in self.replaced:
            if value < min(values) or value > max(values):
                return f"the value {value:g} is from work that was repeated, but its model may still be in the outputs"
        return ""


class SavedMetric(NamedTuple):
    """One metric of a snapshot, whose last save was at the unix time `saved_at`."""

    points: list[Point]
    axis: str | None
    saved_at: float
    caveats: Caveats = Caveats()
    is_drawn: bool = True  # False for the job's own reports without a step, which are drawn over time

    def before(self, at: float) -> int:
        """How many points were certainly reported before a time."""
        return len(self.points) - _trailing(self.points, lambda point: point.at >= at - ROUNDING_SECONDS)

    def not_lost(self, at: float) -> int:
        """How many points may belong to a checkpoint of this time. The first value after it may still describe it,
        unless the checkpoint closely followed the previous value."""
        points, sure = self.points, self.before(at)
        kept = len(points) - _trailing(points, lambda point: point.since > at + TICK_SECONDS)
        if 0 < sure < len(points) and points[sure].at - at > 4 * (at - points[sure - 1].at) + TICK_SECONDS:
            return sure
        return min(max(kept, sure + 1), len(points))


History = Mapping[str, SavedMetric]


class ContinuedMetric(NamedTuple):
    """All values of a metric, of which the first `inherited` are from the snapshot. `restart` is set if the steps have
    started again."""

    points: list[Point]
    inherited: int = 0
    caveats: Caveats = Caveats()
    restart: str = ""

    def with_caveats(
        self, incomplete: str = "", kept: Sequence[Point] = (), replaced: Sequence[Point] = ()
    ) -> ContinuedMetric:
        known = self.caveats
        caveats = Caveats(
            known.incomplete or incomplete, _ends(known.kept, kept), _ends(known.replaced, replaced), known.overwritten
        )
        return self._replace(caveats=caveats)


def _ends(known: Sequence[float], points: Sequence[Point]) -> tuple[float, ...]:
    values = [*known, *(point.value for point in points if not math.isnan(point.value))]
    return (min(values), max(values)) if values else ()


def _trailing(points: Sequence[Point], condition: Callable[[Point], bool]) -> int:
    return len(list(takewhile(condition, reversed(points))))


def packed(history: History, suspect: tuple[bytes, int] | None = None) -> bytes:
    """For `suspect`, see `BestFiles`."""
    rows = {name: [b"".join(starmap(_POINT.pack, saved.points)), *saved[1:]] for name, saved in history.items()}
    return bytes(msgpack.packb([VERSION, rows, suspect] if suspect else [VERSION, rows], unicode_errors=NAMES))


def unpacked(raw: bytes) -> dict[str, SavedMetric]:
    """Raises ValueError. A job can write to the copy in its folder."""
    try:
        version, rows, *_ = msgpack.unpackb(raw, unicode_errors=NAMES)
        if version != VERSION:
            raise ValueError(f"they have version {version}")
        return {str(name): _saved(*row[: len(SavedMetric._fields)]) for name, row in rows.items() if row[0]}
    except (TypeError, AttributeError, LookupError, OverflowError, struct.error, msgpack.UnpackException) as error:
        raise ValueError(type(error).__name__) from None


def _saved(data: bytes, axis: Any, saved_at: Any, caveats: Any, is_drawn: Any) -> SavedMetric:
    points = [Point(plain(step), value, int(n), *times) for step, value, n, *times in _POINT.iter_unpack(data)]
    known = Caveats(str(caveats[0]), *(tuple(map(float, values)) for values in caveats[1:4]))
    return SavedMetric(points, None if axis is None else str(axis), float(saved_at), known, bool(is_drawn))


def plain(step: float) -> float:
    return int(step) if step == int(step) else step


def continued(
    saved: SavedMetric, own: MetricPoints, *, has_read: bool | None = None, read_at: float = 0.0
) -> ContinuedMetric:
    """Joins an attempt's `own` values with those of its snapshot. `has_read` is whether it has read a checkpoint, or
    None if that is unknown, usually because the snapshot has none. `read_at` is when that checkpoint was saved."""
    resumed_at = min(read_at or math.inf, saved.saved_at)
    if not own.points:
        return _joined(saved, len(saved.points) if saved.axis else saved.not_lost(saved.saved_at), [])
    if saved.axis is None or saved.axis != own.axis:
        joined = _by_values(saved, own, has_read, resumed_at)
    else:
        joined = _by_steps(saved, own.points, has_read, resumed_at)
    # A program saves its best model more often than its checkpoint, and may or may not overwrite it afterwards.
    replaced = saved.points[joined.inherited : saved.before(saved.saved_at)] if joined.inherited else []
    return joined.with_caveats(replaced=replaced)


def _joined(saved: SavedMetric, kept: int, own: Sequence[Point], *, is_counted: bool = False) -> ContinuedMetric:
    before = saved.points[:kept]
    shift = (before[-1].number if before else 0) + 1 - (own[0].number if own else 1)
    after = [Point(n + shift if is_counted else step, value, n + shift, *times) for step, value, n, *times in own]
    return ContinuedMetric(before + after, kept, saved.caveats if kept else Caveats())


def _by_values(saved: SavedMetric, own: MetricPoints, has_read: bool | None, resumed_at: float) -> ContinuedMetric:
    """A deterministic program repeats the values after its checkpoint, or all if it starts again."""
    points, is_counted, sure = saved.points, own.axis is None, saved.before(resumed_at)
    for start in (*(() if has_read else (0,)), *range(len(points) - 1, sure - 1, -1)):
        pairs = ((points[at], new) for at, new in zip(range(start, len(points)), own.points, strict=False))
        if all(old.value == new.value for old, new in pairs):
            return _joined(saved, start, own.points, is_counted=is_counted)
    kept = saved.not_lost(resumed_at)
    joined = _joined(saved, kept, own.points, is_counted=is_counted)
    if has_read is None:
        return joined.with_caveats(MAY_HAVE_RESTARTED)
    # Values that were read together have one time. After the last save, only the last of them is likely to be late.
    is_older = resumed_at < saved.saved_at - TICK_SECONDS
    unsure = points[max(sure if is_older else kept - 1, 1) : kept]
    return joined.with_caveats(kept=[point for point in unsure if point.at > resumed_at + ROUNDING_SECONDS])


def _by_steps(saved: SavedMetric, own: list[Point], has_read: bool | None, resumed_at: float) -> ContinuedMetric:
    points, steps, not_lost = saved.points, _steps(saved.points), saved.not_lost(resumed_at)
    if own[0].step <= steps[0] < steps[-1] and steps == sorted(steps):
        # Many programs evaluate once before they know their step. Only the next step shows whether this one resumed.
        later = [point for point in own if point.step > steps[0]]
        if not later and has_read:
            return _joined(saved, len(points), [point._replace(step=steps[-1]) for point in own])
        if later and later[0].step - steps[0] > 1.5 * (steps[1] - steps[0]):
            own = later
        elif (later or has_read is False) and points[saved.not_lost(saved.saved_at) - 1].step > own[0].step:
            return ContinuedMetric(own, restart=f"its {saved.axis} went back from {steps[-1]:,} to {own[0].step:,}")
    kept = _before(points, own[0].step, not_lost)
    joined = _joined(saved, kept, own)
    if kept:
        last, first = points[kept - 1].step, own[0].step
        if first - last > 1.5 * usual_interval(points[:kept], own):
            return joined.with_caveats(f"the values between {saved.axis} {last:,} and {first:,} were lost")
    return joined


def _before(points: Sequence[Point], step: float, not_lost: int) -> int:
    """How many points precede the step at which the next attempt starts. Steps may start again within an attempt, as
    in a cross-validation, and a checkpoint may be from the middle of a step that has several values."""
    kept = len(points)
    while kept and step <= points[kept - 1].step <= (points[kept].step if kept < len(points) else math.inf):
        kept -= 1
    if any(point.step == other.step and point.value != other.value for point, other in pairwise(points)):
        while kept < not_lost and points[kept].step == step:
            kept += 1
    return kept


def _steps(points: Sequence[Point]) -> list[float]:
    return [step for step, _ in groupby(point.step for point in points)]


def usual_interval(before: Sequence[Point], after: Sequence[Point]) -> float:
    """The number of steps between values around an interruption. Infinite if it is unknown or irregular. Thinned
    points have a longer interval, so the newest of `after` count if its first are thinned."""
    is_thinned = len(after) > 1 and after[-1].number - after[0].number >= len(after)
    sides = _steps(before)[-NEAR:], _steps(after)[-NEAR:] if is_thinned else _steps(after)[:NEAR]
    intervals = [later - earlier for steps in sides for earlier, later in pairwise(steps)]
    return max(intervals) if intervals and 0 < max(intervals) <= 1.2 * min(intervals) else math.inf
