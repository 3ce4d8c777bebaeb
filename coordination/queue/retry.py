"""The state machine's rules for running a job again: the backoff, hints, restarts of a service, and retries of an
array. It also notes in a job's spec what `coordination.leader.retrying.retry_decision` needs to know later.

A service has `max_attempts` 0 and the unique key ``service:USER/NAME``. An interactive job has one attempt, and fails
where another job would be released. A spec lists under ``given`` the retry fields that are not defaults. A job that
was stored without that key keeps its limit and backoff.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, NamedTuple
from zlib import crc32

from coordination.backoff import doubled
from coordination.causes import HOST_LOST, SERVICE_EXITED
from coordination.queue import commands as c
from coordination.queue import specs
from coordination.queue.arrays import ArrayTable

MAX_BACKOFF_MS = 600_000
HEALTHY_MS = 60_000  # an attempt that ran this long resets the backoff
KEPT_ATTEMPTS = 20  # of a service: the attempts whose outputs, stored logs and metrics are kept
MAX_AVOIDED = 3  # workers that a failed job avoids
MAX_UNCOUNTED = 40  # attempts that are noted in a spec
ORDINARY = c.Ruling("", 0, "")
RUNS_ONCE = "an interactive job never runs a second time"
_FINISHED = "SELECT spec FROM jobs WHERE id = ? AND finished_ms IS NOT NULL"
# A retry gives a job the requirements in `asked`.
_SET = (
    "UPDATE jobs SET priority = ?, asked = ?, max_attempts = ?, backoff_ms = ?, timeout_ms = ?, no_retry = ?, spec = ? "
    "WHERE id = ?"
)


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


def ruling_for(item: c.AttemptDone | c.Lapse, rulings: tuple[c.Ruling, ...]) -> c.Ruling:
    key = (item.id, item.attempt, item.worker)
    return next((ruling for ruling in rulings if ruling[:3] == key), ORDINARY)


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


def note_uncounted(run: Callable[..., Any], seq: int, attempt: int, *, is_back: bool = False) -> None:
    """`is_back` removes the note, because the attempt continues after all."""
    (spec,) = run("SELECT spec FROM jobs WHERE seq = ?", (seq,)).fetchone()
    noted = specs.parsed(spec).get("uncounted", [])
    attempts = [number for number in noted if number != attempt] + ([] if is_back else [attempt])
    if attempts != noted:
        changes = {"uncounted": attempts[-MAX_UNCOUNTED:] or None}
        run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(spec, changes), seq))


def note_checkpoint(run: Callable[..., Any], seq: int, item: c.Began, ran_ms: int) -> None:
    """Notes when an attempt has changed its ``checkpoint.json``. Call this before the checkpoint is stored."""
    spec, stored = run("SELECT spec, checkpoint FROM jobs WHERE seq = ?", (seq,)).fetchone()
    if stored != item.checkpoint:
        note = {"attempt": item.attempt, "after_ms": max(ran_ms, 1)}
        run("UPDATE jobs SET spec = ? WHERE seq = ?", (specs.changed(spec, {"checkpointed": note}), seq))


def as_failure(item: c.AttemptDone) -> c.AttemptDone:
    """The result of a service whose process has succeeded. Its warnings are kept."""
    return item._replace(ok=False, cause=SERVICE_EXITED, error="; ".join(filter(None, ["exit code 0", item.error])))


def forget_old_attempts(run: Callable[..., Any], seq: int, attempt: int) -> None:
    """Deletes what the attempts of a service have left, except for the newest `KEPT_ATTEMPTS`."""
    for table in ("outputs", "stored_logs", "metrics"):
        run(f"DELETE FROM {table} WHERE seq = ? AND abs(attempt) <= ?", (seq, attempt - KEPT_ATTEMPTS))  # noqa: S608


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
