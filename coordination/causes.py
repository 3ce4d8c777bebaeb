"""Descriptions of the causes that end an attempt. A job's `reason` has the keys unchanged, for programs.

The keys and markers are a stored format. They are in journal entries, in the queue's tables and in the digest that
voters compare, so they never change. The descriptions are added when a reason is displayed, and may be reworded.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import Any, NamedTuple

RETRY = "retry: "  # before the cause, if another attempt follows
RELEASED = "released: "  # before the cause, if the attempt does not count
BY_HAND = "retried by hand"  # the reason of a manual retry
NO_REASON = "operator"  # the reason of a request that gave none, in a cluster without users
NOT_RECEIVED = "its worker never received it"
HUNG_UP = "its worker disconnected before it received the job"
OWN_ERROR = "exit: code "  # before the exit code, in the cause of an attempt of ``run`` whose program chose to fail
FINAL = "is not retried"  # after the cause, if not even a service is restarted
STOPPED_EARLY = "stopped_early"  # the cause of an attempt that was stopped by `stop_early`, and completes its job
STOPPED_EARLY_REASON = "stopped early"  # the start of that job's reason
SERVICE_EXITED = "service_exited"  # the cause of a service's attempt that exited with code 0
GPU_FAILED = "gpu_failed"  # the cause of an attempt whose GPU has failed, or could not be opened
DISK_QUOTA = "disk_quota"  # the cause of an attempt that failed while its node's volume was at its quota
HUNG = "hung"  # the cause of an attempt that was stopped because it made no progress
INCOMPLETE = "incomplete_result"  # the cause of an attempt whose process succeeded, but whose result is not whole
NOT_PUBLISHED = "not_published"  # the cause of an attempt whose process succeeded, but whose `publish` failed
MEMBER_LOST = "member_lost"  # the cause of a gang whose member failed while another member's node was silent
GPU_UUIDS = "gpu_uuids"  # a job with this cause in its history gets GPU indexes
HUB_CACHE_MISS = "hub_cache_miss"  # after this cause, hf:// inputs do not set HF_HUB_CACHE
NEEDS_LOG_FILES = "needs_log_files"  # after this cause, the job's logs are files instead of pipes
AFTER_PAUSE = "after_pause"  # after this cause, the job is not paused for snapshots
STARTS_AFRESH = "starts_afresh"  # after this cause, one attempt starts without the files in its working directory
INPUT_NOT_FOUND = "input_not_found"  # the hub does not have an hf:// input, so the job is not retried
PORT_TAKEN = "port_taken"  # the cause of a component's attempt whose node could not give it a port
NEED_DOWN = "need_down"  # the cause of an attempt that failed while a component that it needs was not ready
COMPONENT_FAILED = "component_failed"  # the cause of a job whose other component has failed
SOURCE_WENT_BACK = "source_went_back"  # a follower would get work twice, so the job is not retried
ROLLED_BACK = "rolled back"  # the start of the reason of a job that a roll-back has cancelled
ABANDONED = "its loop started another iteration"  # the reason of the jobs that were left of the previous one
IDLE = "idle"  # the cause with which an unused interactive job is stopped
# The causes of an attempt that was lost with its machine. The state machine decides by them.
HOST_LOST = frozenset({"lease_lapsed", "lease_lost", "machine_restarted", "runner_lost", "runner_stopped"})
REPEATED = frozenset({HUB_CACHE_MISS, NEEDS_LOG_FILES, AFTER_PAUSE, STARTS_AFRESH})  # see `coordination.queue.retry`
# With these, the worker has reported the end of the attempt, and so would have reported its start. Or it never had it.
_START_IS_KNOWN = frozenset({
    "files_missing", "secret_missing", "image_missing", "setup_failed", "spawn_failed", "preempted", "drained",
    INPUT_NOT_FOUND, PORT_TAKEN, GPU_FAILED, DISK_QUOTA, NOT_RECEIVED, HUNG_UP,
})  # fmt: skip
_HANG = re.compile(rf"(?:{RETRY}|{RELEASED})?{HUNG}: no progress for (\d+) s at point (\w+)")
_LAPSE = re.compile(r"^worker (\S+) stopped renewing its lease")
_BROKEN_DEPENDENCY = re.compile(r"dependency (\S+) (failed|cancelled)$")

NOT_RETRIED = "is not retried"  # the description of `FINAL`
CAUSES = {
    "exit": "its process failed",
    "not_resumed": "its process failed after it had started over",
    SERVICE_EXITED: "its process exited with code 0",
    "timeout": "it reached its time limit",
    IDLE: "it was idle for too long",
    "cuda_oom": "it ran out of GPU memory",
    GPU_UUIDS: "it needs GPU indexes instead of UUIDs",
    HUB_CACHE_MISS: "it did not find a file in the HF_HUB_CACHE of its inputs",
    NEEDS_LOG_FILES: "its output must be a file instead of a pipe",
    AFTER_PAUSE: "it failed just after a pause for a snapshot",
    STARTS_AFRESH: "it failed with its restored files, before it had changed any",
    "memory_limit": "it exceeded its memory limit",
    "out_of_memory": "its machine ran out of memory",
    "gpu_memory": "its GPU had too little free memory",
    GPU_FAILED: "its GPU failed",
    DISK_QUOTA: "its node's disk quota was exceeded",
    "spawn_failed": "its process could not be started",
    "runner_lost": "its runner was lost",
    "runner_stopped": "its runner was stopped",
    "machine_restarted": "its machine was restarted",
    "lease_lapsed": "its node was silent for too long",
    "lease_lost": "its node was cut off for too long",
    HUNG: "it hung",
    MEMBER_LOST: "its gang lost a node",
    PORT_TAKEN: "one of its ports was taken",
    NEED_DOWN: "a component that it needs was down",
    COMPONENT_FAILED: "one of its components failed",
    SOURCE_WENT_BACK: "a component that it follows lost work that it had delivered",
    "never_started": "its node claimed it but never started it",
    "no_sign_of_life": "it was inactive for too long",
    "preempted": "it was preempted by more urgent work",
    "drained": "its node was drained",
    "files_missing": "its files were unavailable",
    INPUT_NOT_FOUND: "one of its inputs was not found",
    "outputs_not_stored": "its outputs could not be stored",
    "no_source_files": "it cannot get the files of another job",
    INCOMPLETE: "its result is incomplete",
    NOT_PUBLISHED: "its outputs could not be published",
    "secret_missing": "one of its secrets was unavailable",
    "image_missing": "its image could not be pulled",
    "setup_failed": "its setup failed",
}
# Only the attempt's own worker gives these causes, once the processes have exited.
_REPORTED = CAUSES.keys() - {
    "lease_lapsed", "never_started", "no_sign_of_life", "timeout", "preempted", "drained", MEMBER_LOST,
    COMPONENT_FAILED,
}  # fmt: skip


def incomplete(problems: Iterable[str]) -> str:
    """The error of an attempt with the cause `INCOMPLETE`."""
    return f"its process succeeded, but its result is incomplete: {'; '.join(problems)}"


def marked_final(cause: str) -> str:
    return cause if is_marked_final(cause) else f"{cause} {FINAL}"


def is_marked_final(cause: str) -> bool:
    return cause.endswith(FINAL)


def unconfirmed_claim(worker: str) -> str:
    """The marker of a claim whose lease lapsed. The queue finds it in the history when the worker returns."""
    return f"worker {worker} stopped renewing its lease before it reported a start; the job may have started there"


def broken_dependency(id: str, state: str) -> str:
    """The reason of a job that is cancelled because of its dependency."""
    return f"dependency {id} {state}"


def job_ended(state: str) -> str:
    """The reason of a component that is cancelled because the first one has reached this state."""
    return f"its job {'was cancelled' if state == 'cancelled' else f'has {state}'}"


def broken_dependency_in(reason: str) -> str | None:
    """The id of the failed or cancelled job in a `broken_dependency`."""
    return found[1] if (found := _BROKEN_DEPENDENCY.match(reason)) else None


def is_rolled_back(reason: str | None) -> bool:
    """Whether a roll-back has cancelled the job with this reason."""
    return (reason or "").startswith(ROLLED_BACK)


class Hang(NamedTuple):
    """How long a hung attempt had made no progress when it was killed. Attempts that got equally far have the same
    `point`."""

    silent_seconds: int
    point: str


def hung(hang: Hang) -> str:
    """The cause of a hung attempt."""
    return f"{HUNG}: no progress for {hang.silent_seconds} s at point {hang.point}"


def hang_in(reason: str) -> Hang | None:
    """The details of a cause or a reason that `hung` has made."""
    return Hang(int(found[1]), found[2]) if (found := _HANG.match(reason)) else None


def was_lost(job: Mapping[str, Any], attempt: int) -> bool:
    """Whether a job's record shows that this attempt was lost with its machine and did not resume."""
    for row in reversed(job.get("history", ())):
        reason = (row["reason"] or "").removeprefix(RETRY)
        if row["attempt"] == attempt:
            if reason.startswith(("lease_lapsed", "machine_restarted")) or "stopped renewing its lease" in reason:
                return True
            if row["state"] in ("running", "completed"):
                break
    return False


def may_still_run(reasons: Iterable[str]) -> bool:
    """Whether a job's history has an attempt that may have ended without a report of its worker."""
    return any(reason != BY_HAND and key_of(reason) not in _REPORTED for reason in reasons)


def ended_before_start(job: Mapping[str, Any], attempt: int) -> str | None:
    """The key of the cause that ended this attempt before its program started. None if the program may have started,
    as on a node that then fell silent, or on another node of a gang."""
    rows = [row for row in job.get("history", ()) if row["attempt"] == attempt]
    states = [row["state"] for row in rows]
    if states[:1] != ["claimed"] or "running" in states or job.get("nodes", 1) > 1:
        return None
    return next((key for row in rows if (key := key_of(row["reason"])) in _START_IS_KNOWN), None)


def not_counted(job: Mapping[str, Any], attempt: int) -> str:
    """A remark for the description of an attempt's end, or "" if the job's record shows no renewal by that attempt."""
    kept = "" if job.get("component") else "its saved work is kept, and "  # a component has other reasons too
    if any(row["attempt"] == attempt and key_of(row["reason"]) in REPEATED for row in job.get("history", ())):
        kept = ""
    return f" ({kept}no attempt is used up)" if attempt in job.get("uncounted_attempts", ()) else ""


def key_of(reason: str | None) -> str:
    """The key of the cause in a reason, without its markers and details."""
    return (reason or "").removeprefix(RETRY).removeprefix(RELEASED).partition(":")[0]


def lapse_in_words(text: str) -> str:
    """Rewords the error that the state machine stores for a silent node."""
    return _LAPSE.sub(r"its node \1 stopped responding", text)


def request_in_words(reason: str | None) -> str:
    """Describes the reason that came with a cancellation or a release. The words that a user gave stay unchanged."""
    return reason if reason and reason != NO_REASON else "by a user"


def in_words(reason: str) -> str:
    """Describes a reason from a job's history. The words that a user gave stay unchanged."""
    if reason == NO_REASON:
        return request_in_words(reason)
    if reason.startswith(RELEASED) and key_of(reason) not in CAUSES:
        return f"it was put back in the queue: {lapse_in_words(request_in_words(reason.removeprefix(RELEASED)))}"
    cause, colon, more = reason.removeprefix(RETRY).removeprefix(RELEASED).partition(": ")
    if cause in ("setup_failed", AFTER_PAUSE):
        colon = more = ""  # a marker for the retry rules
    if hang := hang_in(reason):
        more = more.replace(f" at point {hang.point}", "")
    if is_marked_final(more):
        more = more.removesuffix(FINAL) + NOT_RETRIED
    words = CAUSES.get(cause, cause) + colon + more
    return f"{words}, will retry" if reason.startswith(RETRY) else words
