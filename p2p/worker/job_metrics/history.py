"""The values that belong to a snapshot, and how the attempt that is restored from it continues them. Pure.

A snapshot has all values that the job has reported until then. The last ones may be from work that was never saved, and
that the next attempt repeats. `continued` finds them by their steps, or else by their values and times.
"""

from __future__ import annotations

import math
import struct
from collections.abc import Mapping, Sequence
from itertools import groupby, pairwise, takewhile
from typing import Any, NamedTuple

import msgpack

from p2p.worker.job_metrics.series import Point, Series, extent_of

VERSION = 1
NEAR = 5  # steps on each side of an interruption, which show the usual interval
TICK_SECONDS = 0.05  # by which the time of a file may lag behind the clock
ROUNDING_SECONDS = 1e-6  # times that are this close may be equal, and then show no order
MAY_HAVE_RESTARTED = "an attempt may have started again, and without steps the earlier values were kept"
_POINT = struct.Struct("<4d")


class Saved(NamedTuple):
    """One metric of a snapshot. The first `sure` points were reported before the last save, and those from `lost`
    on are from lost work. `is_late`: the point before those may be too. `incomplete` is that of a `MetricSummary`, and
    `unsure` is a value that an earlier attempt could not tell from lost work."""

    points: list[Point]
    axis: str | None
    sure: int
    lost: int
    is_late: bool = False
    incomplete: str = ""
    unsure: float | None = None
    is_drawn: bool = True  # False for the job's own reports without a step, which are drawn over time


History = Mapping[str, Saved]


class Continued(NamedTuple):
    """All values of a metric, of which the first `inherited` are from the snapshot. `restart` is set if the steps have
    started again."""

    points: list[Point]
    inherited: int = 0
    incomplete: str = ""
    unsure: float | None = None
    restart: str = ""

    @property
    def doubt(self) -> str:
        """Why the summary may not describe the job's files, or ""."""
        if self.incomplete or self.unsure is None:
            return self.incomplete
        extent = extent_of(self.points)
        is_unique = sum(point.value == self.unsure for point in self.points) == 1
        if not is_unique or self.unsure not in (extent.min, extent.max):
            return ""
        return f"the value {self.unsure:g} came after a save, and may be from work that was lost"


def packed(history: History) -> bytes:
    rows = {
        name: [b"".join(_POINT.pack(*point[:4]) for point in saved.points), *saved[1:]]
        for name, saved in history.items()
    }
    return bytes(msgpack.packb([VERSION, rows]))


def unpacked(raw: bytes) -> dict[str, Saved]:
    """Raises ValueError."""
    try:
        version, rows, *_ = msgpack.unpackb(raw)
        if version != VERSION:
            raise ValueError(f"they have version {version}")
        return {name: _saved(*row[: len(Saved._fields)]) for name, row in rows.items() if row[0]}
    except (TypeError, AttributeError, LookupError, struct.error, msgpack.UnpackException) as error:
        raise ValueError(type(error).__name__) from None


def _saved(data: bytes, axis: Any, sure: Any, lost: Any, is_late: Any, why: Any, unsure: Any, drawn: Any) -> Saved:
    points = [Point(plain(step), *rest) for step, *rest in _POINT.iter_unpack(data)]
    lost = min(max(int(lost), 1), len(points))  # the job can write to the copy in its folder
    axis, unsure = (axis and str(axis)), (unsure and float(unsure))
    return Saved(points, axis, min(max(int(sure), 0), lost), lost, bool(is_late), str(why), unsure, bool(drawn))


def plain(step: float) -> float:
    return int(step) if step == int(step) else step


def around_save(points: Sequence[Point], inherited: int, saved_at: float) -> tuple[int, int]:
    """`Saved.sure` and `Saved.lost`. The first value after a save may still describe it, so it is never lost."""
    own = points[inherited:]
    sure = inherited + len(list(takewhile(lambda point: point.at < saved_at - ROUNDING_SECONDS, own)))
    lost = inherited + len(list(takewhile(lambda point: point.since <= saved_at + TICK_SECONDS, own)))
    return sure, min(max(lost, sure + 1), len(points))


def continued(saved: Saved, own: Series, *, has_read: bool | None = None) -> Continued:
    """Joins an attempt's `own` values with those of its snapshot. `has_read` is whether it has read a checkpoint,
    or None if that is unknown, usually because the snapshot has none."""
    if not own.points:
        return _joined(saved, len(saved.points) if saved.axis else saved.lost, [])
    if saved.axis is None or saved.axis != own.axis:
        return _by_values(saved, own, has_read)
    return _by_steps(saved, own.points, has_read)


def _joined(saved: Saved, kept: int, own: Sequence[Point], *, is_counted: bool = False) -> Continued:
    before = saved.points[:kept]
    shift = (before[-1].number if before else 0) + 1 - (own[0].number if own else 1)
    after = [Point(plain(n + shift) if is_counted else step, value, n + shift, *rest) for step, value, n, *rest in own]
    return Continued(before + after, kept, *((saved.incomplete, saved.unsure) if kept else ("", None)))


def _by_values(saved: Saved, own: Series, has_read: bool | None) -> Continued:
    """A deterministic program repeats the values that it had not saved, or all if it starts again."""
    points, is_counted = saved.points, own.axis is None
    for start in (*(() if has_read else (0,)), *range(len(points) - 1, saved.sure - 1, -1)):
        pairs = ((points[at], new) for at, new in zip(range(start, len(points)), own.points, strict=False))
        if all(old.value == new.value for old, new in pairs):
            return _joined(saved, start, own.points, is_counted=is_counted)
    joined = _joined(saved, saved.lost, own.points, is_counted=is_counted)
    if has_read is None:
        return joined._replace(incomplete=joined.incomplete or MAY_HAVE_RESTARTED)
    return joined._replace(unsure=points[saved.lost - 1].value) if saved.is_late and saved.lost > 1 else joined


def _by_steps(saved: Saved, own: list[Point], has_read: bool | None) -> Continued:
    points, steps = saved.points, _steps(saved.points)
    if own[0].step <= steps[0] < steps[-1] and steps == sorted(steps):
        # Many programs evaluate once before they know their step. Only the next step shows whether this one resumed.
        later = [point for point in own if point.step > steps[0]]
        if not later and has_read:
            return _joined(saved, len(points), [point._replace(step=steps[-1]) for point in own])
        if later and later[0].step - steps[0] > 1.5 * (steps[1] - steps[0]):
            own = later
        elif (later or has_read is False) and points[saved.lost - 1].step > own[0].step:
            return Continued(own, restart=f"its {saved.axis} went back from {steps[-1]:,} to {own[0].step:,}")
    kept = _before(saved, own[0].step)
    joined = _joined(saved, kept, own)
    if kept and not joined.incomplete:
        last, first = points[kept - 1].step, own[0].step
        if first - last > 1.5 * usual_interval(points[:kept], own):
            return joined._replace(incomplete=f"the values between {saved.axis} {last:,} and {first:,} were lost")
    return joined


def _before(saved: Saved, step: float) -> int:
    """How many points precede the step at which the next attempt starts. Steps may start again within an attempt, as
    in a cross-validation, and a checkpoint may be from the middle of a step that has several values."""
    points, kept = saved.points, len(saved.points)
    while kept and step <= points[kept - 1].step <= (points[kept].step if kept < len(points) else math.inf):
        kept -= 1
    if any(one.step == other.step and one.value != other.value for one, other in pairwise(points)):
        while kept < saved.lost and points[kept].step == step:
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
