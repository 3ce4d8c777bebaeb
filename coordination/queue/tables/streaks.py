"""The table ``streaks``: how often each kind, series, schedule and loop has failed or been skipped in a row.

Only a completion under the present definition ends a streak. A row has a copy of the last error, so it does not depend
on the records of jobs, which `keep` and retention delete. Nothing is counted before the leader has sent `Watch` or
`RunSchedule.is_counted`. `coordination.leader.monitoring.recurring_work` turns the rows into alerts.
"""

# ruff: noqa: S608 - the statements are built from constants

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.causes import broken_dependency_in
from coordination.jobs.series import SeriesMark
from coordination.jobs.states import JobState
from coordination.queue import commands as c

KIND, SERIES, SCHEDULE, LOOP = "kind", "series", "schedule", "loop"  # the types of rows
_ROW = "WHERE type = ? AND name = ?"
_CAUSE = "SELECT id, coalesce(worker, ''), substr(coalesce(error, reason, ''), -1500) FROM jobs "


class Cause(NamedTuple):
    """Of a failure. A run of a schedule that was not submitted has only an `error`."""

    job: str
    worker: str
    error: str


class Ended(NamedTuple):
    """A job or an array that has finished."""

    seq: int
    kind: str
    state: str
    now_ms: int


class Streaks:
    """On the state machine's connection. Its sets spare the completions of healthy work a query."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run
        self._load()

    def _load(self) -> None:
        rows = self._run("SELECT type, name, defined_seq, failures FROM streaks WHERE digest <> ''").fetchall()
        self._defined_seq = {name: seq for type, name, seq, _ in rows if type == KIND}
        self._failing_kinds = {name for type, name, _, failures in rows if type == KIND and failures}
        self._loops = {name for type, name, _, _ in rows if type == LOOP}  # by the group of their jobs
        self._scheduled = dict(self._run("SELECT seq, schedule FROM scheduled_jobs").fetchall())

    def watch(self, command: c.Watch, next_seq: int) -> None:
        known = {*self._run("SELECT type, name FROM streaks WHERE digest <> ''").fetchall()}
        for type, name in sorted(known - {(work.type, work.name) for work in command.items}):
            self._run(f"DELETE FROM streaks {_ROW}", (type, name))
            if type == KIND:
                self._run("DELETE FROM streaks WHERE type = ? AND kind = ?", (SERIES, name))
        for work in command.items:
            self._run(
                "INSERT INTO streaks (type, name, digest, failures, first_ms, failed_ms, job, worker, error) "
                "VALUES (?1, ?2, ?3, ?4, ?5, ?5, ?6, ?7, ?8) "
                "ON CONFLICT DO UPDATE SET digest = ?3, defined_seq = ?9 WHERE digest <> ?3",
                (*work, next_seq),
            )
        self._load()

    # -- jobs ----------------------------------------------------------------------------------------------------------

    def job_ended(self, seq: int, kind: str, group: str, state: str, now_ms: int) -> None:
        """For every job. The row of one that has not completed must have its error by now."""
        if state == "failed" and kind in self._defined_seq:
            self._failing_kinds.add(kind)
            self._count(KIND, kind, Ended(seq, kind, state, now_ms))
        elif state == "completed" and kind in self._failing_kinds and seq >= self._defined_seq[kind]:
            self._failing_kinds.remove(kind)
            self._count(KIND, kind, Ended(seq, kind, state, now_ms))
        if seq in self._scheduled:
            self._run_ended(Ended(seq, kind, state, now_ms))
        if group in self._loops:
            self._job_of_loop_ended(group, Ended(seq, kind, state, now_ms))

    def populated_job_ended(self, mark: SeriesMark, job: Ended) -> None:
        """A cancelled job does not count, because the populator replaces it."""
        if job.kind in self._defined_seq and job.state != JobState.CANCELLED:
            row = (SERIES, mark["key"], job.kind, json.dumps(mark["params"]))
            self._run("INSERT OR IGNORE INTO streaks (type, name, kind, params) VALUES (?,?,?,?)", row)
            self._count(SERIES, mark["key"], job)

    def _job_of_loop_ended(self, group: str, job: Ended) -> None:
        """An iteration ends with its last job. If that is cancelled for a dependency, the cause is the dependency's."""
        key, reason = self._run("SELECT unique_key, reason FROM jobs WHERE seq = ?", (job.seq,)).fetchall()[0]
        if key is None or not key.startswith(f"{group}/"):
            return  # a user's job in the same group
        if not key.endswith("/last"):
            if job.state == JobState.FAILED:
                self._note_cause(LOOP, group, self._cause(job.seq))
        elif job.state == JobState.CANCELLED and broken_dependency_in(reason or "") and self._has_cause(LOOP, group):
            self._add_failure(LOOP, group, job.now_ms)
        else:
            self._count(LOOP, group, job)

    # -- schedules -----------------------------------------------------------------------------------------------------

    @property
    def has_scheduled_jobs(self) -> bool:
        return bool(self._scheduled)

    def schedule_of(self, seq: int) -> str | None:
        """The schedule of a job or an array in ``scheduled_jobs``."""
        return self._scheduled.get(seq)

    def schedule_ran(self, command: c.RunSchedule, first_seq: int | None, *, overlaps: bool, now_ms: int) -> None:
        """`first_seq` is the number of the run's job or array, if it has one."""
        row = (SCHEDULE, command.name)
        self._run("INSERT OR IGNORE INTO streaks (type, name) VALUES (?, ?)", row)
        if first_seq is not None:
            self._run("INSERT INTO scheduled_jobs (seq, schedule) VALUES (?, ?)", (first_seq, command.name))
            self._scheduled[first_seq] = command.name
        elif overlaps:
            self._run(f"UPDATE streaks SET skips = skips + 1, first_ms = coalesce(first_ms, ?) {_ROW}", (now_ms, *row))
        else:
            self._add_failure(*row, now_ms)
            self._note_cause(*row, Cause("", "", command.note))

    def schedule_changed(self, name: str, next_seq: int) -> None:
        self._run(f"UPDATE streaks SET defined_seq = ? {_ROW}", (next_seq, SCHEDULE, name))

    def schedule_dropped(self, name: str) -> None:
        self._run(f"DELETE FROM streaks {_ROW}", (SCHEDULE, name))
        self._forget_runs("schedule = ?", name)

    def array_ended(self, array: Ended, id: str, size: int, reason: str) -> None:
        if array.seq in self._scheduled:
            members = (array.seq + 1, array.seq + size)
            failed = self._run(f"{_CAUSE} WHERE state = 'failed' AND seq BETWEEN ? AND ? ORDER BY seq LIMIT 1", members)
            self._run_ended(array, Cause(*(failed.fetchall() or [(id, "", reason)])[0]))

    def _run_ended(self, job: Ended, cause: Cause | None = None) -> None:
        name = self._scheduled[job.seq]
        self._count(SCHEDULE, name, job, cause)
        self._forget_runs("schedule = ? AND has_failed AND seq <> ?", name, job.seq)
        if job.state == JobState.COMPLETED:
            self._forget_runs("seq = ?", job.seq)
        else:
            self._run("UPDATE scheduled_jobs SET has_failed = 1 WHERE seq = ?", (job.seq,))

    def _forget_runs(self, condition: str, *values: object) -> None:
        for (seq,) in self._run(f"DELETE FROM scheduled_jobs WHERE {condition} RETURNING seq", values).fetchall():
            del self._scheduled[seq]

    # -- rows ----------------------------------------------------------------------------------------------------------

    def _count(self, type: str, name: str, job: Ended, cause: Cause | None = None) -> None:
        if job.state != JobState.COMPLETED:
            self._add_failure(type, name, job.now_ms)
            self._note_cause(type, name, cause or self._cause(job.seq))
        elif job.seq >= self._defined_seq.get(job.kind, 0):
            self._run(
                "UPDATE streaks SET usual_skips = iif(failures, usual_skips, skips), failures = 0, skips = 0, "
                "first_ms = NULL, failed_ms = NULL, succeeded_ms = ?, job = '', worker = '', error = '' "
                f"{_ROW} AND defined_seq <= ?",
                (job.now_ms, type, name, job.seq),
            )

    def _add_failure(self, type: str, name: str, now_ms: int) -> None:
        self._run(
            f"UPDATE streaks SET failures = failures + 1, first_ms = coalesce(first_ms, ?), failed_ms = ? {_ROW}",
            (now_ms, now_ms, type, name),
        )

    def _note_cause(self, type: str, name: str, cause: Cause) -> None:
        self._run(f"UPDATE streaks SET job = ?, worker = ?, error = ? {_ROW}", (*cause, type, name))

    def _has_cause(self, type: str, name: str) -> bool:
        return bool(self._run(f"SELECT 1 FROM streaks {_ROW} AND job <> ''", (type, name)).fetchall())

    def _cause(self, seq: int) -> Cause:
        return Cause(*self._run(f"{_CAUSE} WHERE seq = ?", (seq,)).fetchall()[0])
