"""The table ``streaks``: one record for each kind, series, schedule and loop, with its one count of failures in a row.

Delays, pauses, the flow graph and the alerts all read this count. Only a completion under the present definition ends a
streak. A row has a copy of the last error, so it does not depend on the records of jobs, which `keep` and retention
delete. Nothing is counted before the leader has sent `Watch` or `RunSchedule.is_counted`.

- A changed kind or loop may be a fix, so its `failures` start again. The earlier ones join `skips`, the other work that
  the streak has left undone. They cause no delay, but its alert stays until a job succeeds.
- A kind with `pending` and `vary` also has a series under its own name. That row counts each combination once until the
  kind is paused, so that a few broken combinations cannot pause the others.
- A job that was called off, as by a roll-back, is no failure.

These three rules start with `Watch.has_one_count`. Until then, `coordination.migrations.failure_counts` applies too.
"""

# ruff: noqa: S608 - the statements are built from constants

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.causes import ABANDONED, broken_dependency_in, is_rolled_back
from coordination.jobs.series import PAUSE_AFTER_FAILURES, SeriesMark
from coordination.jobs.states import JobState
from coordination.migrations import failure_counts
from coordination.queue import commands as c
from coordination.queue.rows import RunStatement
from coordination.queue.tables import verdicts

KIND, SERIES, SCHEDULE, LOOP = "kind", "series", "schedule", "loop"  # the types of rows
_ROW = "WHERE type = ? AND name = ?"
_CAUSE = "SELECT id, coalesce(worker, ''), substr(coalesce(error, reason, ''), -1500) FROM jobs "
_KEY_OF_ARRAY = "SELECT (SELECT unique_key FROM arrays WHERE id = ?)"
NO_OUTPUTS = "it wrote nothing to $P2P_OUTPUT_DIR"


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


def has_one_count(run: RunStatement) -> bool:
    """Whether a `Watch` has ended the rules of 0.6.0."""
    return bool(run("SELECT 1 FROM meta WHERE key = 'has_one_count'", ()).fetchall())


def was_called_off(run: RunStatement, id: str) -> bool:
    """Whether a roll-back or its own loop has cancelled this job or array, or the dependency that ended it."""
    ids, seen = [id], {id}
    while ids:
        for reason in _reasons(run, ids.pop()):
            dependency = broken_dependency_in(reason)
            if dependency is None and not is_rolled_back(reason) and reason != ABANDONED:
                return False
            if dependency is not None and dependency not in seen:
                seen.add(dependency)
                ids.append(dependency)
    return True


def _reasons(run: RunStatement, id: str) -> list[str]:
    """Why a job or the members of an array were cancelled. Any other end has an empty reason."""
    reason = "iif(state = 'cancelled', coalesce(reason, ''), '')"
    found = run(f"SELECT {reason} FROM jobs WHERE id = ?", (id,)).fetchall()
    for seq, size, of_array in run("SELECT seq, size, reason FROM arrays WHERE id = ?", (id,)).fetchall():
        members = f"SELECT DISTINCT {reason} FROM jobs WHERE seq BETWEEN ? AND ? AND state IN ('failed', 'cancelled')"
        found = run(members, (seq + 1, seq + size)).fetchall() or [(of_array or "",)]
    return [text for (text,) in found] or [""]


class Streaks:
    """On the state machine's connection. Its sets spare the completions of healthy work a query."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run
        self._load()

    def _load(self) -> None:
        query = "SELECT type, name, defined_seq, failures + skips FROM streaks WHERE digest <> ''"
        rows = self._run(query).fetchall()
        self._has_one_count = has_one_count(self._run)
        self._defined_seq = {name: seq for type, name, seq, _ in rows if type == KIND}
        self._failing_kinds = {name for type, name, _, undone in rows if type == KIND and undone}
        self._loops = {name: seq for type, name, seq, _ in rows if type == LOOP}  # by the group of their jobs
        self._scheduled = dict(self._run("SELECT seq, schedule FROM scheduled_jobs").fetchall())

    def watch(self, command: c.Watch, next_seq: int) -> None:
        rows = self._run("SELECT type, name, digest FROM streaks WHERE digest <> ''").fetchall()
        known = {(type, name): digest for type, name, digest in rows}
        for type, name in sorted(known.keys() - {(work.type, work.name) for work in command.items}):
            self._run(f"DELETE FROM streaks {_ROW}", (type, name))
            if type == KIND:
                self._run("DELETE FROM streaks WHERE type = ? AND kind = ?", (SERIES, name))
                verdicts.forget(self._run, name)
        for work in command.items:
            if self._has_one_count and known.get((work.type, work.name), work.digest) != work.digest:
                self._start_again(work.type, work.name)
            self._run(
                "INSERT INTO streaks (type, name, digest, failures, first_ms, failed_ms, job, worker, error) "
                "VALUES (?1, ?2, ?3, ?4, ?5, ?5, ?6, ?7, ?8) "
                "ON CONFLICT DO UPDATE SET digest = ?3, defined_seq = ?9 WHERE digest <> ?3",
                (*work, next_seq),
            )
        if command.has_one_count and not self._has_one_count:
            self._run("INSERT INTO meta VALUES ('has_one_count', 1)")
            failure_counts.move_to_streaks(self._run)
        self._load()

    def _start_again(self, type: str, name: str) -> None:
        update = "UPDATE streaks SET skips = skips + failures, failures = 0"
        self._run(f"{update} {_ROW}", (type, name))
        if type == KIND:
            self._run(f"{update} WHERE type = ? AND kind = ?", (SERIES, name))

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
            self._run_ended(Ended(seq, kind, state, now_ms), self._cause(seq).job)
        if group in self._loops:
            self._job_of_loop_ended(group, Ended(seq, kind, state, now_ms))

    def populated_job_ended(self, mark: SeriesMark, job: Ended) -> None:
        """A cancelled job does not count, because the populator replaces it."""
        if not self._has_one_count:
            failure_counts.note_ended(self._run, job.kind, mark, job.seq, job.state, job.now_ms)
        if job.kind not in self._defined_seq or job.state == JobState.CANCELLED:
            return
        if self._has_one_count and "after" not in mark and mark["key"] != job.kind:
            self._count_for_whole_kind(mark["key"], job)
        self._run(
            "INSERT INTO streaks (type, name, kind, params) VALUES (?1, ?2, ?3, ?4) "
            "ON CONFLICT DO UPDATE SET params = ?4 WHERE params = '{}' AND ?4 <> '{}'",
            (SERIES, mark["key"], job.kind, json.dumps(mark["params"])),
        )
        self._count(SERIES, mark["key"], job)

    def _count_for_whole_kind(self, series: str, job: Ended) -> None:
        """Precedes the count of the job's own series."""
        if job.state == JobState.FAILED:
            if self._failures(SERIES, series) and self._failures(SERIES, job.kind) < PAUSE_AFTER_FAILURES:
                return
            self._run("INSERT OR IGNORE INTO streaks (type, name, kind) VALUES (?1, ?2, ?2)", (SERIES, job.kind))
        self._count(SERIES, job.kind, job)

    def _job_of_loop_ended(self, group: str, job: Ended) -> None:
        """An iteration ends with its last job. If that is cancelled for a dependency, the cause is the dependency's."""
        id, key, reason = self._run("SELECT id, unique_key, reason FROM jobs WHERE seq = ?", (job.seq,)).fetchall()[0]
        if key is None and job.state == JobState.FAILED and self._has_one_count:  # a member has its array's key
            ((key,),) = self._run(_KEY_OF_ARRAY, (id.partition(".")[0],)).fetchall()
        if key is None or not key.startswith(f"{group}/"):
            return  # a user's job in the same group
        if not key.endswith("/last"):
            if job.state == JobState.FAILED:
                self._note_cause(LOOP, group, self._cause(job.seq))
        elif self._is_called_off(job, id):
            return
        elif job.state == JobState.CANCELLED and broken_dependency_in(reason or "") and self._has_cause(LOOP, group):
            self._add_failure(LOOP, group, job)
        elif job.state == JobState.COMPLETED and self._has_one_count and not self._has_outputs(job.seq):
            self._add_failure(LOOP, group, job)
            self._note_cause(LOOP, group, self._cause(job.seq)._replace(error=NO_OUTPUTS))
        else:
            self._count(LOOP, group, job)

    def _is_called_off(self, job: Ended, id: str) -> bool:
        return self._has_one_count and job.state != JobState.COMPLETED and was_called_off(self._run, id)

    def _has_outputs(self, seq: int) -> bool:
        return bool(self._run("SELECT 1 FROM outputs WHERE seq = ? AND ok LIMIT 1", (seq,)).fetchall())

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
            self._note_failure(*row, now_ms, failures=1)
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
            self._run_ended(array, id, Cause(*(failed.fetchall() or [(id, "", reason)])[0]))

    def _run_ended(self, job: Ended, id: str, cause: Cause | None = None) -> None:
        name = self._scheduled[job.seq]
        if not self._is_called_off(job, id):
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
            self._add_failure(type, name, job)
            self._note_cause(type, name, cause or self._cause(job.seq))
        elif job.seq >= self._defined_seq.get(job.kind, 0):
            self._run(
                "UPDATE streaks SET usual_skips = iif(failures OR type <> 'schedule', usual_skips, skips), "
                "failures = 0, skips = 0, first_ms = NULL, failed_ms = NULL, succeeded_ms = ?, "
                f"job = '', worker = '', error = '' {_ROW} AND defined_seq <= ?",
                (job.now_ms, type, name, job.seq),
            )

    def _add_failure(self, type: str, name: str, job: Ended) -> None:
        if not self._has_one_count or type == SCHEDULE:
            self._note_failure(type, name, job.now_ms, failures=1)
        elif job.seq < (self._loops[name] if type == LOOP else self._defined_seq[job.kind]):
            self._note_earlier_failure(type, name, job.now_ms)
        elif type == SERIES and self._was_queued_at_pause(name, job.seq):
            self._note_failure(type, name, job.now_ms, failures=0)
        else:
            self._note_failure(type, name, job.now_ms, failures=1)

    def _was_queued_at_pause(self, series: str, seq: int) -> bool:
        """Jobs that were already in the queue are no further tries, and must not lengthen the delay."""
        created = "SELECT created_ms FROM jobs WHERE seq = ?"
        query = f"SELECT 1 FROM streaks {_ROW} AND failures >= ? AND failed_ms >= ({created})"
        return bool(self._run(query, (SERIES, series, PAUSE_AFTER_FAILURES, seq)).fetchall())

    def _note_failure(self, type: str, name: str, now_ms: int, *, failures: int) -> None:
        self._run(
            f"UPDATE streaks SET failures = failures + ?, first_ms = coalesce(first_ms, ?), failed_ms = ? {_ROW}",
            (failures, now_ms, now_ms, type, name),
        )

    def _note_earlier_failure(self, type: str, name: str, now_ms: int) -> None:
        """A job of an earlier definition does not affect the delay of the present one."""
        self._run(
            "UPDATE streaks SET skips = skips + 1, first_ms = coalesce(first_ms, ?), "
            f"failed_ms = iif(failures, failed_ms, ?) {_ROW}",
            (now_ms, now_ms, type, name),
        )

    def _failures(self, type: str, name: str) -> int:
        return sum(failures for (failures,) in self._run(f"SELECT failures FROM streaks {_ROW}", (type, name)))

    def _note_cause(self, type: str, name: str, cause: Cause) -> None:
        self._run(f"UPDATE streaks SET job = ?, worker = ?, error = ? {_ROW}", (*cause, type, name))

    def _has_cause(self, type: str, name: str) -> bool:
        return bool(self._run(f"SELECT 1 FROM streaks {_ROW} AND job <> ''", (type, name)).fetchall())

    def _cause(self, seq: int) -> Cause:
        return Cause(*self._run(f"{_CAUSE} WHERE seq = ?", (seq,)).fetchall()[0])
