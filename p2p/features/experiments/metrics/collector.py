"""Merges the sources of one attempt into the values of its metrics, which continue those of its snapshot.

The job's summary, curves and rungs, and the history in its next snapshot, all come from these values. A restarted node
reads all sources again.
"""

from __future__ import annotations

import logging
import math
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.experiments import halving
from coordination.jobs.experiments.metric_summary import MOST_METRICS, Extent, FinalValue
from coordination.reads.experiments.curves import GREATEST, LONGEST_NAME, ReportedSample, step_name
from p2p.features.experiments.metrics import file_sources
from p2p.features.experiments.metrics.best_files import BestFiles, Replaced
from p2p.features.experiments.metrics.curve_file import CurveFile, Drawn
from p2p.features.experiments.metrics.endings import Endings, final_value
from p2p.features.experiments.metrics.file_sources import RestoredSamples
from p2p.features.experiments.metrics.metric import AttemptStart, Metric
from p2p.features.experiments.metrics.own_reports import OwnReports
from p2p.features.experiments.metrics.patterns import Matcher, Patterns
from p2p.features.experiments.metrics.points import MetricPoints, Point
from p2p.features.experiments.metrics.saved_values import History, SavedMetric, plain
from p2p.features.experiments.metrics.source import MetricSource, UnreadableSource
from p2p.snapshots.listing.places import CHECKPOINTS, plain_path, user_path
from p2p.system.job_user import acting, as_node
from p2p.worker.attempt.local_job import LocalJob

log = logging.getLogger(__name__)

MOST_FILES = 200
DRAW_SECONDS = 10.0  # between updates of the curves while there is unread data
OUTPUT, REPORTS = "its output", "its reports"
UNREAD = "the last values were not read"


class MetricCollector:
    """`history` is that of the restored snapshot, and `restored` has the checksums of its files. `best` are its best
    models. Not thread-safe."""

    def __init__(
        self,
        job: LocalJob,
        matcher: Matcher,
        history: History | None = None,
        restored: Mapping[str, bytes] | None = None,
        best: BestFiles | None = None,
    ) -> None:
        self._job, self.has_saved_values = job, history is not None
        self.best = best or BestFiles(job, {})
        self._restored = {path: RestoredSamples(sums) for path, sums in (restored or {}).items()}
        patterns = job.spec.metrics
        self._patterns = _patterns_of(job, matcher) if patterns else None
        self._pattern_step = step_name(patterns)
        self._reports = OwnReports(job.directory, patterns)
        self._file_endings: Endings = {}
        # By path. A source that has failed stays as None, so that it is not added again.
        self._sources: dict[str, MetricSource | None] = {OUTPUT: self._patterns, REPORTS: self._reports}
        self._metrics = {name: Metric(name, Patterns.kind) for name in map(job.mask.text, patterns)}
        if text := job.spec.stop_early:  # it always has a place, and every report up to the last rung
            name = halving.parse(text).objective.metric
            self._metrics.setdefault(name, Metric(name)).own = MetricPoints(head=halving.MOST_REPORTS)
        for name, saved in (history or {}).items():
            metric = self._metrics.setdefault(name, Metric(name))
            metric.saved, metric.is_drawn = saved, saved.is_drawn
        self._masked: dict[str, str] = {}
        self._left_out: dict[str, None] = {}  # a few names beyond the limit
        self._not_finite: dict[str, None] = {}
        self._problems: dict[str, None] = {}
        self._incomplete: dict[str, str] = {}  # by the kind of a source that has failed
        self._curves, self._drawn_at = CurveFile(job.directory), time.monotonic()
        self._read_at = 0.0  # unix time: everything written until then has been read
        self._is_behind = False

    def add_files(self, paths: Sequence[str]) -> None:
        """`paths` are all files that pass `is_metric_file`, oldest first."""
        if not file_sources.update(self._sources, paths, MOST_FILES + 2):
            self.warn(f"only {MOST_FILES} files with metrics are read")

    def read(self, until: float, *, final: bool = False) -> bool:
        """Reads what is new, and returns whether that is all. It stops after the first block that ends later than
        `until` (monotonic)."""
        began = time.time()
        with acting(self._job.user):
            files = [path for path in self._sources if path not in (OUTPUT, REPORTS)]
            is_read = self._read_sources((OUTPUT, REPORTS), until, final)  # these are directly in the job's folder
            self._is_behind = not (is_read and (not files or self._job.act(self._read_sources, files, until, final)))
            if not self._is_behind:
                self._read_at = began
            if not self._is_behind or time.monotonic() - self._drawn_at >= DRAW_SECONDS:
                self.draw()
        return not self._is_behind

    def _read_sources(self, paths: Sequence[str], until: float, final: bool) -> bool:
        for path in paths:
            while (source := self._sources[path]) and (samples := self._next(path, source, final)) is not None:
                for sample in self._restored[path].new_of(samples) if path in self._restored else samples:
                    self._add(source.kind, sample)
                    if path not in (OUTPUT, REPORTS):
                        self._note_ending(path, source.kind, sample)
                if time.monotonic() >= until:
                    return False
        return True

    def _next(self, path: str, source: MetricSource, final: bool) -> list[ReportedSample] | None:
        name = path if path in (OUTPUT, REPORTS) else repr(path.rpartition("/")[2])
        try:
            return source.read(final=final)
        except UnreadableSource as error:
            problem = str(error)
        except Exception as error:  # no file may keep a job from finishing
            problem = f"cannot be read ({type(error).__name__}: {error})"
            with as_node():
                log.warning("job %s, attempt %d: %r cannot be read", *self._job.key, path, exc_info=True)
        finally:
            self._problems.update((f"{name} {text}", None) for text in source.problems)
        self._sources[path] = None
        if problem:
            self.warn(f"{name} {problem}")
            self._incomplete[source.kind] = self._job.mask.text(f"{name} was not read to its end")
        return None

    def _add(self, kind: str, sample: ReportedSample) -> None:
        axis = step_name(sample.numbers) or (self._pattern_step if kind == Patterns.kind else None)
        step = None if axis is None else sample.numbers.get(axis, 0)
        if step is not None and not abs(step) < GREATEST:
            return
        step, at = step and plain(step), sample.at or time.time()
        for reported, number in sample.numbers.items():
            name = self._masked.get(reported) or self._job.mask.text(reported)
            if reported == axis or (metric := self._metric(name, kind)) is None:
                continue
            self._masked[reported] = name
            if not abs(number) < GREATEST:
                number, self._not_finite[name] = math.nan, None  # noqa: PLW2901
            metric.own.axis = metric.own.axis or axis
            metric.is_drawn = kind != OwnReports.kind or metric.own.axis is not None
            metric.own.add(step, number, at, self._read_at)

    def _note_ending(self, path: str, kind: str, sample: ReportedSample) -> None:
        """The files of one kind in one folder continue each other."""
        folder = path.rpartition("/")[0].removeprefix(f"{self._job.directory}/")
        endings = self._file_endings.setdefault(f"{folder}/ ({kind})", {})
        for name, value in sample.numbers.items():
            if name in self._masked or name in self._metrics:
                endings[name] = value

    def _metric(self, name: str, kind: str) -> Metric | None:
        if name not in self._metrics:
            if len(self._metrics) >= MOST_METRICS or len(name) > LONGEST_NAME:
                if len(self._left_out) < job_warnings.MOST_NAMED:
                    self._left_out[name[:LONGEST_NAME]] = None
                return None
            self._metrics[name] = Metric(name, kind)
        metric = self._metrics[name]
        metric.kind = metric.kind or kind
        return metric if metric.kind == kind else None

    @property
    def _start(self) -> AttemptStart:
        job = self._job
        has_checkpoint = bool(job.spec.checkpoint or job.spec.checkpoints or job.spec.snapshots)
        # The values of restored files that were skipped are only in the history.
        repeats_files = any(restored.skipped for restored in self._restored.values())
        replaced = job.resumption.replaced_unread and not repeats_files
        has_read = job.spec.checkpoint is not None or job.resumption.has_read_restored
        return AttemptStart(
            job.attempt > 1,
            self.has_saved_values,
            has_checkpoint,
            has_read,
            replaced,
            job.resumption.read_checkpoint_at,
            0.0 if self._has_remembered_best else self.best.replaced_saved_at,
        )

    @property
    def _has_remembered_best(self) -> bool:
        """A program that has forgotten its best value replaces the model before its second evaluation. One that does
        so later has another reason, such as a metric that we do not know."""
        evaluated = (metric.own.points for metric in self._metrics.values() if metric.is_held_out)
        seconds = [points[1].at if len(points) > 1 else math.inf for points in evaluated if points]
        return max(seconds, default=math.inf) <= self.best.kept_until

    def draw(self) -> None:
        """Updates the curves, and the job's `steps_restarted`. Its own reports are drawn from their files."""
        start, drawn, self._drawn_at = self._start, {}, time.monotonic()
        for name, metric in self._metrics.items():
            values = metric.values(start)
            self._job.resumption.steps_restarted = self._job.resumption.steps_restarted or values.restart
            if metric.is_drawn:
                points = values.points[: values.inherited] if metric.kind == OwnReports.kind else values.points
                drawn[name] = Drawn(metric.axis or "step", points, values.inherited)
        try:
            with acting(self._job.user):
                self._curves.update(drawn)
        except OSError as error:
            self.warn(f"some values could not be saved for its curves ({error.strerror})")

    def warn(self, problem: str) -> None:
        self._problems[problem] = None

    def series(self, name: str) -> list[Point]:
        """The values of a metric in the order in which they were reported. Without steps, those of the snapshot count
        only once the program has read a checkpoint."""
        if (metric := self._metrics.get(name)) is None:
            return []
        start = self._start
        if (
            metric.axis is None
            and not start.has_read
            and not any(restored.skipped for restored in self._restored.values())
        ):
            return list(metric.own.points)
        return metric.values(start).points

    def extents(self, *, final: bool = False) -> dict[str, Extent]:
        """With `final`, nothing more will be read."""
        start, found = self._start, {}
        for name, metric in self._metrics.items():
            if (extent := metric.extent(start)) is not None:
                reason = self._why_incomplete(name, metric, final=final)
                found[name] = replace(extent, incomplete=reason, follows=None) if reason else extent
        return found

    def finals(self) -> dict[str, FinalValue]:
        """For each of the `extents` of an attempt that has exited."""
        with acting(self._job.user):
            endings = (self._patterns.endings if self._patterns else {}) | self._reports.endings() | self._file_endings
        mask, by_name = self._job.mask.text, defaultdict[str, dict[str, float]](dict)
        for source, values in endings.items():
            for name, value in values.items():
                by_name[mask(name)][mask(source)] = value
        return {
            name: self._why_incomplete(name, self._metrics[name], final=True) or final_value(by_name[name])
            for name in self.extents(final=True)
        }

    def history(self, saved_at: float) -> dict[str, SavedMetric]:
        """The values for a snapshot whose last save was at a unix time."""
        start, found = self._start, {}
        for name, metric in self._metrics.items():
            if (saved := metric.to_save(start, saved_at, self._why_incomplete(name, metric, final=True))) is not None:
                found[name] = saved
        return found

    def counts(self) -> dict[str, int]:
        """How many values this attempt has reported of each metric."""
        return {name: metric.own.count for name, metric in self._metrics.items()}

    def _why_incomplete(self, name: str, metric: Metric, *, final: bool) -> str:
        of_pattern = self._patterns.incomplete.get(name) if self._patterns is not None else None
        return of_pattern or self._incomplete.get(metric.kind) or (UNREAD if final and self._is_behind else "")

    def warnings(self, *, complete: bool = False) -> list[JobWarning]:
        """What was skipped. For `complete`, see `Patterns.warnings`."""
        # An attempt that inherits values may have little left to print.
        inherits = any(metric.saved is not None for metric in self._metrics.values())
        found = self._patterns.warnings(complete=complete and not inherits) if self._patterns is not None else []
        if self._left_out:
            limit = f"a job has at most {MOST_METRICS} metrics, with names of up to {LONGEST_NAME} characters"
            found.append(f"{limit}, so some were left out, such as {', '.join(map(repr, self._left_out))}")
        if self._not_finite:
            names = job_warnings.first_of(list(map(repr, self._not_finite)))
            found.append(f"{names} became NaN or infinite, so the run may have diverged")
        if self._problems:
            found.append(job_warnings.first_of(list(self._problems)))
        return [*self._about_best(), *map(job_warnings.METRICS, found)]

    def lost_best(self) -> Replaced | None:
        """The best model that may have been replaced with a worse one."""
        judges = self._judges()
        if not judges:
            return self.best.suspect
        if not all(metric.values(self._start).caveats.overwritten for metric in judges):
            return None
        return self.best.replaced or self.best.suspect

    def _judges(self) -> list[Metric]:
        """The metrics by which the program may choose its best model. A training loss falls anyway."""
        judges = [metric for metric in self._metrics.values() if metric.judges_models]
        judges = [m for m in judges if m.own.count or (m.saved is not None and m.saved.caveats.overwritten)]
        return [metric for metric in judges if metric.is_held_out] or judges

    def _about_best(self) -> list[JobWarning]:
        """With the field `metric`, the warning fails the job. A program that has replaced the file only later may have
        chosen it by another metric, unless this one is from held-out data."""
        if (lost := self.lost_best()) is None:
            return []
        fields: dict[str, str] = {}
        why = "and may be worse now, because some programs forget their best score"
        if (judges := self._judges()) and (judges[0].is_held_out or self.best.suspect):
            best = judges[0].values(self._start).caveats.overwritten[0]
            fields, why = {"metric": judges[0].name}, f"although {judges[0].name!r} did not improve on {best:g}"
        option = " --checkpoints" if lost.path.startswith(CHECKPOINTS + b"/") else ""
        fetch = f"p2pctl fetch{option} --attempt {lost.attempt} {self._job.id}"
        text = f"{user_path(lost.path)} was replaced after an interruption, {why}; to get the earlier file: {fetch}"
        return [job_warnings.BEST_REPLACED(text, path=plain_path(lost.path), earlier_attempt=lost.attempt, **fields)]


def _patterns_of(job: LocalJob, matcher: Matcher) -> Patterns:
    def main_process() -> int | None:
        """The processes of a container do not descend from the job's."""
        return None if job.ended or job.spec.image else job.pid

    return Patterns(
        job.directory, job.spec.metrics, matcher, main_process=main_process, are_masked=bool(job.spec.secrets)
    )
