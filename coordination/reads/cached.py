"""Finds the earlier job or array that a step with `cache` may reuse (see `coordination.leader.submitting.cache`)."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Sequence
from typing import Any, NamedTuple

MOST_TRIED = 10  # the newest jobs with one key

# The first range also has the keys of `cache_keys.beside`. The second repeats the condition of the partial indexes, so
# that SQLite uses them.
_WITH_KEY = "unique_key >= ?1 AND unique_key < ?1 || '0' AND unique_key >= 'cache:' AND unique_key < 'cache;'"
_FIND = (
    f"SELECT seq, id, unique_key, iif(finished_ms IS NULL, '', state), 0, 0, 0, 0 FROM jobs WHERE {_WITH_KEY} "  # noqa: S608
    "AND state NOT IN ('failed', 'cancelled') UNION ALL "
    f"SELECT seq, id, unique_key, state, size, closed, made, pruned FROM arrays WHERE {_WITH_KEY} "
    f"AND (finished_ms IS NULL OR completed) ORDER BY 1 DESC LIMIT {MOST_TRIED}"
)
_FINISHED = "SELECT finished_ms FROM jobs WHERE id = ?1 UNION ALL SELECT finished_ms FROM arrays WHERE id = ?1"
_RELEASED = "SELECT at_ms FROM history WHERE seq BETWEEN ? AND ? AND state = 'pending' ORDER BY seq, n LIMIT 1"
_DELETED = "SELECT seq FROM deleted_files WHERE seq BETWEEN ? AND ?"
_ROOTS = "SELECT seq, root FROM outputs WHERE seq BETWEEN ? AND ? AND ok"
_FAILED_AGAIN = (  # the plus keeps SQLite from scanning all failed jobs
    "SELECT count(*) FROM jobs j WHERE id IN (SELECT value FROM json_each(?)) AND +state = 'failed' "
    "AND EXISTS (SELECT 1 FROM history h WHERE h.seq = j.seq AND h.reason = 'retried by hand')"
)
_MEMBERS = "SELECT seq, id, state FROM jobs WHERE seq BETWEEN ? AND ? AND finished_ms IS NOT NULL ORDER BY seq"


class CachedJob(NamedTuple):
    """A job or an array with the same key. The other fields describe an array that lacks some results."""

    id: str
    is_finished: bool
    kept: int = 0  # the completed members that still have their outputs
    again: tuple[str, ...] = ()  # the members that failed, were cancelled or have no outputs any more
    unmade: int = 0  # the members that were never created, because the array was cancelled
    lost: tuple[str, ...] = ()  # trees of the members in `again`
    is_pruned: bool = False  # the records of some members were deleted

    @property
    def is_partial(self) -> bool:
        return bool(self.again or self.unmade or self.is_pruned)


class _Row(NamedTuple):
    seq: int
    id: str
    key: str
    state: str  # "" until it has finished
    size: int
    closed: int
    made: int
    pruned: int

    @property
    def span(self) -> tuple[int, int]:
        return self.seq, self.seq + self.size


class CachedReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def newest(
        self, key: str, dependencies: Collection[str], *, retried: Collection[str], lost: Collection[str]
    ) -> CachedJob | None:
        """The newest job or array with this key that is unfinished or has results, if it can be reused. An older one
        is not a substitute, because its results were replaced. `retried` are the arrays that are about to run again,
        and `lost` the trees that no node has."""
        rows = [_Row(*row) for row in self._run(_FIND, (key,))]
        if not rows:
            return None
        ends = [None if id in retried else end for id in dependencies for (end,) in self._run(_FINISHED, (id,))]
        return self._choose(rows, key, ends, lost)

    def _choose(
        self, rows: Sequence[_Row], key: str, ends: Sequence[int | None], lost: Collection[str]
    ) -> CachedJob | None:
        row, *older = rows
        found = self._results(row, lost) if self._is_current(row, ends) else None
        is_failed_rerun = row.key != key and row.state in ("failed", "cancelled")
        if is_failed_rerun and older and (before := self._choose(older, key, ends, lost)):
            return found if found and found.kept >= before.kept else before
        return found

    def _is_current(self, row: _Row, ends: Sequence[int | None]) -> bool:
        """False if a dependency was retried after it had released the job, which therefore has other files."""
        released = self._run(_RELEASED, row.span).fetchall() if ends else []
        return all(end is not None and end <= at_ms for (at_ms,) in released for end in ends)

    def _results(self, row: _Row, lost: Collection[str]) -> CachedJob | None:
        """None if the job or array has finished, and nothing is left of its results."""
        if not row.state and (not row.size or row.pruned or row.closed == 2):
            return CachedJob(row.id, is_finished=False)
        trees = [(seq, root) for seq, root in self._run(_ROOTS, row.span) if root in lost] if lost else []
        gone = {seq for (seq,) in self._run(_DELETED, row.span)} | {seq for seq, _ in trees}
        if row.seq in gone:
            return None
        if row.state == "completed" and not gone and not row.pruned:
            return CachedJob(row.id, is_finished=True, kept=row.size)
        members = self._run(_MEMBERS, row.span).fetchall()
        again = tuple(id for seq, id, state in members if state != "completed" or seq in gone)
        if row.state and len(again) == len(members):
            return None
        unmade, roots = row.size - row.made if row.closed else 0, tuple(sorted({root for _, root in trees}))
        return CachedJob(row.id, bool(row.state), len(members) - len(again), again, unmade, roots, bool(row.pruned))

    def failed_again(self, ids: Sequence[str]) -> bool:
        """Whether all these jobs were retried after they had finished, and have failed."""
        return bool(self._run(_FAILED_AGAIN, (json.dumps(ids),)).fetchall() == [(len(ids),)])

    def is_answered(self, idempotency_key: str) -> bool:
        """Whether the queue has already accepted a request with this key."""
        return bool(self._run("SELECT 1 FROM keys WHERE key = ?", (idempotency_key,)).fetchall())
