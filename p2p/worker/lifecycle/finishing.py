"""The steps that finish an attempt, in order, from its exit to its result (docs/internals/attempts.md).

The list at the top of this module has five stages, because steps differ in where they run and in what they can hold up.
A new warning belongs in `CHECKS`, or in `STORE` if it concerns the outputs. A step returns what it has found, and
`Finisher` records that in `LocalJob.outcome`, which no other module writes. `outbox` decides when an attempt enters
each stage.

A step must be safe to repeat. The runner reports an exit again after a reconnect or a restart of the node, and a result
is built again if no leader has accepted it.

An exception in a step affects only the attempt that caused it. In `STORE` it fails that attempt, whose files may be
lost. In any other stage the attempt continues without that step.
"""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence

from coordination.job_warnings import STEP_FAILED, JobWarning
from coordination.queue.commands import UNSPENT, AttemptDone
from p2p.runner.client import AttemptReport
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.lifecycle import checks
from p2p.worker.lifecycle import finishing_steps as steps
from p2p.worker.lifecycle.attempt_tasks import AttemptTasks
from p2p.worker.lifecycle.checks import FinishedAttempt
from p2p.worker.lifecycle.finishing_steps import ExitBatch, FinishingParts
from p2p.worker.lifecycle.job_files import completed
from p2p.worker.outputs.job_outputs import StoredFiles

log = logging.getLogger(__name__)

Results = tuple[AttemptDone, ...]

# 1. On the event loop, when the runner reports the exit. A step returns True to hold the exit back, and later passes it
# to `WorkerPullLoop.on_report` again. The attempt keeps its resources meanwhile.
EXAMINE: Sequence[Callable[[FinishingParts, LocalJob, AttemptReport], bool]] = (
    steps.wait_for_quota_test,
    steps.wait_for_gpu_reading,
)

# 2. On a thread, for a batch of attempts. A step returns the batch with what it has found. An attempt that has files or
# logs to store waits for them, and then passes through this stage again.
READ: Sequence[Callable[[FinishingParts, ExitBatch], ExitBatch]] = (
    steps.update_resume_checks,
    steps.find_folders,
    steps.mask_secrets,  # before anything reads or stores the files in which the job reports
    steps.find_unstored_files,
    steps.collect_metrics,  # before the logs, which include the curves
    steps.find_unstored_logs,
)

# 3. In a task of its own, for an attempt that has files to store. A step may wait for as long as it needs to. It gets
# what the earlier steps have stored, and returns that with its own additions.
STORE: Sequence[Callable[[FinishingParts, LocalJob, AttemptReport, StoredFiles], Awaitable[StoredFiles]]] = (
    steps.call_completion_hooks,
    steps.store_outputs,
    steps.copy_outputs,
)

# 4. On a thread, for every attempt, while its result is built. A step returns warnings, which the user sees in this
# order. It must return quickly for a job to which it does not apply.
CHECKS: Sequence[Callable[[FinishedAttempt], Iterable[JobWarning]]] = (
    checks.wrong_start,
    checks.failure_after_pause,
    checks.unreadable_reports,
    checks.gpu_conflicts,
    checks.memory_over_limit,
    checks.missing_paths,
    checks.input_problems,
    checks.image_problems,
    checks.earlier_warnings,
    checks.followed_folders,
    checks.gang_and_rerun_differences,
)

# 5. On the event loop, just before a batch of results is sent. A step sends the leader what it must have first.
# If the leader does not respond, the batch stays in the outbox.
ANNOUNCE: Sequence[Callable[[FinishingParts, Results, Mapping[Key, AttemptReport]], Awaitable[None]]] = (
    steps.report_resumption,
    steps.send_timeline_notes,
)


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
