"""Finishes an attempt: the steps from its exit to its result, in order (docs/internals/attempts.md).

**Every exit leads to a result, and that result is sent only after the attempt's files are stored or reported as lost.**
Otherwise a job would stay running, or a dependent job would start without its inputs. Two rules keep this true. First,
a step must be safe to repeat, because the runner reports an exit again after a reconnect or a restart of the node, and
a result is built again until a leader accepts it. Second, an exception in a step affects only the attempt that caused
it. In `STORE` it fails that attempt, whose files may be lost. In any other stage the attempt continues without the
step.

The steps are in five stages, so that hundreds of short attempts can share one thread call and one request:

1. `EXAMINE` finds out whether a disk quota or a GPU has caused a failure, before the next job gets the resources.
2. `READ` finds the attempt's metrics, and the files and logs that are not stored yet.
3. `STORE` stores its outputs and copies them to other nodes. `job_files` does that work.
4. `CHECKS` adds warnings. `results` calls this stage, and then builds the result and judges whether it is whole.
5. `ANNOUNCE` sends the leader what it needs before the result.

`outbox` decides when an attempt enters each stage, and delivers the result. A step returns what it has found, and
`Finisher` records that in `LocalJob.outcome`, which no other module writes. Below `Finisher`, each stage has its steps
and then their list. A new warning belongs in `CHECKS`, or in `STORE` if it concerns the outputs.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Awaitable, Callable, Container, Iterable, Mapping, Sequence
from itertools import chain
from typing import NamedTuple

from coordination import job_warnings
from coordination.causes import SERVICE_EXITED
from coordination.job_warnings import STEP_FAILED, JobWarning
from coordination.jobs.values import ignored_files
from coordination.queue.commands import UNSPENT, AttemptDone
from coordination.queue.retry import pause_can_cause
from coordination.scheduling.cuda_oom import TAIL_BYTES
from p2p.job_folder.small_files import read_end
from p2p.runner.client import AttemptReport
from p2p.system.job_user import acting
from p2p.worker.attempt import repeats
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.gpu_faults import GpuFaults
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.credentials.job_secrets import mask_report_files
from p2p.worker.disk.quota_faults import QuotaFaults
from p2p.worker.hooks import CollectedMetrics, WorkerHooks
from p2p.worker.inputs import hub_caches
from p2p.worker.launch import gpu_names
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.lifecycle.attempt_tasks import AttemptTasks
from p2p.worker.lifecycle.job_files import AttemptFiles, completed, ran_to_end
from p2p.worker.logs.job_logs import FinishedLogs, JobLogs, Noted
from p2p.worker.outputs import image_notes, missing_files
from p2p.worker.outputs.job_outputs import StoredFiles
from p2p.worker.snapshots import same_path
from p2p.worker.to_leader.attempt_notes import AttemptNotes
from p2p.worker.to_leader.resume_reports import ResumeReports
from p2p.worker.workspace import input_notes

log = logging.getLogger(__name__)

Results = tuple[AttemptDone, ...]


class FinishingParts(NamedTuple):
    """The parts of the worker that the steps use. A step does nothing if its part is None."""

    hooks: WorkerHooks
    files: AttemptFiles | None = None
    logs: JobLogs | None = None
    quota_faults: QuotaFaults | None = None
    gpu_faults: GpuFaults | None = None
    resumes: ResumeReports | None = None
    notes: AttemptNotes | None = None


class ExitBatch(NamedTuple):
    """Attempts that have exited. The steps of `READ` fill in the fields that have defaults."""

    ended: Sequence[tuple[LocalJob, AttemptReport]]
    logs_seen: Container[Key]  # the attempts whose logs an earlier batch has found
    with_folder: Sequence[tuple[LocalJob, AttemptReport]] = ()
    unstored: Mapping[Key, AttemptReport] = {}  # the attempts that must wait for `STORE`
    metrics: Mapping[Key, CollectedMetrics] = {}
    unread: Sequence[Key] = ()  # the attempts that must wait for a later batch to read the rest of their metrics
    logs: Noted = Noted({}, [])  # the attempts in `logs.awaited` must wait until their logs are stored

    def only(self, keys: Container[Key]) -> ExitBatch:
        """The input for a step that is to see just these attempts."""
        ended = [(job, report) for job, report in self.ended if job.key in keys]
        return self._replace(ended=ended, with_folder=[ended for ended in self.with_folder if ended[0].key in keys])


class FinishedAttempt(NamedTuple):
    """What a check gets. The attempt may never have started (`report.started_ms` is None), and may have no folder
    (`job.outcome.has_folder`)."""

    job: LocalJob
    report: AttemptReport  # the runner's account of the exit
    allocations: Allocations
    ok: bool  # whether the attempt has completed
    has_failed: bool  # whether the program or its setup has failed, as opposed to being stopped or losing its node
    cause: str
    exit_code: int | None  # negative for a signal
    report_warnings: Sequence[JobWarning]  # from reading its result, its checkpoint and its metrics


class Finisher:
    """Runs the stages, and records what their steps return."""

    def __init__(self, parts: FinishingParts) -> None:
        self.parts = parts
        self.tasks = AttemptTasks()

    def holds(self, job: LocalJob, report: AttemptReport) -> bool:
        """Runs `EXAMINE`, and returns whether a step holds the exit back."""
        for step in EXAMINE:
            try:
                if step(self.parts, job, report):
                    return True
            except Exception as error:
                _note_failure(job, error)
        return False

    def note_exit(self, job: LocalJob, report: AttemptReport) -> None:
        job.outcome.yields_place = completed(report) or report.reason in (*UNSPENT, "cancelled")

    def read(self, batch: ExitBatch) -> ExitBatch:
        """Runs `READ`. Blocks."""
        for step in READ:
            try:
                batch = step(self.parts, batch)
            except Exception:
                batch = self._read_apart(step, batch)
        with_folder = {job.key for job, _ in batch.with_folder}
        for job, _ in batch.ended:
            job.outcome.has_folder = job.key in with_folder
        return batch

    def _read_apart(self, step: Callable[[FinishingParts, ExitBatch], ExitBatch], batch: ExitBatch) -> ExitBatch:
        """Finds the attempts for which the step fails, and runs it for the others."""
        healthy = set()
        for job, _ in batch.ended:
            try:
                step(self.parts, batch.only({job.key}))
                healthy.add(job.key)
            except Exception as error:
                _note_failure(job, error)
        found = step(self.parts, batch.only(healthy)) if healthy else batch.only(healthy)
        with_folder = [*found.with_folder, *(ended for ended in batch.with_folder if ended[0].key not in healthy)]
        return found._replace(ended=batch.ended, with_folder=with_folder)

    def store(self, job: LocalJob, report: AttemptReport, then: Callable[[], None]) -> None:
        """Runs `STORE` in the background, unless it is running already, and then calls `then`."""
        task = self.tasks.get(job.key)
        if task is None or task.done():  # a finished task is forgotten a moment later, and will not call `then` again
            self.tasks.begin(job, self._store(job, report, then))

    async def _store(self, job: LocalJob, report: AttemptReport, then: Callable[[], None]) -> None:
        stored = StoredFiles()
        for step in STORE:
            try:
                stored = await step(self.parts, job, report, stored)
            except Exception as error:
                stored = _with_failure(stored, report, internal_error(job, error))
        outcome = job.outcome
        outcome.warnings, outcome.storage_failure = list(stored.warnings), stored.failure
        outcome.owes_outputs = stored.owes_outputs
        outcome.outputs = stored.packed()  # last, because another thread may take it to mean that all is recorded
        then()

    async def announce(self, results: Results, reports: Mapping[Key, AttemptReport]) -> None:
        """Runs `ANNOUNCE`. Raises what the dispatcher raises."""
        for step in ANNOUNCE:
            try:
                await step(self.parts, results, reports)
            except NO_ANSWER:
                raise
            except Exception:
                log.exception("%s has failed, and the results are sent without it", step.__name__)

    def forget(self, job: LocalJob) -> None:
        """The leader has accepted the attempt's result."""
        if self.parts.files is not None:
            self.parts.files.reported(job)
        self.parts.hooks.metrics.forget(job.key)


def run_checks(attempt: FinishedAttempt) -> list[JobWarning]:
    """Runs `CHECKS`. Blocks."""
    warnings: list[JobWarning] = []
    for check in CHECKS:
        try:
            warnings += check(attempt)
        except Exception as error:
            _note_failure(attempt.job, error)
    failures = attempt.job.outcome.step_failures
    return [*warnings, *(STEP_FAILED(f"its node could not examine it fully, because of {text}") for text in failures)]


def internal_error(job: LocalJob, error: Exception) -> str:
    """Logs an unexpected exception, and describes it for the job's user."""
    log.error("job %s, attempt %d cannot be finished as usual", *job.key, exc_info=error)
    return f"an internal error: {type(error).__name__}: {error}".encode(errors="backslashreplace").decode()[:300]


def _note_failure(job: LocalJob, error: Exception) -> None:
    job.outcome.step_failures = list(dict.fromkeys([*job.outcome.step_failures, internal_error(job, error)]))


def _with_failure(stored: StoredFiles, report: AttemptReport, problem: str) -> StoredFiles:
    if completed(report):
        return stored._replace(
            failure=f"its process succeeded, but its outputs could not be stored, because of {problem}"
        )
    return stored._replace(
        warnings=[*stored.warnings, STEP_FAILED(f"its files may not be stored, because of {problem}")]
    )


# -- 1. EXAMINE --------------------------------------------------------------------------------------------------------
#
# On the event loop, when the runner reports the exit. A step returns True to hold the exit back, and later passes it
# to `WorkerPullLoop.on_report` again. The attempt keeps its resources meanwhile.


def _wait_for_quota_test(parts: FinishingParts, job: LocalJob, report: AttemptReport) -> bool:
    return parts.quota_faults is not None and parts.quota_faults.holds(job, report)


def _wait_for_gpu_reading(parts: FinishingParts, job: LocalJob, report: AttemptReport) -> bool:
    return bool(job.gpus) and not job.ended and parts.gpu_faults is not None and parts.gpu_faults.holds(job, report)


EXAMINE: Sequence[Callable[[FinishingParts, LocalJob, AttemptReport], bool]] = (
    _wait_for_quota_test,
    _wait_for_gpu_reading,
)


# -- 2. READ -----------------------------------------------------------------------------------------------------------
#
# On a thread, for a batch of attempts. A step returns the batch with what it has found. An attempt that has files or
# logs to store waits for them, and then passes through this stage again.


def _update_resume_checks(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    if parts.resumes is not None:
        parts.resumes.update(job for job, _ in batch.ended)
    return batch


def _find_folders(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    """A job that was given no folder may have created it."""
    found = [(job, report) for job, report in batch.ended if job.spec.folder or os.access(job.directory, os.F_OK)]
    return batch._replace(with_folder=found)


def _mask_secrets(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    for job, _ in batch.with_folder:
        if job.mask and job.outcome.outputs is None:  # stored outputs have passed this step already
            mask_report_files(job)
    return batch


def _find_unstored_files(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    if (files := parts.files) is None:
        return batch
    unstored = {job.key: report for job, report in batch.with_folder if files.has_left(job, report)}
    return batch._replace(unstored=unstored)


def _collect_metrics(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    ended = [(job, ran_to_end(report)) for job, report in batch.with_folder]
    metrics, unread = parts.hooks.metrics.collect(ended, batch.unstored)
    return batch._replace(metrics=metrics, unread=unread)


def _find_unstored_logs(parts: FinishingParts, batch: ExitBatch) -> ExitBatch:
    if parts.logs is None:
        return batch
    unseen = []
    for job, report in batch.with_folder:
        if job.key in batch.metrics and job.key not in batch.logs_seen:
            unseen.append(FinishedLogs(job, report, batch.metrics[job.key].names))
    return batch._replace(logs=parts.logs.note(unseen))


READ: Sequence[Callable[[FinishingParts, ExitBatch], ExitBatch]] = (
    _update_resume_checks,
    _find_folders,
    _mask_secrets,  # before anything reads or stores the files in which the job reports
    _find_unstored_files,
    _collect_metrics,  # before the logs, which include the curves
    _find_unstored_logs,
)


# -- 3. STORE ----------------------------------------------------------------------------------------------------------
#
# In a task of its own, for an attempt that has files to store. A step may wait for as long as it needs to. It gets
# what the earlier steps have stored, and returns that with its own additions.


async def _call_completion_hooks(
    parts: FinishingParts, job: LocalJob, report: AttemptReport, stored: StoredFiles
) -> StoredFiles:
    for hook in parts.hooks.attempts:
        if job.spec.component and ran_to_end(report):
            await hook.after_completion(job)
        if job.spec.published and job.pid is not None:
            await hook.after_service(job, is_successful=report.reason == SERVICE_EXITED)
    return stored


async def _store_outputs(
    parts: FinishingParts, job: LocalJob, report: AttemptReport, stored: StoredFiles
) -> StoredFiles:
    """Takes the last snapshot, and adds the outputs to this node's store."""
    if parts.files is None:
        return stored
    found = await parts.files.store_outputs(job, report)
    if report.reason in UNSPENT:  # the job will run again, even if these files could not be stored
        found = found._replace(owes_outputs=False)
    return found._replace(warnings=[*stored.warnings, *found.warnings], failure=stored.failure or found.failure)


async def _copy_outputs(
    parts: FinishingParts, job: LocalJob, report: AttemptReport, stored: StoredFiles
) -> StoredFiles:
    """Copies the outputs to other nodes, and meanwhile searches for files that the job wrote outside its project."""
    return stored if parts.files is None else await parts.files.copy_outputs(job, report, stored)


STORE: Sequence[Callable[[FinishingParts, LocalJob, AttemptReport, StoredFiles], Awaitable[StoredFiles]]] = (
    _call_completion_hooks,
    _store_outputs,
    _copy_outputs,
)


# -- 4. CHECKS ---------------------------------------------------------------------------------------------------------
#
# On a thread, for every attempt, while its result is built. A step returns warnings, which the user sees in this
# order. It must return quickly for a job to which it does not apply.
# A check may read the attempt's folder, and changes nothing. Its warning needs a code in `coordination.job_warnings`.
# The caller masks the job's secrets in it.


def _wrong_start(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    """What a failed program's output shows to be wrong with the way in which the node has started it."""
    if attempt.ok or attempt.cause != "exit":
        return ()
    job = attempt.job
    warnings = hub_caches.explain(job, _last_output(job)) if hub_caches.may_hide_own_cache(job) else []
    if job.gpus:
        warnings += gpu_names.explain(job.spec, attempt.allocations.read_gpus(), _last_output(job))
    if job.spec.piped_logs or job.mask:
        warnings += repeats.about_pipes(job, _last_output(job))
    return warnings


def _failure_after_pause(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    if attempt.ok or not pause_can_cause(attempt.cause, attempt.exit_code):
        return ()
    return repeats.about_pause(attempt.job, attempt.report.ended_ms)


def _unreadable_reports(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    return attempt.report_warnings


def _gpu_conflicts(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    return attempt.job.gpu_use.warnings


def _memory_over_limit(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    used_mb = round(attempt.report.usage.get("over_memory_mb", 0))
    if not used_mb or attempt.report.reason == "memory_limit":
        return ()
    return [job_warnings.OVER_MEMORY(f"it used {used_mb} MB of memory, more than its limit", used_mb=used_mb)]


def _missing_paths(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    """Explains why the program did not find a file that its error names."""
    if not attempt.has_failed:
        return ()
    error = attempt.report.error or ""
    return missing_files.explain(attempt.job, error) + same_path.explain(attempt.job, error)


def _input_problems(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    job = attempt.job
    if not job.spec.inputs and ignored_files.VARIABLE not in job.spec.env:
        return ()
    with acting(job.user):
        return input_notes.warnings(job.folder, None if attempt.ok else attempt.report.error, job.spec.spelling)


def _image_problems(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    return image_notes.warnings(attempt.job, has_failed=attempt.has_failed) if attempt.job.spec.image else ()


def _earlier_warnings(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    """The warnings from preparing the attempt, and from storing its files and logs."""
    job = attempt.job
    return (
        *job.preparation.warnings,
        *job.outcome.warnings,
        *job.log_warnings,
        *job.preparation.restore_warnings,
        *job.environment.warnings,
    )


def _followed_folders(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    following = attempt.job.following
    if not following.warnings and not following.last_checks:
        return ()
    return chain(*following.warnings.values(), *(check() for check in following.last_checks))


def _gang_and_rerun_differences(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    """Of a gang that has completed, only rank 0 reports them."""
    job = attempt.job
    return job.gang_warnings + repeats.about_differences(job) if not attempt.ok or job.rank == 0 else ()


def _last_output(job: LocalJob) -> str:
    """The end of both streams, because vLLM logs its errors to stdout."""
    return "\n".join(read_end(job.folder / name, TAIL_BYTES) for name in ("stderr", "stdout"))


CHECKS: Sequence[Callable[[FinishedAttempt], Iterable[JobWarning]]] = (
    _wrong_start,
    _failure_after_pause,
    _unreadable_reports,
    _gpu_conflicts,
    _memory_over_limit,
    _missing_paths,
    _input_problems,
    _image_problems,
    _earlier_warnings,
    _followed_folders,
    _gang_and_rerun_differences,
)


# -- 5. ANNOUNCE -------------------------------------------------------------------------------------------------------
#
# On the event loop, just before a batch of results is sent. A step sends the leader what it must have first.
# If the leader does not respond, the batch stays in the outbox.


async def _report_resumption(parts: FinishingParts, results: Results, reports: Mapping[Key, AttemptReport]) -> None:
    if parts.resumes is not None:
        await parts.resumes.before_results(results)


async def _send_timeline_notes(parts: FinishingParts, results: Results, reports: Mapping[Key, AttemptReport]) -> None:
    if parts.notes is not None:
        await parts.notes.before_results((reports[result.id, result.attempt], result.ok) for result in results)


ANNOUNCE: Sequence[Callable[[FinishingParts, Results, Mapping[Key, AttemptReport]], Awaitable[None]]] = (
    _report_resumption,
    _send_timeline_notes,
)
