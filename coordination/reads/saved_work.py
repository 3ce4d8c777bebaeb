"""Whether the newest attempt of a job has saved new work, and the job's other facts for `coordination.leader.rulings`.

New work is a checkpoint in the attempt's newest snapshot (`p2p.worker.resume_check.new_work`), or a changed
``checkpoint.json``. An attempt that started from the beginning despite its restored files has none.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from coordination.causes import BY_HAND, RETRY
from coordination.jobs.kinds import RETRY_FIELDS
from coordination.queue.specs import StoredSpec, parsed
from coordination.queue.tables import resume_checks, snapshots
from coordination.queue.tables.resume_checks import Run

_JOB = "SELECT seq, attempt, failures, max_attempts, no_retry, worker, checkpoint, spec FROM jobs WHERE id = ?"
_HISTORY = "SELECT attempt, at_ms, reason FROM history WHERE seq = ? AND reason IS NOT NULL ORDER BY n"


class SavedWork(NamedTuple):
    """`after_ms` is how long the attempt had run when it saved. `roots` are the trees that the next attempt needs."""

    after_ms: int
    roots: tuple[str, ...] = ()
    is_only_model: bool = False


class Uncounted(NamedTuple):
    """The end of an attempt that did not count."""

    at_ms: int
    cause: str


class Standing(NamedTuple):
    """A job during an attempt. `given` are those of `RETRY_FIELDS` that its author or its kind has set."""

    id: str
    attempt: int
    failures: int
    max_attempts: int
    no_retry: str
    worker: str | None  # of a gang, that of rank 0
    checkpoint: bytes | None
    given: tuple[str, ...]
    restarts_crashes: bool
    uncounted: tuple[Uncounted, ...]  # the latest ones since the last manual retry
    started_over: bool
    saved: SavedWork | None


def standings(run: Run, ids: Iterable[str]) -> dict[str, Standing]:
    """Deleted jobs are left out."""
    return {id: _standing(run, id, *row) for id in ids for row in run(_JOB, (id,)).fetchall()}


def _standing(
    run: Run,
    id: str,
    seq: int,
    attempt: int,
    failures: int,
    max_attempts: int,
    no_retry: str,
    worker: str | None,
    checkpoint: bytes | None,
    raw_spec: bytes,
) -> Standing:
    spec = parsed(raw_spec)
    check = resume_checks.of_attempt(run, id, attempt) if attempt > 1 else None
    started_over = check is not None and resume_checks.has_failed(check)
    return Standing(
        id,
        attempt,
        failures,
        max_attempts,
        no_retry,
        worker,
        checkpoint,
        given=tuple(spec.get("given", RETRY_FIELDS)),  # an earlier release did not record which were defaults
        restarts_crashes=bool(spec.get("restart_crashes")),
        uncounted=_uncounted(run, seq, spec.get("uncounted", [])),
        started_over=started_over,
        saved=None if started_over else _saved(run, seq, attempt, spec),
    )


def _saved(run: Run, seq: int, attempt: int, spec: StoredSpec) -> SavedWork | None:
    found = []
    if (note := spec.get("checkpointed")) is not None and note["attempt"] == attempt:
        found.append(SavedWork(note["after_ms"]))
    for newest in snapshots.recorded(run, seq)[:1]:
        saving = [member for member in newest.members.values() if member.saved_after_ms]
        if saving and newest.attempt == attempt and newest.resumes:
            roots = tuple(member.whole.root for member in newest.members.values())
            is_only_model = not found and all(member.is_only_model for member in saving)
            found.append(SavedWork(max(member.saved_after_ms for member in saving), roots, is_only_model))
    return max(found, default=None)


def _uncounted(run: Run, seq: int, attempts: list[int]) -> tuple[Uncounted, ...]:
    found: list[Uncounted] = []
    for attempt, at_ms, reason in run(_HISTORY, (seq,)).fetchall() if attempts else ():
        if reason == BY_HAND:
            found.clear()
        elif attempt in attempts and reason.startswith(RETRY):
            found.append(Uncounted(at_ms, reason.removeprefix(RETRY).partition(":")[0]))
    return tuple(found)
