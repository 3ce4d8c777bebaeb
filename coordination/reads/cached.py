"""Finds the earlier job or array that a step with `cache` may reuse (see `coordination.leader.cache`)."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

MOST_TRIED = 10  # the newest jobs with one key

# The range of keys repeats the condition of the partial indexes, so that SQLite uses them.
_WITH_KEY = "unique_key = ?1 AND unique_key >= 'cache:' AND unique_key < 'cache;'"
_FIND = (
    f"SELECT seq, 0, id, finished_ms, coalesce(claimed_ms, finished_ms) FROM jobs WHERE {_WITH_KEY} "  # noqa: S608
    "AND state NOT IN ('failed', 'cancelled') UNION ALL "
    f"SELECT seq, size, id, finished_ms, finished_ms FROM arrays WHERE {_WITH_KEY} "
    f"AND (finished_ms IS NULL OR state = 'completed' AND pruned = 0) ORDER BY 1 DESC LIMIT {MOST_TRIED}"
)
_FINISHED = "SELECT finished_ms FROM jobs WHERE id = ?1 UNION ALL SELECT finished_ms FROM arrays WHERE id = ?1"
_DELETED = "SELECT 1 FROM deleted_files WHERE seq BETWEEN ? AND ? LIMIT 1"
_ROOTS = "SELECT DISTINCT root FROM outputs WHERE seq BETWEEN ? AND ? AND ok"


class Earlier(NamedTuple):
    """A job or an array with the same key. `roots` are the trees of its outputs, once it has completed."""

    id: str
    is_completed: bool
    roots: tuple[str, ...] = ()


class CachedReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def with_key(self, key: str, dependencies: Iterable[str]) -> list[Earlier]:
        """The candidates with this key, newest first: those that are unfinished, and completed ones that still have
        their outputs. One that ran before a dependency was retried is left out, because it saw other files."""
        rows = self._run(_FIND, (key,)).fetchall()
        ends = [end for id in dependencies for (end,) in self._run(_FINISHED, (id,))] if rows else []
        found = []
        for seq, size, id, finished_ms, ran_ms in rows:
            span = (seq, seq + size)
            if finished_ms is None:
                found.append(Earlier(id, is_completed=False))
            elif all(end is not None and end <= ran_ms for end in ends) and not self._run(_DELETED, span).fetchall():
                found.append(Earlier(id, True, tuple(root for (root,) in self._run(_ROOTS, span))))
        return found
