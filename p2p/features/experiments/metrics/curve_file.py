"""Writes the file from which an attempt's curves are drawn.

That file, `progress_log.COLLECTED`, has the format of ``reports.jsonl`` and is stored with the attempt's logs. It
starts with the values that the attempt has inherited, so it replaces the curves of earlier attempts.
"""

from __future__ import annotations

import json
import math
import os
from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from operator import attrgetter
from typing import NamedTuple

from coordination.reads.experiments.curves import MOST_NUMBERS
from p2p.features.experiments.metrics.points import MOST_POINTS, Point
from p2p.worker.reports import progress_log
from p2p.worker.reports.report_file import FLAGS


class Drawn(NamedTuple):
    """The points of one metric. While `inherited` stays the same, points are only added or thinned."""

    axis: str
    points: Sequence[Point]
    inherited: int


class CurveFile:
    def __init__(self, folder: str) -> None:
        self._path = f"{folder}/{progress_log.COLLECTED}"
        self._written: dict[str, tuple[int, Point]] = {}  # for each metric, `Drawn.inherited` and its last point
        self._size = 0  # points

    def update(self, metrics: Mapping[str, Drawn]) -> None:
        """Appends the new points, or replaces the file if earlier ones have changed or are thinned. Raises OSError."""
        new = {name: self._unwritten(name, drawn) for name, drawn in metrics.items() if drawn.points}
        is_large = self._size > 2 * sum(len(drawn.points) for drawn in metrics.values()) + MOST_POINTS
        appended = {name: drawn for name, drawn in new.items() if drawn is not None}
        if new and (not self._written or is_large or len(appended) < len(new) or self._written.keys() - new.keys()):
            draft, self._written, self._size = f"{self._path}.new", {}, 0
            with suppress(FileNotFoundError):
                os.unlink(draft)  # noqa: PTH108 - a string
            self._append(draft, metrics)
            os.replace(draft, self._path)  # noqa: PTH105
        elif any(drawn.points for drawn in appended.values()):
            self._append(self._path, appended)
        self._written = {name: (curve.inherited, curve.points[-1]) for name, curve in metrics.items() if curve.points}

    def _unwritten(self, name: str, drawn: Drawn) -> Drawn | None:
        """None if the file has points that the metric does not have any more."""
        if name not in self._written:
            return drawn
        inherited, last = self._written[name]
        done = bisect_right(drawn.points, last.number, key=attrgetter("number"))
        now = drawn.points[done - 1]
        if inherited != drawn.inherited or (now.number == last.number and now.step != last.step):
            return None
        return drawn._replace(points=drawn.points[done:])

    def _append(self, path: str, metrics: Mapping[str, Drawn]) -> None:
        handle = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | FLAGS, 0o644)
        with open(handle, "w", encoding="ascii") as file:  # noqa: PTH123 - a handle
            file.writelines(_lines(metrics))
        self._size += sum(len(drawn.points) for drawn in metrics.values())


def _lines(metrics: Mapping[str, Drawn]) -> Iterator[str]:
    """Values of one time and step share a line, so that one metric can be drawn over another. The numbers are nested
    under an empty name, because a metric may be named "at"."""
    rows: dict[tuple[float, float, str], list[dict[str, float]]] = {}
    for name, (axis, points, _) in metrics.items():
        at = 0.0
        for point in points:
            at = max(at, point.at)  # the clocks of two attempts may differ
            if not math.isnan(point.value):
                same = rows.setdefault((at, point.step, axis), [{axis: point.step}])
                if name in same[-1] or len(same[-1]) >= MOST_NUMBERS:
                    same.append({axis: point.step})
                same[-1][name] = point.value
    for key in sorted(rows):
        for numbers in rows[key]:
            yield json.dumps({"at": round(key[0], 3), "": numbers}, separators=(",", ":")) + "\n"
