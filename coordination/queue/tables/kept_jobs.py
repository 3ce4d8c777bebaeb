"""What protects finished jobs from deletion: pins, and results that nobody has fetched.

The leader decides what is deleted (`coordination.leader.space.retention`). Here are its reads and the table
``kept_jobs``.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from coordination.jobs.records import RetentionFields
from coordination.jobs.states import FINISHED
from coordination.queue.dependencies import HELD
from coordination.queue.tables.snapshots import EARLIER_TREES

PIN, UNPIN, FETCHED = "pin", "unpin", "fetched"

# Conditions on the job `j`. The id of a member is ARRAY.INDEX. A job whose files another job awaits counts as pinned.
_ITS_ARRAY = "(SELECT a.seq FROM arrays a WHERE a.id = substr(j.id, 1, instr(j.id, '.') - 1))"
IS_PINNED = (
    f"(EXISTS (SELECT 1 FROM kept_jobs p WHERE p.pinned AND p.seq IN (j.seq, {_ITS_ARRAY})) "  # noqa: S608 - constants
    f"OR EXISTS (SELECT 1 FROM deps WHERE dep IN ({HELD} + j.seq, {HELD} + {_ITS_ARRAY})))"
)
_FIND = "SELECT seq FROM jobs WHERE id = ?1 UNION ALL SELECT seq FROM arrays WHERE id = ?1"
# Only release 0.6.0 reads ``warned_ms``.
CHANGES = {PIN: "pinned = 1, warned_ms = NULL", UNPIN: "pinned = 0", FETCHED: "fetched_ms = :now, warned_ms = NULL"}
_RESULTS = (
    "SELECT root FROM outputs WHERE seq = j.seq UNION ALL SELECT root FROM snapshot_trees s WHERE s.seq = j.seq "
    "AND (s.is_result OR j.state <> 'completed') AND s.n = (SELECT max(n) FROM snapshots WHERE seq = j.seq)"
)
# A fetch from before a retry does not apply to the new results.
_COLUMNS = (
    f"j.finished_ms, j.seq, j.id, EXISTS ({_RESULTS}), {IS_PINNED}, coalesce(k.fetched_ms >= j.finished_ms, 0), "  # noqa: S608
    "(SELECT at_ms FROM deleted_files WHERE seq = j.seq)"
)
_KEPT = "LEFT JOIN kept_jobs k ON k.seq = j.seq"
_OLDEST = (
    f"SELECT {_COLUMNS} FROM jobs j INDEXED BY jobs_done {_KEPT} "  # noqa: S608 - constants
    "WHERE state = ? AND state IN ('completed', 'failed', 'cancelled') AND (finished_ms, j.seq) > (?, ?) "
    "AND finished_ms < ? ORDER BY finished_ms, j.seq LIMIT ?"
)
_WITH_FILES = (
    "SELECT seq FROM outputs WHERE seq > ?1 UNION SELECT seq FROM snapshot_trees WHERE seq > ?1 ORDER BY seq LIMIT ?2"
)
_SIZES = (
    "SELECT root, max(size), max(files), EXISTS (SELECT 1 FROM files WHERE root = o.root) FROM ("  # noqa: S608 - constants
    "SELECT root, size, files FROM outputs WHERE seq = ?1 UNION ALL "
    f"SELECT t.root, t.size, 1 FROM {EARLIER_TREES} WHERE t.seq = ?1 UNION ALL "
    "SELECT t.value ->> 'root', t.value ->> 'size', t.value ->> 'files' "
    "FROM snapshots s, json_each(CAST(s.body AS TEXT)) t "
    "WHERE s.seq = ?1 AND t.type = 'object' AND t.value ->> 'root' IN (SELECT root FROM snapshot_trees r "
    "WHERE r.seq = ?1 AND (r.is_result OR (SELECT state FROM jobs WHERE seq = ?1) <> 'completed') "
    "AND r.n = (SELECT max(n) FROM snapshots WHERE seq = ?1))) o GROUP BY root"
)


class FinishedJob(NamedTuple):
    """A finished job as retention sees it. Sorts by age, the oldest first."""

    finished_ms: int
    seq: int
    id: str
    has_results: bool  # outputs, final checkpoints or a snapshot
    is_pinned: bool
    is_fetched: bool
    deleted_ms: int | None  # when its files were deleted

    @property
    def has_unfetched(self) -> bool:
        return self.has_results and not self.is_fetched


def mark(run: Callable[..., Any], ids: Sequence[str], change: str, now_ms: int) -> list[str]:
    """Applies one of `CHANGES`, and returns the ids that exist. `run` executes a statement."""
    found = []
    for id in ids:
        for (seq,) in run(_FIND, (id,)).fetchall():
            found.append(id)
            run("INSERT OR IGNORE INTO kept_jobs (seq) VALUES (?)", (seq,))
            run(f"UPDATE kept_jobs SET {change} WHERE seq = :seq", {"seq": seq, "now": now_ms})  # noqa: S608 - constants
    return found


class RetentionReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def _jobs(self, condition: str, values: tuple[int | str, ...] = ()) -> list[FinishedJob]:
        query = f"SELECT {_COLUMNS} FROM jobs j {_KEPT} WHERE j.finished_ms IS NOT NULL AND {condition}"  # noqa: S608
        return [FinishedJob(*row) for row in self._run(query, values)]

    def finished_count(self) -> int:
        query = "SELECT coalesce(sum(n), 0) FROM counts WHERE state IN ('completed', 'failed', 'cancelled')"
        return int(self._run(query, ()).fetchall()[0][0])

    def finished(self, ids: Sequence[str]) -> list[FinishedJob]:
        """Those of these jobs that have finished."""
        return self._jobs("j.id IN (SELECT value FROM json_each(?))", (json.dumps(list(ids)),))

    def oldest(self, after: tuple[int, int], before_ms: int, limit: int) -> list[FinishedJob]:
        """The oldest jobs that finished before `before_ms`, starting behind `after` (a finish time and a number)."""
        rows = [row for state in FINISHED for row in self._run(_OLDEST, (state.value, *after, before_ms, limit))]
        return [FinishedJob(*row) for row in sorted(rows)[:limit]]

    def with_results(self, after: int, limit: int) -> tuple[list[FinishedJob], int | None]:
        """A page of the jobs with results, and the `after` of the next page if there may be one."""
        seqs = [seq for (seq,) in self._run(_WITH_FILES, (after, limit))]
        jobs = self._jobs(f"j.seq IN ({_WITH_FILES})", (after, limit))
        return [job for job in jobs if job.has_results], seqs[-1] if len(seqs) == limit else None

    def sizes(self, seq: int) -> list[tuple[str, int, int, bool]]:
        """The trees of a job's results, each with its bytes, its number of files and whether it also has a name."""
        return list(self._run(_SIZES, (seq,)))

    def pinned_failures(self, before_ms: int) -> int:
        """How many pinned jobs failed before this time."""
        query = f"SELECT count(*) FROM jobs j WHERE state = 'failed' AND finished_ms < ? AND {IS_PINNED}"  # noqa: S608
        return int(self._run(query, (before_ms,)).fetchall()[0][0])

    def fields(self, id: str) -> RetentionFields:
        """Those of ``pinned`` and ``fetched_at`` that apply to a job or an array."""
        found: RetentionFields = {}
        query = (
            "SELECT k.pinned, CASE WHEN k.fetched_ms >= j.finished_ms THEN k.fetched_ms END "
            "FROM jobs j JOIN kept_jobs k USING (seq) WHERE j.id = ? "
            "UNION ALL SELECT k.pinned, NULL FROM arrays a JOIN kept_jobs k USING (seq) WHERE a.id = ?"
        )
        for pinned, fetched_ms in self._run(query, (id, id.partition(".")[0])).fetchall():
            if pinned:
                found["pinned"] = True
            if fetched_ms is not None:
                found["fetched_at"] = fetched_ms / 1000
        return found
