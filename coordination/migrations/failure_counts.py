"""The second count of failures that 0.6.0 kept for the populator's jobs, in the table ``series``.

It is written until `Watch.has_one_count`, whose entry moves it to the table ``streaks``. A count belongs to the
definition of the job that failed last. Jobs of earlier definitions neither raise nor clear it. A kind with `pending`
and `vary` also has a row under its own name, which counts each combination once until the kind is paused.
"""

# ruff: noqa: S608 - the statements are built from constants

from __future__ import annotations

from typing import NamedTuple

from coordination.jobs.series import MARK, PAUSE_AFTER_FAILURES, SeriesMark
from coordination.jobs.states import JobState
from coordination.queue import specs
from coordination.queue.rows import RunStatement

_PRESENT = "iif(j.seq < k.defined_seq, 0, s.failures)"  # the failures under the kind's present definition
_OF_SERIES = f"""
    SELECT 'series' AS type, s.key AS name, s.kind AS kind, coalesce(t.params, '{{}}') AS params,
        '' AS digest, 0 AS defined_seq, {_PRESENT} AS failures,
        max(coalesce(t.failures, s.failures) - {_PRESENT}, 0) AS skips, 0 AS usual_skips,
        coalesce(t.first_ms, s.failed_ms) AS first_ms, coalesce(t.failed_ms, s.failed_ms) AS failed_ms,
        t.succeeded_ms AS succeeded_ms, coalesce(nullif(t.job, ''), s.failed_job) AS job,
        coalesce(t.worker, j.worker, '') AS worker, coalesce(t.error, substr(j.error, -1500), '') AS error
    FROM series s
    JOIN streaks k ON k.type = 'kind' AND k.name = s.kind
    LEFT JOIN streaks t ON t.type = 'series' AND t.name = s.key
    LEFT JOIN jobs j ON j.id = s.failed_job
    WHERE s.failures OR t.failures
"""
# What `move_to_streaks` would make of the table ``streaks``, for a leader beside voters of 0.6.0.
STREAKS = f"({_OF_SERIES} UNION ALL SELECT * FROM streaks WHERE type <> 'series')"


class _MarkedJob(NamedTuple):
    id: str
    seq: int
    created_ms: int
    definition: str  # see `SeriesMark.definition`


class _Count(NamedTuple):
    failures: int = 0
    failed_ms: int = 0


def move_to_streaks(run: RunStatement) -> None:
    run(f"INSERT OR REPLACE INTO streaks {_OF_SERIES}")
    run("UPDATE series SET failures = 0, failed_ms = 0, failed_job = ''")


def note_ended(run: RunStatement, kind: str, mark: SeriesMark, seq: int, state: str, now_ms: int) -> None:
    """For a job of the populator."""
    ((id,),) = run("SELECT id FROM jobs WHERE seq = ?", (seq,)).fetchall()
    if state == JobState.COMPLETED:
        _note_completed(run, kind, mark, id)
    elif state == JobState.FAILED:
        _note_failed(run, kind, mark, id, now_ms)


def _marked_job(run: RunStatement, id: str) -> _MarkedJob | None:
    """None if the job has been deleted."""
    for seq, created_ms, spec in run("SELECT seq, created_ms, spec FROM jobs WHERE id = ?", (id,)).fetchall():
        return _MarkedJob(id, seq, created_ms, specs.parsed(spec)[MARK].get("definition", ""))
    return None


def _note_failed(run: RunStatement, kind: str, mark: SeriesMark, id: str, now_ms: int) -> None:
    job = _marked_job(run, id)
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


def _note_completed(run: RunStatement, kind: str, mark: SeriesMark, id: str) -> None:
    failing = run("SELECT key FROM series WHERE key IN (?, ?) AND failures > 0", (mark["key"], kind)).fetchall()
    for (key,) in failing:
        if (job := _marked_job(run, id)) and _count(run, key, job):
            run("UPDATE series SET failures = 0 WHERE key = ?", (key,))


def _count(run: RunStatement, key: str, job: _MarkedJob) -> _Count | None:
    """The count under this job's definition, or None if a later definition has replaced it."""
    ((failures, failed_ms, failed_job),) = run(
        "SELECT failures, failed_ms, failed_job FROM series WHERE key = ?", (key,)
    ).fetchall()
    last = _marked_job(run, failed_job)
    if last is None or last.definition == job.definition:
        return _Count(failures, failed_ms)
    return _Count() if last.seq < job.seq else None


def _add(run: RunStatement, key: str, count: _Count, job: _MarkedJob, now_ms: int) -> None:
    is_paused = count.failures >= PAUSE_AFTER_FAILURES
    # Jobs that were already in the queue are no further tries, and must not lengthen the delay.
    failures = count.failures + (not is_paused or job.created_ms > count.failed_ms)
    run("UPDATE series SET failures = ?, failed_ms = ?, failed_job = ? WHERE key = ?", (failures, now_ms, job.id, key))
