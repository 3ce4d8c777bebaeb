"""Reads the metrics of this node's attempts while they run, and to the end when they have exited.

`p2p.features.experiments.metrics` does the reading, in slices of time so that one job's large files delay no other job.
The summaries of running attempts go to the leader's memory, and the last one is part of the attempt's result. Of a
gang, only rank 0 is read. Each snapshot gets all values so far, which the next attempt continues. The progress in
a running attempt's log (`log_progress`) is sent with its summary.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.errors import OutcomeUnknown, Refused
from coordination.job_warnings import messages
from coordination.jobs.experiments import metric_summary
from coordination.leader.attempts.attempt_reports import LiveMetrics
from coordination.reads.progress import BarProgress
from p2p.features.experiments import metric_files
from p2p.features.experiments.log_progress.reader import LogProgress
from p2p.features.experiments.metrics import not_compared, saved_values
from p2p.features.experiments.metrics.collector import MetricCollector
from p2p.features.experiments.metrics.file_sources import is_metric_file
from p2p.features.experiments.metrics.patterns import Matcher
from p2p.features.experiments.metrics.points import Point
from p2p.job_folder.folder_layout import CHECKPOINT_FILE, CHECKPOINTS, OUTPUTS, STDIN_FILE
from p2p.job_folder.small_files import names_in
from p2p.runner.confinement.behalf import thread_time
from p2p.snapshots.listing.places import Listing
from p2p.snapshots.restored import Contents
from p2p.snapshots.trees import Metrics
from p2p.system.job_user import acting
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.hooks import NOTHING, AttemptHook, CollectedMetrics, MetricReader
from p2p.worker.reports import progress_log, report_file
from p2p.worker.reports.pace import ReportRate

log = logging.getLogger(__name__)

SLICE_SECONDS = 0.1  # of reading at a time
BUSY_SHARE = 0.25  # of the time is spent on reading while some running attempt has unread data
FIRST_SECONDS = 1.0  # the age of an attempt before which it is not read periodically
FIRST_BAR_SECONDS = 5.0  # likewise, for the progress bars in its log
SEARCH_SECONDS = 30.0  # the longest interval between searches for new files; it is shorter for a young attempt
SEARCH_CPU_SHARE = 0.0025  # of one core for all attempts: large directories lengthen the interval
FINAL_SECONDS = 60.0  # of reading after the exit, for which the result waits
SNAPSHOT_SECONDS = 5.0  # of reading, for which a snapshot of a running attempt waits
RESEND_SECONDS = 20.0  # an unchanged summary is sent again, because a new leader has none
_REPORTS = frozenset({report_file.REPORTS, progress_log.PROGRESS, progress_log.FILE})
_USUAL = frozenset({"stdout", "stderr", "result.json", STDIN_FILE, OUTPUTS, CHECKPOINTS})  # in an attempt's folder


class WatchedPoints(NamedTuple):
    points: list[Point]
    is_complete: bool  # the attempt has exited, and everything is read
    lacks_earlier: bool = False  # it is a retry without the values of earlier attempts


@dataclass(slots=True)
class _Attempt:
    """Use with its lock."""

    new_collector: Callable[[], MetricCollector]  # blocks
    lock: threading.Lock = field(default_factory=threading.Lock)
    search_at: float = 0.0  # monotonic
    final_seconds: float | None = None  # spent since the exit
    collected: CollectedMetrics | None = None  # once everything is read
    sent: LiveMetrics | None = None
    sent_at: float = 0.0
    values: int = 0  # of all metrics
    listed: frozenset[bytes] = frozenset()  # the files with metrics in its last snapshot
    saved_counts: dict[str, int] = field(default_factory=dict)  # of metrics that had no value after the last save then
    log_progress: LogProgress | None = None
    _collector: MetricCollector | None = None

    @property
    def collector(self) -> MetricCollector:
        self._collector = self._collector or self.new_collector()
        return self._collector


class MetricWatch(AttemptHook, MetricReader):
    """The methods that block may be called from any thread."""

    def __init__(
        self,
        allocations: Allocations,
        dispatcher: DispatcherClient,
        interval_seconds: float,
        *,
        on_ahead: Callable[[LocalJob], None] = lambda job: None,
        check_resume: Callable[[LocalJob], None] = lambda job: None,
    ) -> None:
        """For the last two, see `JobSnapshots.note_new_metrics` and `ResumeChecks.update`."""
        self._allocations, self._dispatcher, self._interval_seconds = allocations, dispatcher, interval_seconds
        self._attempts: dict[Key, _Attempt] = {}
        self._without_metrics: dict[Key, CollectedMetrics] = {}  # finished attempts that need no collector
        self._matcher = Matcher()
        self._on_ahead = on_ahead
        self._check_resume = check_resume

    def is_metric_file(self, name: str) -> bool:
        return is_metric_file(name)

    def has_several_values(self, contents: Contents) -> bool:
        try:
            return any(len(metric.points) > 1 for metric in saved_values.unpacked(contents.metric_values).values())
        except ValueError:
            return False

    def record_start(self, job: LocalJob, contents: Contents) -> None:
        metric_files.record_start(job, contents)

    def follow(self, job: LocalJob, name: str) -> Callable[[], WatchedPoints]:
        """Returns a function that reads what is new and returns all values of a metric so far. It blocks, and still
        works after the attempt has been reported."""
        attempt = self._attempt(job)

        def read() -> WatchedPoints:
            with attempt.lock:
                self._read(job, attempt, time.monotonic() + SLICE_SECONDS)
                lacks_earlier = job.attempt > 1 and not attempt.collector.has_saved_values
                return WatchedPoints(attempt.collector.series(name), attempt.collected is not None, lacks_earlier)

        return read

    def _attempt(self, job: LocalJob) -> _Attempt:
        if (attempt := self._attempts.get(job.key)) is None:
            new = _Attempt(lambda: MetricCollector(job, self._matcher, *metric_files.inherited(job)))
            attempt = self._attempts.setdefault(job.key, new)
        return attempt

    def _read(self, job: LocalJob, attempt: _Attempt, until: float) -> bool:
        """Returns whether the running attempt has nothing unread."""
        if attempt.final_seconds is not None or job.started_ms is None:
            return True
        if time.monotonic() >= attempt.search_at:
            cpu_before, age = thread_time(), time.time() - job.started_ms / 1000
            _search(job, attempt.collector)
            affordable = (thread_time() - cpu_before) * len(self._attempts) / SEARCH_CPU_SHARE
            is_urgent = job.spec.stop_early and not any(attempt.collector.counts().values())
            attempt.search_at = time.monotonic() + (
                affordable / 20 if is_urgent else max(min(age / 4, SEARCH_SECONDS), affordable)
            )
        self._check_resume(job)
        return attempt.collector.read(until)

    # -- running attempts ----------------------------------------------------------------------------------------------

    async def run(self) -> None:
        try:
            await run_periodically(self._read_running, self._interval_seconds, wait_first=True)
        finally:
            if self._matcher.is_running:
                await asyncio.to_thread(self._matcher.close)

    async def _read_running(self) -> float:
        """Reads and sends the new metrics of running attempts. Returns the seconds until the next reading."""
        jobs, started_by_ms = self._allocations.jobs, (time.time() - FIRST_SECONDS) * 1000
        for key in set(self._attempts).difference(jobs):  # read once more just as they were reported
            self.forget(key)
        running = [job for job in jobs.values() if _is_read(job) and (job.started_ms or 0) <= started_by_ms]
        started = time.monotonic()
        is_behind, changed = await asyncio.to_thread(self._read_all, running) if running else (False, [])
        pause = (time.monotonic() - started) * (1 / BUSY_SHARE - 1) if is_behind else self._interval_seconds
        if changed:
            await self._send_changed(changed)
        if self._matcher.is_running and not any(job.spec.metrics for job in jobs.values()):
            await asyncio.to_thread(self._matcher.close)
        return pause

    def _read_all(self, jobs: list[LocalJob]) -> tuple[bool, list[LiveMetrics]]:
        """Returns whether some attempt has unread data, and the summaries to send. Blocks."""
        is_behind, changed = False, []
        for job in jobs:
            attempt = self._attempt(job)
            with attempt.lock:
                is_behind |= not self._read(job, attempt, time.monotonic() + SLICE_SECONDS)
                extents = attempt.collector.extents()
                summary, warnings = metric_summary.packed(extents), attempt.collector.warnings()
                warnings += not_compared.while_running(job, attempt.collector)
                counts = attempt.collector.counts()
                steps = {
                    name: extent.step
                    for name, extent in extents.items()
                    if counts.get(name) and extent.step is not None
                }
                job.pace = job.pace or ReportRate()
                job.pace.note(steps, time.monotonic())
                if (values := sum(counts.values())) > attempt.values:
                    attempt.values, job.progress.measured_at = values, time.monotonic()
                if any(count > attempt.saved_counts.get(name, count) for name, count in counts.items()):
                    attempt.saved_counts = {}
                    self._on_ahead(job)
                bar = _read_bar(job, attempt)
            warnings, now = job.masked(warnings), time.monotonic()
            live = LiveMetrics(job.id, job.attempt, summary, tuple(messages(warnings)), warnings or None, bar)
            has_content = summary or warnings or bar or attempt.sent is not None  # an empty one withdraws a bar
            if has_content and (live != attempt.sent or now - attempt.sent_at >= RESEND_SECONDS):
                attempt.sent, attempt.sent_at = live, now
                changed.append(live)
        return is_behind, changed

    async def _send_changed(self, changed: list[LiveMetrics]) -> None:
        try:
            await self._dispatcher.send_metrics(changed)
        except (Refused, OutcomeUnknown) as error:  # there is no leader
            log.debug("the metrics of running jobs will be sent again: %s", error)

    def for_snapshot(self, job: LocalJob, listing: Listing) -> Metrics:
        if not _may_be_read(job):
            return Metrics()
        if job.key in self._without_metrics:
            return Metrics(saved_values.packed({}))
        attempt, saved_at = self._attempt(job), metric_files.last_save(listing)
        with suppress(OSError):
            saved_at = max(saved_at, (job.folder / CHECKPOINT_FILE).lstat().st_mtime)
        listed = frozenset(path for path in listing if is_metric_file(os.fsdecode(path.rpartition(b"/")[2])))
        with attempt.lock:
            if listed - attempt.listed:
                attempt.search_at = 0.0
            if not job.ended:
                self._read(job, attempt, time.monotonic() + SNAPSHOT_SECONDS)
            elif attempt.collected is None:
                self._read_rest(job, attempt, time.monotonic() + FINAL_SECONDS)
            attempt.collector.best.look(listing)
            saved, counts = attempt.collector.history(saved_at), attempt.collector.counts()
            summary = metric_summary.packed(attempt.collector.extents(final=True))
            lost = attempt.collector.lost_best() or attempt.collector.best.suspect
            attempt.listed = listed
            attempt.saved_counts = {
                name: count
                for name, count in counts.items()
                if name not in saved or saved[name].before(saved_at) == len(saved[name].points)
            }
        return Metrics(saved_values.packed(saved, lost), (summary or b"").decode())

    # -- finished attempts ---------------------------------------------------------------------------------------------

    def collect(
        self, ended: Sequence[tuple[LocalJob, bool]], with_outputs: Collection[Key]
    ) -> tuple[dict[Key, CollectedMetrics], list[Key]]:
        found: dict[Key, CollectedMetrics] = {}
        skipped: list[Key] = []
        interrupted: list[Key] = []
        until = time.monotonic() + SLICE_SECONDS
        for job, completed in ended:
            has_outputs = job.key in with_outputs or job.outcome.outputs is not None
            if has_outputs and (found or interrupted) and time.monotonic() >= until:
                skipped.append(job.key)
            elif not self.may_have_any(job, has_outputs=has_outputs):
                found[job.key] = self._without_metrics[job.key]
            elif interrupted:
                skipped.append(job.key)
            elif (collected := self.finish(job, until, completed=completed)) is None:
                interrupted.append(job.key)
            else:
                found[job.key] = collected
        return found, skipped + interrupted

    def may_have_any(self, job: LocalJob, *, has_outputs: bool) -> bool:
        """Whether a finished attempt needs `finish`. For most short jobs this is the only cost of metrics. Blocks."""
        if job.key in self._attempts or job.spec.metrics:
            return True
        if has_outputs and job.key in self._without_metrics:
            return False  # it was searched before its outputs were stored
        names = names_in(job.directory)
        if _has_sources(job, names, has_outputs=has_outputs):
            return True
        self._without_metrics[job.key] = CollectedMetrics(may_have_reports=False, names=names)
        return False

    def finish(self, job: LocalJob, until: float, *, completed: bool) -> CollectedMetrics | None:
        """Reads the rest of an attempt's metrics until a monotonic time. Returns None if it must be called again.
        Blocks."""
        if not _may_be_read(job) or job.started_ms is None:
            return NOTHING
        attempt = self._attempt(job)
        with attempt.lock:
            if attempt.collected is None and self._read_rest(job, attempt, until):
                collector = attempt.collector
                collector.best.look()
                warnings = collector.warnings(complete=completed)
                warnings += not_compared.at_end(job, collector) if completed else []
                attempt.collected = CollectedMetrics(collector.extents(final=True), warnings, finals=collector.finals())
            return attempt.collected

    def _read_rest(self, job: LocalJob, attempt: _Attempt, until: float) -> bool:
        started = time.monotonic()
        if attempt.final_seconds is None:
            _search(job, attempt.collector)
        is_read = attempt.collector.read(until, final=True)
        attempt.final_seconds = (attempt.final_seconds or 0.0) + time.monotonic() - started
        if not is_read and attempt.final_seconds >= FINAL_SECONDS:
            attempt.collector.warn(f"the last values are missing, because reading took over {FINAL_SECONDS:.0f} s")
            attempt.collector.draw()
        return is_read or attempt.final_seconds >= FINAL_SECONDS

    def forget(self, key: Key) -> None:
        self._attempts.pop(key, None)
        self._without_metrics.pop(key, None)


def _read_bar(job: LocalJob, attempt: _Attempt) -> BarProgress | None:
    """A service or a session has no end that a bar could predict. Blocks."""
    now_ms = round(time.time() * 1000)
    if job.spec.service or job.spec.interactive or now_ms - (job.started_ms or now_ms) < FIRST_BAR_SECONDS * 1000:
        return None
    attempt.log_progress = attempt.log_progress or LogProgress(job.directory)
    with acting(job.user):
        bar = attempt.log_progress.read(now_ms)
    return None if bar is None else bar._replace(says=job.reportable(bar.says))


def _has_sources(job: LocalJob, names: Collection[str], *, has_outputs: bool) -> bool:
    """Whether a collector may find values or a reason to warn. `names` are the entries of the attempt's folder."""
    if not _REPORTS.isdisjoint(names):
        return True
    if not has_outputs:
        ran_in_folder = not (job.spec.cwd or job.spec.has_work_folder)
        return ran_in_folder and not _USUAL.issuperset(names)
    if not names or job.rank or job.spec.stop_early or metric_files.INHERITED in names:
        return True
    return bool(metric_files.find(job) or metric_files.in_shared_directory(job))


def _search(job: LocalJob, collector: MetricCollector) -> None:
    collector.add_files(paths := metric_files.find(job))
    if not paths and not job.spec.metrics and (warning := metric_files.in_shared_directory(job)):
        collector.warn(warning)


def _is_read(job: LocalJob) -> bool:
    return job.is_running and job.spec.folder and _may_be_read(job)


def _may_be_read(job: LocalJob) -> bool:
    """Without an attempt's spec, its inputs look like its own files, and its patterns are missing. Its curves then
    stay as they were drawn before the node restarted."""
    return not job.rank and not job.spec.is_unknown
