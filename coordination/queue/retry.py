"""The queue's side of a retry: when and where the next attempt starts, and what it does differently.

The invariant: every voter derives the same next attempt from the journal alone. Whether a failure is retried depends on
facts that only the leader has, so the leader decides that (`coordination.leader.retrying.retry_decision`) and journals
a `commands.Ruling`. Nothing here reads a clock or draws a random number.

`_attempt_failed` in `coordination.queue.state_machine` carries out a ruling as follows:

1. If the ruling says so, the job switches to another snapshot.
2. The failure is counted, unless the ruling `renews` the attempts. The job fails if the ruling `is_last`, if it has no
   attempt left, or if its exit code is listed as final and the ruling does not waive that.
3. Otherwise the job waits for `backoff_ms`, unless the ruling says `at_once`. A service needs no attempt to be left,
   and waits as `restart_of` says.
4. `add_hints` makes the next attempt avoid the node, unless the ruling `spares` it.
5. The job returns to the queue, with the cause of the failure in its history. If that cause is one of the
   `REPETITIONS`, later claims run the job without whatever the node may have done to make it fail.

An attempt that was only displaced, as by a preemption, skips these steps. The state machine releases it without
counting a failure.

A service has `max_attempts` 0 and the unique key ``service:USER/NAME``. An interactive job has one attempt, and fails
where another job would be released. A spec lists under ``given`` the retry fields that are not defaults. A job that was
stored without that key keeps its limit and backoff.
"""

from __future__ import annotations

import json
import signal
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple
from zlib import crc32

from coordination import causes, job_warnings
from coordination.backoff import doubled
from coordination.causes import BY_HAND, HOST_LOST, HUNG, RELEASED, RETRY, SERVICE_EXITED
from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.arrays import ArrayTable
from coordination.queue.tables import job_notes

MAX_BACKOFF_MS = 600_000
HEALTHY_MS = 60_000  # an attempt that ran this long resets the backoff
KEPT_ATTEMPTS = 20  # of a service: the attempts whose outputs, stored logs and metrics are kept
MAX_AVOIDED = 3  # workers that a failed job avoids
MAX_UNCOUNTED = 40  # attempts that are noted in a spec
ORDINARY = c.Ruling("", 0, "")
RUNS_ONCE = "an interactive job never runs a second time"


# -- when and where the next attempt starts ----------------------------------------------------------------------------


def ruling_for(item: c.AttemptDone | c.Lapse, rulings: tuple[c.Ruling, ...]) -> c.Ruling:
    """An entry omits the rulings that change nothing, so an attempt without one gets `ORDINARY`."""
    key = (item.id, item.attempt, item.worker)
    return next((ruling for ruling in rulings if ruling[:3] == key), ORDINARY)


def backoff_ms(base_ms: int, failures: int, job_id: str) -> int:
    """The delay before the next attempt in ms: `base_ms`, doubled for each failure after the first and capped at ten
    minutes. Jitter reduces it by up to half, so that jobs that failed together do not retry together (Brooker,
    "Exponential Backoff and Jitter", AWS 2015).

    The jitter is a hash of the job id and failure count, because every voter must compute the same delay.
    """
    if base_ms <= 0:
        return 0
    full = doubled(base_ms, failures, MAX_BACKOFF_MS)
    return full - (full * (crc32(f"{job_id}:{failures}".encode()) % 1000)) // 2000


def add_hints(shape: dict[str, Any], failed_on: list[str], worker: str, ruling: c.Ruling) -> list[str]:
    """Changes the nodes that a shape avoids or ranks last. Returns the new `failed_on`, which has the oldest first."""
    if ruling.clears:
        failed_on = []
        shape.pop("avoid", None)
        shape.pop("last_resort", None)
    if ruling.lost:
        shape["last_resort"] = [ruling.lost]
    if not ruling.spares:
        failed_on = [*(name for name in failed_on if name != worker), worker][-MAX_AVOIDED:]
        shape["avoid"] = sorted(failed_on)
    return failed_on


# -- repetitions: failures that the node may have caused ---------------------------------------------------------------

# A pipe, a pause or a restore is the node's choice and not the user's, so an attempt that may have failed because of
# one is repeated once without it. The worker reports its suspicion as a warning, and the leader decides. The job's
# history then has the cause, from which each claim takes the fields that it overrides.


PAUSE_SECONDS = 10.0  # a failure within this time follows a pause; a launcher may outlive its child by some seconds
KILLED = frozenset({128 + signal.SIGKILL, 128 + signal.SIGTERM})  # by something other than the program


class Repetition(NamedTuple):
    """One way in which a node may cause a failure, with the worker's warning about it and its remedy."""

    cause: str
    warning: job_warnings.WarningKind
    description: str  # for docs/reference/retries.md
    fields: Mapping[str, bool]  # of `ClaimedSpec`, for the later attempts
    is_ended_by: Callable[[str], bool] = lambda reason: False  # a later reason in the job's history


HUB_CACHE = Repetition(
    causes.HUB_CACHE_MISS,
    job_warnings.HUB_CACHE_MISS,
    "The program missed a file in the `HF_HUB_CACHE` of its `hf://` inputs. The variable is unset.",
    {"own_hub_cache": True},
    # The program may need its inputs in that cache as well.
    lambda reason: reason in (BY_HAND, f"{RETRY}exit") or reason.startswith(RETRY + causes.OWN_ERROR),
)
LOG_FILES = Repetition(
    causes.NEEDS_LOG_FILES,
    job_warnings.NEEDS_LOG_FILES,
    "The program called `fsync` or `seek` on its output, which was a pipe. It gets log files.",
    {"piped_logs": False, "switched_to_log_files": True},
)
PAUSE = Repetition(
    causes.AFTER_PAUSE,
    job_warnings.AFTER_PAUSE,
    f"It failed or hung within {PAUSE_SECONDS:g} seconds of a pause for a snapshot. It is not paused again.",
    {"may_be_paused": False},
)
AFRESH = Repetition(
    causes.STARTS_AFRESH,
    job_warnings.FAILED_RESTORED,
    "A restored job without `--output` failed at its start, without advancing. One attempt starts from the "
    "upload, and the snapshot is kept.",
    {"starts_afresh": True},
    lambda reason: reason == BY_HAND or reason.startswith((RETRY, RELEASED)),
)
REPETITIONS = (HUB_CACHE, LOG_FILES, PAUSE, AFRESH)  # the first that a failure shows applies
_REPETITION_BY_CAUSE = {repetition.cause: repetition for repetition in REPETITIONS}


def pause_can_cause(cause: str, exit_code: int | None) -> bool:
    """Whether the program has failed without being killed. A negative `exit_code` is a signal."""
    code = exit_code or 0
    return cause == HUNG or (cause == "exit" and (128 - code if code < 0 else code) not in KILLED)


def repetitions_in_force(reasons: Iterable[str]) -> tuple[str, ...]:
    """The causes of the repetitions that apply to a job's next attempt. `reasons` are those of its history."""
    found: list[str] = []
    for reason in reasons:
        found = [cause for cause in found if not _REPETITION_BY_CAUSE[cause].is_ended_by(reason)]
        if reason.startswith(RETRY) and (cause := causes.key_of(reason)) in _REPETITION_BY_CAUSE:
            found.append(cause)
    return tuple(found)


def fields_of_repetitions(repeated_for: Iterable[str]) -> dict[str, bool]:
    """What these causes override in a claim."""
    return {name: value for cause in repeated_for for name, value in _REPETITION_BY_CAUSE[cause].fields.items()}


# -- notes about a job, for later decisions of the leader --------------------------------------------------------------


def note_uncounted(run: Callable[..., Any], seq: int, attempt: int, *, is_back: bool = False) -> None:
    """Notes that an attempt has renewed the job's attempts. `is_back` removes the note, because the attempt's worker
    has returned and the attempt continues after all."""
    noted = job_notes.of(run, seq).get("uncounted", [])
    attempts = [number for number in noted if number != attempt] + ([] if is_back else [attempt])
    if attempts != noted:
        job_notes.change(run, seq, uncounted=attempts[-MAX_UNCOUNTED:] or None)


def note_checkpoint(run: Callable[..., Any], seq: int, item: c.Began, ran_ms: int) -> None:
    """Notes when an attempt has changed its ``checkpoint.json``. Call this before the checkpoint is stored."""
    (stored,) = run("SELECT checkpoint FROM jobs WHERE seq = ?", (seq,)).fetchone()
    if stored != item.checkpoint:
        job_notes.change(run, seq, checkpointed=job_notes.Checkpointed(attempt=item.attempt, after_ms=max(ran_ms, 1)))


# -- services ----------------------------------------------------------------------------------------------------------


class Restart(NamedTuple):
    """`failures` counts the consecutive attempts that failed before `HEALTHY_MS`."""

    failures: int
    wait_ms: int


def restart_of(job_id: str, base_ms: int, failures: int, cause: str, ran_ms: int) -> Restart:
    """When a service is restarted after an attempt that finished with this cause."""
    if ran_ms >= HEALTHY_MS:
        return Restart(0, 0)
    if cause in HOST_LOST:
        return Restart(failures, 0)
    return Restart(failures + 1, backoff_ms(base_ms, failures + 1, job_id))


def as_failure(item: c.AttemptDone) -> c.AttemptDone:
    """The result of a service whose process has succeeded. Its warnings are kept."""
    return item._replace(ok=False, cause=SERVICE_EXITED, error="; ".join(filter(None, ["exit code 0", item.error])))


def forget_old_attempts(run: Callable[..., Any], seq: int, attempt: int) -> None:
    """Deletes what the attempts of a service have left, except for the newest `KEPT_ATTEMPTS`."""
    for table in ("outputs", "stored_logs", "metrics"):
        run(f"DELETE FROM {table} WHERE seq = ? AND abs(attempt) <= ?", (seq, attempt - KEPT_ATTEMPTS))  # noqa: S608


# -- the manual retry of an array --------------------------------------------------------------------------------------

_FINISHED = "SELECT spec FROM jobs WHERE id = ? AND finished_ms IS NOT NULL"
# A retry gives a job the requirements in `asked`.
_SET = (
    "UPDATE jobs SET priority = ?, asked = ?, max_attempts = ?, backoff_ms = ?, timeout_ms = ?, no_retry = ?, spec = ? "
    "WHERE id = ?"
)


def reopen_array(
    run: Callable[..., Any], statements: dict[str, str], arrays: ArrayTable, command: c.RetryArray
) -> list[str] | None:
    """Reopens the array, and applies the new settings. Returns the members to retry, or None if nothing was done."""
    array = arrays.by_id(command.id)
    if array is None or (array.closed == 2 and array.unfinished):
        return None
    if array.state and run(statements["unfinished_by_key"], (array.unique_key,)).fetchall():
        return None
    changes = json.loads(command.changes)
    settings: dict[str, Any] = {
        "priority": command.priority,
        "requires": command.requires,
        "max_attempts": command.max_attempts,
        "backoff_ms": command.backoff_ms,
        "timeout_ms": command.timeout_ms,
        "no_retry": command.no_retry,
    }
    template = arrays.template(array)
    template = template._replace(spec=specs.changed(template.spec, changes), **settings)
    arrays.resume(array, template, command.indexes)
    finished = [(id, spec) for id in command.members for (spec,) in run(_FINISHED, (id,)).fetchall()]
    for id, spec in finished:
        run(_SET, (*settings.values(), specs.changed(spec, changes), id))
    return [id for id, _ in finished]
