"""Builds the results of finished attempts and delivers them to the leader."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections import Counter
from collections.abc import Callable, Container, Mapping
from contextlib import suppress
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import NamedTuple

from coordination import job_warnings
from coordination.causes import DISK_QUOTA, IDLE, INPUT_NOT_FOUND, SERVICE_EXITED, STOPPED_EARLY
from coordination.job_warnings import JobWarning, Trait, has
from coordination.jobs import error_text
from coordination.jobs.values import ignored_files
from coordination.leader import failure_signs
from coordination.queue.commands import SETUP_FAILED, UNSPENT, AttemptDone
from coordination.reads.masking import masked_text
from coordination.repetitions import pause_can_cause
from coordination.scheduling.cuda_oom import TAIL_BYTES, is_cuda_oom
from coordination.wording import last_line, span
from p2p.runner import logs as runner_logs
from p2p.runner.client import AttemptReport, RunnerClient
from p2p.runner.scripts import WINDOWS_LINES
from p2p.system.job_user import acting
from p2p.system.tasks import wait_for_event
from p2p.worker.agent.attempt_notes import AttemptNotes
from p2p.worker.agent.cohorts import Cohorts
from p2p.worker.agent.dispatcher_client import DispatcherClient
from p2p.worker.agent.inputs import hub_caches
from p2p.worker.agent.job_files import JobFiles, completed, ran_to_end
from p2p.worker.agent.job_secrets import SECRET_MISSING, mask_report_files
from p2p.worker.agent.logs import failure_summary
from p2p.worker.agent.logs.job_logs import Finished, JobLogs, Noted, is_long
from p2p.worker.agent.outputs import denials, image_notes, missing_files
from p2p.worker.agent.resume_reports import ResumeReports
from p2p.worker.attempt import repeats
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.gpu_faults import trusted_until
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.folders.folder_layout import CHECKPOINT_FILE
from p2p.worker.folders.job_folders import note_end
from p2p.worker.hooks import NOTHING, Collected, Hooks
from p2p.worker.inspection import python_stack
from p2p.worker.launch import gpu_names
from p2p.worker.reports import progress_log
from p2p.worker.reports.small_files import MAX_CHECKPOINT_BYTES, MAX_RESULT_BYTES, read_end, read_json
from p2p.worker.snapshots.restoring import same_path
from p2p.worker.workspace import input_notes

REPORT_BATCH = 500
REPORT_BYTES = 4 << 20  # of results and checkpoints in one report
OUTPUTS_NOT_STORED = "outputs_not_stored"
NO_FAILURE = UNSPENT | {"cancelled", "stale", "lease_lost", "runner_stopped", IDLE}  # causes that were requested


class _Looked(NamedTuple):
    """The contents of the folders of finished attempts."""

    left: list[AttemptReport]  # have files that are not stored yet
    logs: Noted  # seen for the first time
    items: tuple[AttemptDone, ...]  # results that wait for nothing
    unread: list[Key]  # have metrics that are not read yet, and are looked at again


class ResultOutbox:
    """Results that no leader has accepted yet. The runner keeps each one on disk until it is acknowledged."""

    def __init__(
        self,
        dispatcher: DispatcherClient,
        allocations: Allocations,
        stats: Counter[str],
        hooks: Hooks,
        files: JobFiles | None = None,
        logs: JobLogs | None = None,
        resumes: ResumeReports | None = None,
        notes: AttemptNotes | None = None,
        before_send: Callable[[], None] = lambda: None,
    ) -> None:
        self._dispatcher, self._allocations, self._stats = dispatcher, allocations, stats
        self._files, self._logs, self._hooks, self._resumes = files, logs, hooks, resumes
        self._notes = notes
        self._before_send = before_send
        self.cohorts = Cohorts()
        self._logs_seen: set[Key] = set()
        # Results that wait for their logs. The report is here once it waits for nothing else.
        self._awaiting_logs: dict[Key, AttemptReport | None] = {}
        self._reports: dict[Key, AttemptReport] = {}
        self._looking = asyncio.Lock()
        self._sending: set[Key] = set()
        self.added, self.delivered = asyncio.Event(), asyncio.Event()
        self.ended: Counter[str] = Counter()  # see `WorkerPullLoop.ended`

    def __len__(self) -> int:
        return len(self._reports)

    def add(self, report: AttemptReport) -> None:
        job = self._allocations.jobs[report.key]
        job.enter(Phase.ENDED)
        if job.spec.service and not job.rank and ran_to_end(report):
            report = report._replace(reason=SERVICE_EXITED, error="exit code 0")  # the next attempt needs its state
        job.outcome.yields_place = completed(report) or report.reason in (*UNSPENT, "cancelled")
        self._reports[report.key] = report
        self.cohorts.arrive(report, time.monotonic())
        self.added.set()

    @property
    def has_terminated(self) -> bool:
        return any(map(_was_terminated, self._reports.values()))

    def excuse_terminated(self, why: str) -> None:
        """Reports the attempts that a SIGTERM from outside has stopped as drained, so that they are not counted."""
        for report in list(filter(_was_terminated, self._reports.values())):
            self._reports[report.key] = report._replace(reason="drained", error="it received SIGTERM")
            self._allocations.jobs[report.key].outcome.stop_reason = why

    def _save_files(self, files: JobFiles, report: AttemptReport) -> None:
        """Defers the result until the attempt's files are stored."""
        del self._reports[report.key]
        job = self._allocations.jobs[report.key]
        job.enter(Phase.STORING)
        files.save(job, report, partial(self._on_files_saved, report))

    def _on_files_saved(self, report: AttemptReport) -> None:
        if report.key in self._awaiting_logs:
            self._awaiting_logs[report.key] = report
        else:
            self.add(report)

    def _save_logs(self, logs: JobLogs, noted: Noted, looked_at: list[Key]) -> None:
        self._logs_seen.update((item.id, item.attempt) for item in noted.empty)
        self._logs_seen.update(source.key for source in chain(noted.awaited, noted.later))
        self._awaiting_logs.update((source.key, None) for source in noted.awaited)
        logs.take(noted, self._on_logs_saved)
        for key in self._awaiting_logs.keys() & self._reports.keys() & set(looked_at):
            self._awaiting_logs[key] = self._reports.pop(key)
            self._allocations.jobs[key].enter(Phase.STORING)

    def _on_logs_saved(self, key: Key) -> None:
        if (report := self._awaiting_logs.pop(key)) is not None:
            self.add(report)

    def _look(self, ended: list[tuple[AttemptReport, LocalJob]], logs: JobLogs | None) -> _Looked:
        """Blocks."""
        files = self._files
        if self._resumes is not None:
            self._resumes.update(job for _, job in ended)
        for _, job in ended:
            job.outcome.has_folder = job.spec.folder or os.access(job.directory, os.F_OK)
            if job.outcome.has_folder and job.mask:
                mask_report_files(job)
        with_folder = [(job, report) for report, job in ended if job.outcome.has_folder]
        left = {job.key: report for job, report in with_folder if files is not None and files.has_left(job, report)}
        # Before the logs are stored, which include the curves.
        metrics, unread = self._hooks.metrics.collect([(job, ran_to_end(report)) for job, report in with_folder], left)
        unseen = []
        for job, report in with_folder:
            if job.key in metrics and job.key not in self._logs_seen:
                is_awaited = job.key in left or job.outcome.outputs is not None or is_long(report)
                unseen.append(Finished(job, report, is_awaited, metrics[job.key].names))
        noted = logs.note(unseen) if logs is not None else Noted({}, [], [])
        waiting = {*left, *(source.key for source in noted.awaited), *unread, *list(self._awaiting_logs)}
        ready = [(report, job) for report, job in ended if job.key not in waiting]
        items = collect_results(self._allocations, ready, metrics)
        return _Looked(list(left.values()), noted, items, unread)

    async def start_saving(self) -> None:
        """Starts to store the files of finished attempts, even while `deliver` waits for a slow leader."""
        if self._sending:
            async with self._looking:
                await self._ready_results(without=self._sending)

    async def deliver(self, runner: RunnerClient) -> None:
        """Reports a batch to the leader, then acknowledges it to the runner. On any error it stays in the outbox.
        If all results wait for their cohorts, this only waits for a change."""
        now = time.monotonic()
        held = self.cohorts.held(now, time.time() * 1000)
        if held.keys and self._reports.keys() <= held.keys:
            self.added.clear()
            await wait_for_event(self.added, held.until - now)
            return
        async with self._looking:
            items = await self._ready_results(without=held.keys)
            self._sending = {(item.id, item.attempt) for item in items}
        try:
            if items:
                await self._send(items, runner)
        finally:
            self._sending = set()

    async def _ready_results(self, *, without: Container[Key]) -> tuple[AttemptDone, ...]:
        """The results of a batch that wait for nothing. Starts to store the files and logs of the others."""
        keys = list(islice((key for key in self._reports if key not in without), REPORT_BATCH))
        if not keys:
            return ()
        ended = [(self._reports[key], self._allocations.jobs[key]) for key in keys]
        files, logs = self._files, self._logs
        looked = await asyncio.to_thread(self._look, ended, logs if logs is not None and logs.is_possible() else None)
        if files is not None:
            for report in looked.left:
                self._save_files(files, report)
        if logs is not None:
            self._save_logs(logs, looked.logs, keys)
        for key in filter(self._reports.__contains__, looked.unread):
            self._reports[key] = self._reports.pop(key)  # behind the others
        items = looked.items
        if any(item.metrics for item in items) and not self._hooks.metrics.is_stored():
            items = tuple(item._replace(metrics=None) for item in items)
        return items

    async def _send(self, items: tuple[AttemptDone, ...], runner: RunnerClient) -> None:
        keys, files = [(item.id, item.attempt) for item in items], self._files
        if self._resumes is not None:
            items = await self._resumes.before_results(items)
        if self._notes is not None:
            await self._notes.before_results((self._reports[item.id, item.attempt], item.ok) for item in items)
        self._before_send()
        answers = await self._dispatcher.finish(items)
        refused = sum(answer is not None for answer in answers)
        self._stats["jobs_reported"] += len(keys) - refused
        self._stats["reports_refused"] += refused  # stale attempts: the job was reassigned or cancelled
        await runner.ack(keys)
        self.ended.update(["completed" if item.ok else item.cause for item in items])
        for key in keys:
            if files is not None:
                files.reported(self._allocations.jobs[key])
            self._hooks.metrics.forget(key)
            self._logs_seen.discard(key)
            self.cohorts.remove(key)
            del self._reports[key]
            del self._allocations.jobs[key]
        self.delivered.set()


def collect_results(
    allocations: Allocations, ended: list[tuple[AttemptReport, LocalJob]], metrics: Mapping[Key, Collected]
) -> tuple[AttemptDone, ...]:
    """As many results as one journal entry should carry; at least one. Blocks."""
    items: list[AttemptDone] = []
    size = 0
    for report, job in ended:
        items.append(item := result_of(allocations, report, job, metrics.get(job.key, NOTHING)))
        size += len(item.result or b"") + len(item.checkpoint or b"") + len(item.metrics or b"")
        if size >= REPORT_BYTES:
            break
    return tuple(items)


def result_of(
    allocations: Allocations, report: AttemptReport, job: LocalJob, metrics: Collected = NOTHING
) -> AttemptDone:
    """Builds an attempt's result. Blocks."""
    outcome = job.outcome
    ok = completed(report) and not outcome.storage_failure
    if report.reason == STOPPED_EARLY:  # how the process took the signal is not a result of the job
        report = report._replace(error=None, exit_code=None, signal=None)
    if report.reason == IDLE:
        why = f"it was stopped because it was idle for {span(job.spec.idle_seconds or 0)} (--idle-timeout)"
        report = report._replace(error=why, exit_code=None, signal=None)
    result, checkpoint, warnings = _read_files(job, report, metrics, ok=ok)
    ending = "" if ok else _ending(job, report)
    cause = OUTPUTS_NOT_STORED if outcome.storage_failure else report.reason or "exit"
    if cause == "exit" and not ok and _ran_out_of_gpu_memory(job, ending):
        cause = "cuda_oom"
    if cause == "exit" and outcome.exceeded_quota:
        cause = DISK_QUOTA
    code = report.exit_code if report.exit_code is not None else (-report.signal if report.signal else None)
    if not ok and pause_can_cause(cause, code):
        warnings[:0] = repeats.about_pause(job, report.ended_ms)
    if not ok and cause == "exit":
        warnings[:0] = _suspicions(allocations, job)
    has_failed = not ok and cause in ("exit", "spawn_failed", SETUP_FAILED)
    warnings += [*metrics.warnings, *_warnings_of(job, report, ok=ok, has_failed=has_failed)]
    error, details = None, None
    if warnings or not ok:
        disk = f"; the disk of {allocations.node} was full" if outcome.met_full_disk and cause not in NO_FAILURE else ""
        failure = None if ok else job.reportable(_with_advice(ending, job, report, has_failed=has_failed) + disk)
        error, warnings = error_text.compose(failure, job.masked(warnings))
        details = failure_signs.details_of(job.reportable(ending), warnings)
        if summary := _summary(ending, job, report):
            details["summary"] = job.reportable(_with_advice(summary, job, report, has_failed=has_failed) + disk)
    if outcome.has_folder:
        has_only_copy = bool(outcome.storage_failure) or any(map(_leaves_only_copy, warnings))
        note_end(job.directory, failed=not ok and cause not in NO_FAILURE, has_only_copy=has_only_copy)
    return AttemptDone(
        id=report.job,
        attempt=report.attempt,
        worker=allocations.node,
        ok=ok,
        result=result,
        error=error,
        exit_code=code,
        retryable=cause not in (SECRET_MISSING, INPUT_NOT_FOUND),
        started_ms=report.started_ms or 0,
        cause=cause,
        gpu_memory_mb=allocations.smallest_gpu_mb(job),
        checkpoint=checkpoint,
        outputs=outcome.outputs or None,
        saved=outcome.saved or None,
        metrics=None if job.rank else metrics.summary(result),
        details=details,
    )


def _suspicions(allocations: Allocations, job: LocalJob) -> list[JobWarning]:
    """What a failed program's output shows to be wrong with the way in which the node has started it."""
    warnings = hub_caches.explain(job, _last_output(job)) if hub_caches.may_hide_own_cache(job) else []
    if job.gpus:
        warnings += gpu_names.explain(job.spec, allocations.read_gpus(), _last_output(job))
    if job.spec.piped_logs:
        warnings += repeats.about_pipes(job, _last_output(job))
    return warnings


def _leaves_only_copy(warning: JobWarning) -> bool:
    """Whether the warning is about files that are only in the attempt's folder."""
    is_left = job_warnings.CHECKPOINT_DROPPED.matches(warning) or job_warnings.FILES_OUTSIDE.matches(warning)
    return is_left or has(warning, Trait.DROPS_RESULTS) or "folder" in warning["fields"]


def _read_files(
    job: LocalJob, report: AttemptReport, metrics: Collected, *, ok: bool
) -> tuple[bytes | None, bytes | None, list[JobWarning]]:
    """Reads ``result.json``, and ``checkpoint.json`` if the attempt did not complete."""
    result, checkpoint, warnings = None, None, list[JobWarning]()
    if report.started_ms is None or not job.outcome.has_folder:
        return result, checkpoint, warnings
    try:
        if not metrics.names or "result.json" in metrics.names:
            result = read_json(f"{job.directory}/result.json", MAX_RESULT_BYTES, warnings)
    except ValueError as problem:
        # Exit code 0 always completes the job: an unreadable result must not repeat a day of training.
        warnings.append(job_warnings.RESULT_DROPPED(str(problem)))
    try:
        if not ok:
            _check_written_before(job.folder / CHECKPOINT_FILE, trusted_until(job, report))
            checkpoint = read_json(f"{job.directory}/{CHECKPOINT_FILE}", MAX_CHECKPOINT_BYTES, warnings)
    except ValueError as problem:
        warnings.append(job_warnings.CHECKPOINT_DROPPED(str(problem)))
    if ok and metrics.may_have_reports and (gaps := progress_log.gaps(job.directory)):
        warnings.append(job_warnings.CURVES_INCOMPLETE(", ".join(gaps)))
    return result and job.mask.json(result), checkpoint and job.mask.json(checkpoint), warnings


def _ending(job: LocalJob, report: AttemptReport) -> str:
    """How an attempt that did not complete has ended, with the end of its output."""
    ending = job.outcome.storage_failure or report.error or f"it finished with {report.reason}"
    if report.reason == "exit" and _has_merged_output(job) and (output := runner_logs.tail(job.directory, "stdout")):
        ending = f"{ending}: {output}"
    if (known := job.outcome.known_failure) is not None and ending.endswith(known[0]):
        return f"{ending.partition(': ')[0]}: {known[1]}"
    return ending


def _summary(ending: str, job: LocalJob, report: AttemptReport) -> str:
    """The cause of a program's failure, or "" if `ending` ends with it."""
    has_output = ending and job.spec.folder and report.reason in ("exit", "out_of_memory")
    if not has_output or job.outcome.known_failure is not None or ending.endswith(WINDOWS_LINES):
        return ""
    stderr, stdout = (read_end(job.folder / name, failure_summary.READ_BYTES) for name in ("stderr", "stdout"))
    is_whole = len(ending) < runner_logs.TAIL_BYTES // 4 and ending.count("\n") < runner_logs.TAIL_LINES - 1
    if _has_merged_output(job):
        stderr = stdout
    elif is_whole:  # the log may begin with the output of a setup, which the runner leaves out
        stderr = ending.partition(": ")[2]
    found = failure_summary.summary(ending, *(masked_text(job.reportable(log)) for log in (stderr, stdout)))
    is_shown = found == ending or (found in last_line(ending) and not ending.startswith(found))
    return "" if is_shown else found


def _with_advice(ending: str, job: LocalJob, report: AttemptReport, *, has_failed: bool) -> str:
    """Adds what the node knows about the failure, and where to look."""
    if report.reason == "exit" and not job.spec.folder:
        ending += "; submit it with a folder to see what it prints"
    if report.reason == "timeout" and python_stack.kept(job.folder):
        ending += "; for its stack trace: p2pctl logs ID --stack"
    if job.outcome.stop_reason is not None and report.reason != "exit":
        ending += f": {job.outcome.stop_reason}"
    if not has_failed or job.confinement is None:
        return ending
    denial = "" if "work.shared_paths" in ending else denials.explain(job, report.error or "")
    because = (denial or report.reason != "exit") and job.spec.confined_because  # such as a refused input
    return error_text.joined([ending, denial, f"it was confined, because {because}" if because else ""]) or ""


def _warnings_of(job: LocalJob, report: AttemptReport, *, ok: bool, has_failed: bool) -> list[JobWarning]:
    """`has_failed`: the program or its setup has failed, and not its node."""
    outcome, warnings = job.outcome, job.gpu_use.warnings
    if (used_mb := round(report.usage.get("over_memory_mb", 0))) and report.reason != "memory_limit":
        text = f"it used {used_mb} MB of memory, more than its limit"
        warnings.append(job_warnings.OVER_MEMORY(text, used_mb=used_mb))
    if has_failed:
        warnings += missing_files.explain(job, report.error or "") + same_path.explain(job, report.error or "")
    if job.spec.inputs or ignored_files.VARIABLE in job.spec.env:
        with acting(job.user):
            warnings += input_notes.warnings(job.folder, None if ok else report.error, job.spec.spelling)
    if job.spec.image:
        warnings += image_notes.warnings(job, has_failed=has_failed)
    warnings += [*outcome.warnings, *outcome.restore_warnings, *outcome.environment_warnings]
    warnings += chain(*outcome.follow_warnings.values(), *(check() for check in outcome.last_checks))
    if not ok or job.rank == 0:  # once for a gang
        warnings += job.gang_warnings + repeats.about_differences(job)
    return warnings


def _check_written_before(path: Path, trusted_until: float) -> None:
    """Raises ValueError."""
    with suppress(OSError):
        if path.lstat().st_ctime - time.time() + time.monotonic() > trusted_until:
            raise ValueError(f"its GPU may have failed before it wrote {path.name}")


def _was_terminated(report: AttemptReport) -> bool:
    """Whether the job or the runner got a SIGTERM that this node did not send. A shell reports it as an exit code.
    In a login session, systemd adds SIGHUP."""
    by_signal = (report.signal or (report.exit_code or 0) - 128) in (signal.SIGTERM, signal.SIGHUP)
    return report.reason == "runner_stopped" or (report.reason == "exit" and by_signal)


def _ran_out_of_gpu_memory(job: LocalJob, error: str) -> bool:
    if is_cuda_oom(error):
        return True
    log = job.folder / ("stdout" if _has_merged_output(job) else "stderr")
    return bool(job.gpus) and is_cuda_oom(read_end(log, TAIL_BYTES))


def _last_output(job: LocalJob) -> str:
    """The end of both streams, because vLLM logs its errors to stdout."""
    return "\n".join(read_end(job.folder / name, TAIL_BYTES) for name in ("stderr", "stdout"))


def _has_merged_output(job: LocalJob) -> bool:
    """Whether this is a batch script whose stderr goes to its stdout (see `p2p.features.slurm.in_job.batch`)."""
    return job.spec.slurm is not None and not read_end(job.folder / "stderr", 1)
