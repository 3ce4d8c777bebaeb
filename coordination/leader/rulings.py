"""Decides whether a failed attempt counts, whether its job waits, and which nodes it avoids. Pure.

The decision is journaled as a `commands.Ruling`. `retry_decision` has already ended the jobs that no retry could help.

- An attempt that saved new work and then lost its machine or GPU *renews* the job's attempts: it does not count, and
  the count starts again. So does one that was preempted. A `max_attempts` that was given is never renewed.
- With `restart_crashes`, which ``p2pctl run`` sets, so does one that crashed or hung, up to a limit.
- The default backoff is skipped after new work, and after a fault that was not the job's.
- A job that only needs GPU indexes neither waits nor avoids its node, unless that node cannot give indexes.
- A job does not avoid a node on which it has saved new work. A lost node ranks last, but is not avoided.
"""

from __future__ import annotations

from coordination.causes import GPU_FAILED, GPU_UUIDS, HUNG, MEMBER_LOST
from coordination.jobs.field_types import is_exit_code_of
from coordination.jobs.limits import OWN_EXIT_CODES
from coordination.leader.failure_signs import signs_of
from coordination.queue import commands as c
from coordination.queue import traits
from coordination.queue.retry import HOST_LOST
from coordination.reads.saved_work import Standing

MOST_CRASHES, CRASH_WINDOW_MS = 20, 3_600_000  # the history of a job holds about 30 attempts
MOST_ATTEMPTS = 1_000  # later attempts always count
LOST = HOST_LOST | {MEMBER_LOST}
STOPPED_WORKING = frozenset({"exit", HUNG, "no_sign_of_life"})
NEEDS_LARGER_NODE = frozenset({"cuda_oom", "out_of_memory"})
CRASHES = STOPPED_WORKING | NEEDS_LARGER_NODE | {"memory_limit"}


def ruling_on(done: c.AttemptDone, job: Standing, now_ms: int, *, lost: str = "") -> c.Ruling | None:
    """None if the ordinary rules apply. `lost` is the silent member of a gang, for the cause `MEMBER_LOST`."""
    ruling = ordinary = c.Ruling(done.id, done.attempt, done.worker)
    is_service, is_gpu = traits.is_service(job.max_attempts), done.cause == GPU_FAILED
    gets_indexes = done.cause == GPU_UUIDS and not signs_of(done).node_lacks_indexes
    if is_gpu:
        ruling = ruling._replace(spares=True, is_unspent=not done.started_ms, at_once=is_service)
    elif gets_indexes:
        ruling = ruling._replace(spares=True)
    if not is_service:
        is_lost, has_saved = done.cause in LOST, job.saved is not None
        stays = has_saved and (is_gpu or is_lost or done.cause in (*STOPPED_WORKING, "timeout", "memory_limit"))
        ruling = ruling._replace(
            at_once=(is_gpu or is_lost or has_saved or gets_indexes) and "retry_backoff_seconds" not in job.given,
            spares=ruling.spares or is_lost or stays,
            clears=stays,
            lost=(lost or done.worker) if is_lost else "",
        )
        if "max_attempts" not in job.given and done.retryable:
            ruling = _with_count(ruling, done, job, now_ms)
    return None if ruling == ordinary else ruling


def _with_count(ruling: c.Ruling, done: c.AttemptDone, job: Standing, now_ms: int) -> c.Ruling:
    is_listed = done.cause == "exit" and is_exit_code_of(job.no_retry, done.exit_code)
    if is_listed and not _yields_to_progress(done, job):
        return ruling
    is_crash = job.restarts_crashes and done.cause in CRASHES
    if job.saved is None or not (is_crash or done.cause in LOST or done.cause in (GPU_FAILED, *c.UNSPENT)):
        return ruling._replace(ending=_without_progress(job, is_listed=is_listed) if job.uncounted else "")
    if job.attempt >= MOST_ATTEMPTS:
        return ruling._replace(ending=f"new work renews only the first {MOST_ATTEMPTS:,} attempts")
    if is_crash and (why := _would_recur(done, is_only_model=job.saved.is_only_model)):
        return ruling._replace(ending=why if is_listed else "")
    crashes = sum(one.cause in CRASHES and now_ms - one.at_ms < CRASH_WINDOW_MS for one in job.uncounted)
    if is_crash and crashes + 1 >= MOST_CRASHES:
        why = f"it crashed {MOST_CRASHES} times within an hour, although it saved new work each time"
        return ruling._replace(is_last=True, ending=why)
    return ruling._replace(renews=True)


def _yields_to_progress(done: c.AttemptDone, job: Standing) -> bool:
    """Whether the exit code is final only because ``p2pctl run`` lists all of a program's own codes."""
    return job.restarts_crashes and OWN_EXIT_CODES in job.no_retry.split(",") and _is_own_exit(done)


def _is_own_exit(done: c.AttemptDone) -> bool:
    return done.cause == "exit" and is_exit_code_of(OWN_EXIT_CODES, done.exit_code)


def _would_recur(done: c.AttemptDone, *, is_only_model: bool) -> str:
    """Recognizes a script that fails in its last lines. Another attempt might train again and replace its model."""
    if not _is_own_exit(done):
        return ""
    if bug := signs_of(done).bug:
        return f"the {bug} would probably recur"
    return "it saved a model, but no checkpoint to continue from" if is_only_model else ""


def _without_progress(job: Standing, *, is_listed: bool) -> str:
    if not is_listed:
        return f"{job.max_attempts} attempts have failed since new work last renewed them"
    return "this attempt did not resume" if job.started_over else "this attempt saved no new work"
