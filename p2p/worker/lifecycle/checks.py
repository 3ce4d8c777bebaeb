"""The finishing steps that add warnings to an attempt's result. `CHECKS` in `finishing` lists them in order.

To add one, write a function here, list it in `CHECKS`, and give its warning a code in `coordination.job_warnings`.
Checks run on a thread, so they may read the attempt's folder. They change nothing. The caller masks the job's secrets.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain
from typing import NamedTuple

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.jobs.values import ignored_files
from coordination.queue.retry import pause_can_cause
from coordination.scheduling.cuda_oom import TAIL_BYTES
from p2p.job_folder.small_files import read_end
from p2p.runner.client import AttemptReport
from p2p.system.job_user import acting
from p2p.worker.attempt import repeats
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.inputs import hub_caches
from p2p.worker.launch import gpu_names
from p2p.worker.outputs import image_notes, missing_files
from p2p.worker.snapshots import same_path
from p2p.worker.workspace import input_notes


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


def wrong_start(attempt: FinishedAttempt) -> Iterable[JobWarning]:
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


def failure_after_pause(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    if attempt.ok or not pause_can_cause(attempt.cause, attempt.exit_code):
        return ()
    return repeats.about_pause(attempt.job, attempt.report.ended_ms)


def unreadable_reports(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    return attempt.report_warnings


def gpu_conflicts(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    return attempt.job.gpu_use.warnings


def memory_over_limit(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    used_mb = round(attempt.report.usage.get("over_memory_mb", 0))
    if not used_mb or attempt.report.reason == "memory_limit":
        return ()
    return [job_warnings.OVER_MEMORY(f"it used {used_mb} MB of memory, more than its limit", used_mb=used_mb)]


def missing_paths(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    """Explains why the program did not find a file that its error names."""
    if not attempt.has_failed:
        return ()
    error = attempt.report.error or ""
    return missing_files.explain(attempt.job, error) + same_path.explain(attempt.job, error)


def input_problems(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    job = attempt.job
    if not job.spec.inputs and ignored_files.VARIABLE not in job.spec.env:
        return ()
    with acting(job.user):
        return input_notes.warnings(job.folder, None if attempt.ok else attempt.report.error, job.spec.spelling)


def image_problems(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    return image_notes.warnings(attempt.job, has_failed=attempt.has_failed) if attempt.job.spec.image else ()


def earlier_warnings(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    """The warnings from preparing the attempt, and from storing its files and logs."""
    job = attempt.job
    return (
        *job.preparation.warnings,
        *job.outcome.warnings,
        *job.log_warnings,
        *job.preparation.restore_warnings,
        *job.environment.warnings,
    )


def followed_folders(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    following = attempt.job.following
    if not following.warnings and not following.last_checks:
        return ()
    return chain(*following.warnings.values(), *(check() for check in following.last_checks))


def gang_and_rerun_differences(attempt: FinishedAttempt) -> Iterable[JobWarning]:
    """Of a gang that has completed, only rank 0 reports them."""
    job = attempt.job
    return job.gang_warnings + repeats.about_differences(job) if not attempt.ok or job.rank == 0 else ()


def _last_output(job: LocalJob) -> str:
    """The end of both streams, because vLLM logs its errors to stdout."""
    return "\n".join(read_end(job.folder / name, TAIL_BYTES) for name in ("stderr", "stdout"))
