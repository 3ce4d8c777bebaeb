"""Counts the failures in a row of the populator's jobs, in the table ``series``.

A count belongs to the definition of the job that failed last. Jobs of earlier definitions neither raise nor clear it.
A kind with `pending` and `vary` also has a row under its own name. That row counts each combination once until the kind
is paused, so that a few broken combinations cannot pause the others.
"""

from __future__ import annotations

from typing import NamedTuple

from coordination.jobs.series import MARK, PAUSE_AFTER_FAILURES, SeriesMark
from coordination.queue import specs
from coordination.queue.rows import RunStatement


class MarkedJob(NamedTuple):
    id: str
    seq: int
    created_ms: int
    definition: str  # see `SeriesMark.definition`


class _Count(NamedTuple):
    failures: int = 0
    failed_ms: int = 0


def marked_job(run: RunStatement, id: str) -> MarkedJob | None:
    """None if the job has been deleted."""
    for seq, created_ms, spec in run("SELECT seq, created_ms, spec FROM jobs WHERE id = ?", (id,)).fetchall():
        return MarkedJob(id, seq, created_ms, specs.parsed(spec)[MARK].get("definition", ""))
    return None


def note_failed(run: RunStatement, kind: str, mark: SeriesMark, id: str, now_ms: int) -> None:
    job = marked_job(run, id)
    assert job is not None
    own = _count(run, mark["key"], job)
    if own is None:
        return
    _add(run, mark["key"], own, job, now_ms)
    if "after" not in mark and mark["key"] != kind:
        run("INSERT OR IGNORE INTO series (key, kind, axes) VALUES (?1, ?1, '')", (kind,))
        whole = _count(run, kind, job)
        if whole and (not own.failures or whole.failures >= PAUSE_AFTER_FAILURES):
            _add(run, kind, whole, job, now_ms)


def note_completed(run: RunStatement, kind: str, mark: SeriesMark, id: str) -> None:
    failing = run("SELECT key FROM series WHERE key IN (?, ?) AND failures > 0", (mark["key"], kind)).fetchall()
    for (key,) in failing:
        if (job := marked_job(run, id)) and _count(run, key, job):
            run("UPDATE series SET failures = 0 WHERE key = ?", (key,))


def _count(run: RunStatement, key: str, job: MarkedJob) -> _Count | None:
    """The count under this job's definition, or None if a later definition has replaced it."""
    ((failures, failed_ms, failed_job),) = run(
        "SELECT failures, failed_ms, failed_job FROM series WHERE key = ?", (key,)
    ).fetchall()
    last = marked_job(run, failed_job)
    if last is None or last.definition == job.definition:
        return _Count(failures, failed_ms)
    return _Count() if last.seq < job.seq else None


def _add(run: RunStatement, key: str, count: _Count, job: MarkedJob, now_ms: int) -> None:
    is_paused = count.failures >= PAUSE_AFTER_FAILURES
    # Jobs that were already in the queue are no further tries, and must not lengthen the delay.
    failures = count.failures + (not is_paused or job.created_ms > count.failed_ms)
    run("UPDATE series SET failures = ?, failed_ms = ?, failed_job = ? WHERE key = ?", (failures, now_ms, job.id, key))
