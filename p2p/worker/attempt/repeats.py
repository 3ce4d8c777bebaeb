"""The warnings that ask the leader to repeat a failed attempt (`coordination.queue.retry`), and those that say how a
later attempt differs. `inputs.hub_caches` has those about the hub's cache."""

from __future__ import annotations

import re
import time

from coordination import job_warnings
from coordination.job_warnings import JobWarning
from coordination.queue.retry import PAUSE_SECONDS
from p2p.worker.attempt.local_job import LocalJob

# A pipe rejects fsync and truncate with EINVAL, and seek and tell with ESPIPE. Python names no call, and no file.
_NEEDS_FILE = re.compile(
    r"illegal seek|\bESPIPE\b|not seekable|obtaining file position failed|\[Errno 22\] Invalid argument$"
    r"|\b(f|fdata)?sync(ing)?\b.{0,80}\b(invalid argument|EINVAL)|\bEINVAL\b.{0,80}\bf(data)?sync\b",
    re.IGNORECASE | re.MULTILINE,
)


def follows_pause(job: LocalJob, at: float) -> bool:
    """Whether a failure at this monotonic time comes just after a pause. A hang counts from the last progress."""
    failed_at = min(at, job.progress.last_at) if job.progress.hang else at
    return job.paused_at > failed_at - PAUSE_SECONDS


def about_pause(job: LocalJob, ended_ms: int | None) -> list[JobWarning]:
    """For an attempt that has failed without being stopped."""
    age_seconds = 0.0 if ended_ms is None else max(time.time() - ended_ms / 1000, 0.0)
    return [job_warnings.after_pause("it")] if follows_pause(job, time.monotonic() - age_seconds) else []


def about_pipes(job: LocalJob, output: str) -> list[JobWarning]:
    """`output` is the end of what a failed program has written through pipes. A job with secrets always has pipes."""
    if job.spec.secrets or job.masked_values or not _NEEDS_FILE.search(output):
        return []
    text = "its output is a pipe, like that of `run`, and has no fsync or seek (for a file, redirect with `> FILE`)"
    if job.mask:
        text = "its output is a pipe, in which its credential is masked, and has no fsync or seek (write to a file)"
    return [job_warnings.NEEDS_LOG_FILES(text)]


def about_differences(job: LocalJob) -> list[JobWarning]:
    """How the attempt differs from the job's first one."""
    warnings = []
    if job.spec.switched_to_log_files:
        text = "it was run again with log files and no P2P_TOKEN, because a pipe has no fsync or seek (write to a file)"
        warnings.append(job_warnings.REPEATED(text))
    if not job.spec.may_be_paused:
        text = "it was run again without pauses for snapshots, because an attempt failed just after one"
        warnings.append(job_warnings.REPEATED(text))
    return warnings
