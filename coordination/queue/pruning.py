"""Deletes old rows: finished jobs and arrays, idempotency keys, and per-minute counters.

Unfinished jobs, pinned jobs and jobs with unreleased dependents are never deleted. `commands.Prune` limits how much one
entry deletes, and the leader repeats it as needed.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from coordination.jobs.states import FINISHED, JobState
from coordination.queue import commands as c
from coordination.queue import keys
from coordination.queue.arrays import ArrayTable
from coordination.queue.dependencies import Dependencies
from coordination.queue.pending_lanes import PendingLanes
from coordination.queue.tables.kept_jobs import IS_PINNED
from coordination.queue.tables.tree_refs import ROLES_OF_JOB_TABLES

MAX_KEYS = 500_000
KEY_AGE_MS = 86_400_000
KEPT_MINUTES = 1_500
_OF_JOBS = (
    "jobs", "history", "deps", "members", "snapshots", "metrics", "kept_jobs", "deleted_files", "rungs", "warnings",
    "watched", "attempt_snapshots", "resume_checks", "attempt_notes", "long_history", "image_pins", "tracked_jobs",
    "url_pins", "job_descent", "job_notes", "published_paths", *ROLES_OF_JOB_TABLES,
)  # fmt: skip


class Pruning:
    """Deletes rows on the state machine's connection."""

    def __init__(
        self,
        run: Callable[..., Any],
        statements: dict[str, str],
        count: Callable[[str], int],
        arrays: ArrayTable,
        deps: Dependencies,
        lanes: PendingLanes,
    ) -> None:
        """`count` returns how many jobs are in a state."""
        self._run, self._q, self._count = run, statements, count
        self._arrays, self._deps, self._lanes = arrays, deps, lanes

    def prune(self, command: c.Prune, now_ms: int) -> tuple[int, list[tuple[str, str, str]]]:
        """Returns how many jobs were selected, and the state, kind and group of each deleted job."""
        old = self._old_jobs(command)
        gone = self.delete(old)
        for (seq,) in self._run(self._q["empty_arrays"], (command.before_ms, command.limit)).fetchall():
            if not self._deps.is_awaited(seq):
                self._arrays.forget(self._arrays.at(seq))
        self._forget_keys(command.made_before_ms, now_ms)
        self._run("DELETE FROM minutes WHERE minute < ?", (now_ms // 60_000 - KEPT_MINUTES,))
        return len(gone if command.only else old), gone

    def _old_jobs(self, command: c.Prune) -> list[int]:
        """The oldest jobs that ended before the time given, or that are beyond the number to keep."""
        if command.only:
            query = (
                "SELECT j.seq FROM json_each(?) e CROSS JOIN jobs j ON j.seq = e.value "  # noqa: S608 - constants
                f"WHERE j.finished_ms <= ? AND NOT {IS_PINNED}"
            )
            return [seq for (seq,) in self._run(query, (json.dumps(command.only), command.only_until_ms))]
        old: list[tuple[int, int]] = []  # number, and when it ended
        for state in command.states:
            assert JobState(state) in FINISHED, f"a clean-up never deletes a {state} job"
            old += self._run(self._q["done_before"], (state, command.before_ms, command.limit)).fetchall()
        if command.keep >= 0 and len(old) < command.limit:
            old += self._beyond(command, {seq for seq, _ in old})
        return [seq for seq, _ in _oldest_first(old)[: command.limit]]

    def _beyond(self, command: c.Prune, taken: set[int]) -> list[tuple[int, int]]:
        """The oldest jobs of `states` beyond the number to keep."""
        total = sum(self._count(state) for state in command.states)
        excess = min(total - len(taken) - command.keep, command.limit)
        if excess <= 0:
            return []
        oldest: list[tuple[int, int]] = []
        for state in command.states:
            found = self._run(self._q["done_before"], (state, 1 << 62, excess + len(taken))).fetchall()
            oldest += [job for job in found if job[0] not in taken]
        return _oldest_first(oldest)[:excess]

    def delete(self, finished: list[int]) -> list[tuple[str, str, str]]:
        """Deletes those of these jobs that no other job awaits, and returns the state, kind and group of each. It takes
        one statement per table, because a full queue deletes a job for each one that finishes."""
        jobs = [seq for seq in finished if not self._deps.is_awaited(seq)]
        numbers, gone = (json.dumps(jobs),), []
        for seq, state, kind, group, shape, end_of_spec in self._run(self._q["forgotten_jobs"], numbers).fetchall():
            self._deps.forget(end_of_spec)
            self._lanes.remove_job(shape)
            self._forget_member(seq)
            gone.append((state, kind, group))
        for table in _OF_JOBS if jobs else ():
            self._run(f"DELETE FROM {table} WHERE seq IN (SELECT value FROM json_each(?))", numbers)  # noqa: S608
        return gone

    def _forget_member(self, seq: int) -> None:
        array = self._arrays.of(seq)
        if array is not None:
            array.pruned += 1
            self._arrays.touch(array)
            if array.state and array.pruned == array.made and not self._deps.is_awaited(array.seq):
                self._arrays.forget(array)

    def _forget_keys(self, made_before_ms: int, now_ms: int) -> None:
        self._run("DELETE FROM keys WHERE at_ms < ?", (now_ms - KEY_AGE_MS,))
        if made_before_ms:
            # Only one hour's keys, because this runs every minute. Any that it misses are deleted after a day.
            span = (made_before_ms - keys.AGE_MS, made_before_ms)
            self._run(self._q["forget_made_keys"], (*span, keys.GLOB, f"{keys.REFUSED}*"))
        self._run(self._q["keys_beyond"], (MAX_KEYS,))


def _oldest_first(jobs: list[tuple[int, int]]) -> list[tuple[int, int]]:
    return sorted(jobs, key=lambda job: (job[1], job[0]))
