"""Merges the sources of one attempt into its summary, its series, and the file from which its curves are drawn.

That file, `progress_log.COLLECTED`, has the format of ``reports.jsonl`` and is stored with the attempt's logs. It omits
the job's own reports, which are drawn from their own files. A restarted node reads all sources again and replaces it.
"""

from __future__ import annotations

import json
import logging
import math
import os
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination import job_warnings
from coordination.jobs.metric_summary import MOST_METRICS, Extent
from coordination.reads.curves import GREATEST, LONGEST_NAME, MOST_NUMBERS, Sample, step_name
from p2p.job_user import acting, as_node
from p2p.worker import progress_log
from p2p.worker.allocations import LocalJob
from p2p.worker.job_metrics import lightning, tensorboard, trainer_state
from p2p.worker.job_metrics.own_reports import OwnReports
from p2p.worker.job_metrics.patterns import Matcher, Patterns
from p2p.worker.job_metrics.source import Source, Unreadable
from p2p.worker.report_file import FLAGS

log = logging.getLogger(__name__)

MOST_FILES = 200
DRAWN_POINTS = 500  # of a metric are written each time its number of values doubles, after the first 1,000
MOST_POINTS = 20_000  # of a series; then every second one is dropped
OUTPUT = "its output"


class Point(NamedTuple):
    """One value of a metric, which may be NaN. Without a reported step, the values are numbered from 1."""

    step: float
    value: float


@dataclass(slots=True)
class _Metric:
    kind: str  # of its source
    extent: Extent = field(default_factory=Extent)
    count: int = 0
    points: list[Point] = field(default_factory=list)
    undrawn: Sample | None = None  # its last value, if that was left out of the file


def is_metric_file(name: str) -> bool:
    return name in (lightning.FILE, trainer_state.FILE) or tensorboard.IN_NAME in name


class Collector:
    """Not thread-safe."""

    def __init__(self, job: LocalJob, matcher: Matcher, *, keeps_series: bool = False) -> None:
        self._job, self._keeps_series = job, keeps_series
        patterns = job.description.get("metrics") or {}
        self._patterns = Patterns(job.directory, patterns, matcher) if patterns else None
        # By path. A source that has failed stays as None, so that it is not added again.
        self._sources: dict[str, Source | None] = {OUTPUT: self._patterns, "its reports": OwnReports(job.directory)}
        self._metrics = {job.mask.text(name): _Metric(Patterns.kind) for name in patterns}
        self._masked: dict[str, str] = {}
        self._left_out: dict[str, None] = {}  # a few names beyond the limit
        self._not_finite: dict[str, None] = {}
        self._problems: dict[str, None] = {}
        self._has_written = False

    def add_files(self, paths: Sequence[str]) -> None:
        """`paths` are all files that pass `is_metric_file`, oldest first."""
        runs: dict[str, list[str]] = {}
        # For a metric that Lightning writes to both, the CSV file wins, because its values have double precision.
        for path in sorted(paths, key=lambda path: not path.endswith(f"/{lightning.FILE}")):
            if path.endswith(f"/{trainer_state.FILE}"):
                runs.setdefault(trainer_state.run_folder(path), []).append(path)
            elif path.endswith(f"/{lightning.FILE}"):
                self._add_source(path, lightning.MetricsCsv(path))
            else:
                self._add_source(path, tensorboard.EventFile(path))
        for folder, states in runs.items():
            if isinstance(
                source := self._add_source(folder, trainer_state.TrainerStates()), trainer_state.TrainerStates
            ):
                source.paths = states

    def _add_source(self, path: str, source: Source) -> Source | None:
        if path not in self._sources and len(self._sources) - 2 >= MOST_FILES:
            self.warn(f"only {MOST_FILES} files with metrics are read")
            return None
        return self._sources.setdefault(path, source)

    def read(self, until: float, *, final: bool = False) -> bool:
        """Reads what is new, and returns whether that is all. It stops after the first block that ends later than
        `until` (monotonic)."""
        with acting(self._job.user):
            for path in self._sources:
                while (source := self._sources[path]) and (samples := self._next(path, source, final)) is not None:
                    self._write([drawn for sample in samples if (drawn := self._add(source.kind, sample))])
                    if time.monotonic() >= until:
                        return False
            if final:
                self._write([metric.undrawn for metric in self._metrics.values() if metric.undrawn is not None])
        return True

    def _next(self, path: str, source: Source, final: bool) -> list[Sample] | None:
        try:
            return source.read(final=final)
        except Unreadable as error:
            problem = str(error)
        except Exception as error:  # no file may keep a job from finishing
            problem = f"cannot be read ({type(error).__name__}: {error})"
            with as_node():
                log.warning("job %s, attempt %d: %r cannot be read", *self._job.key, path, exc_info=True)
        self._sources[path] = None
        if problem:
            self.warn(f"{path if path == OUTPUT else repr(path.rpartition('/')[2])} {problem}")
        return None

    def _add(self, kind: str, sample: Sample) -> Sample | None:
        """Returns the part of the sample that belongs in the file."""
        axis = step_name(sample.numbers)
        if axis is not None and not abs(sample.numbers[axis]) < GREATEST:
            return None
        at_step = {} if axis is None else {axis: _plain(sample.numbers[axis])}
        drawn = {}
        for reported, number in sample.numbers.items():
            name = self._masked.get(reported) or self._job.mask.text(reported)
            if reported == axis or (metric := self._metric(name, kind)) is None:
                continue
            self._masked[reported] = name
            metric.count += 1
            value = number if abs(number) < GREATEST else math.nan
            self._record(metric, Point(metric.count if axis is None else at_step[axis], value))
            if math.isnan(value):
                self._not_finite[name] = None
            elif kind == OwnReports.kind:
                continue
            elif (metric.count - 1) % (1 << max((metric.count // DRAWN_POINTS).bit_length() - 1, 0)):
                metric.undrawn = Sample(sample.at, {**at_step, name: value})
            else:
                drawn[name], metric.undrawn = value, None
        return Sample(sample.at, at_step | drawn) if drawn else None

    def _metric(self, name: str, kind: str) -> _Metric | None:
        if name not in self._metrics:
            if len(self._metrics) >= MOST_METRICS or len(name) > LONGEST_NAME:
                if len(self._left_out) < job_warnings.MOST_NAMED:
                    self._left_out[name[:LONGEST_NAME]] = None
                return None
            self._metrics[name] = _Metric(kind)
        return self._metrics[name] if self._metrics[name].kind == kind else None

    def _record(self, metric: _Metric, point: Point) -> None:
        metric.extent.add(*point)
        if self._keeps_series:
            if len(metric.points) >= MOST_POINTS:
                del metric.points[1::2]
            metric.points.append(point)

    def _write(self, samples: list[Sample]) -> None:
        if not samples:
            return
        lines = (line for sample in samples for line in _lines(sample))
        path = f"{self._job.directory}/{progress_log.COLLECTED}"
        try:
            if not self._has_written and os.path.lexists(path):
                os.unlink(path)  # noqa: PTH108 - a string
            handle = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | FLAGS, 0o644)
            with open(handle, "w", encoding="ascii") as file:  # noqa: PTH123 - a handle
                self._has_written = True
                file.writelines(f"{line}\n" for line in lines)
        except OSError as error:
            self.warn(f"some values could not be saved for its curves ({error.strerror})")

    def warn(self, problem: str) -> None:
        self._problems[problem] = None

    def series(self, name: str) -> list[Point]:
        """The values of a metric in the order in which they were reported. Empty without `keeps_series`."""
        return list(self._metrics[name].points) if name in self._metrics else []

    def extents(self) -> dict[str, Extent]:
        return {name: metric.extent for name, metric in self._metrics.items() if metric.count}

    def warnings(self, *, complete: bool = False) -> list[str]:
        """What was skipped, each with a prefix of `job_warnings`. For `complete`, see `Patterns.warnings`."""
        found = self._patterns.warnings(complete=complete) if self._patterns is not None else []
        if self._left_out:
            limit = f"a job has at most {MOST_METRICS} metrics, with names of up to {LONGEST_NAME} characters"
            found.append(f"{limit}, so some were left out, such as {', '.join(map(repr, self._left_out))}")
        if self._not_finite:
            names = job_warnings.first_of(list(map(repr, self._not_finite)))
            found.append(f"{names} became NaN or infinite, so the run may have diverged")
        if self._problems:
            found.append(job_warnings.first_of(list(self._problems)))
        return [self._job.mask.text(job_warnings.METRICS + problem) for problem in found]


def _lines(sample: Sample) -> Iterator[str]:
    """The numbers are nested under an empty name, because a metric may be named "at". A line holds a limited number of
    them, so the step is repeated if necessary."""
    step, *numbers = sample.numbers.items()
    for start in range(0, max(len(numbers), 1), MOST_NUMBERS - 1):
        some = dict([step, *numbers[start : start + MOST_NUMBERS - 1]])
        yield json.dumps({"at": round(sample.at, 3), "": some}, separators=(",", ":"))


def _plain(step: float) -> float:
    return int(step) if step == int(step) else step
