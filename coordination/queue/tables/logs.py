"""The stored logs of attempts, as the queue records them: only the roots of their trees, whose bytes are on the nodes.

Many attempts share one tree, which is needed until the last of their rows is deleted. See docs/internals/logs.md.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.queue import commands as c

EMPTY = ""  # the root of an attempt that wrote nothing. It has no tree, and queries for needed trees start after it.

# A final copy is never replaced: after a power cut the node may send what is left of the same log.
_ADD = (
    "INSERT INTO stored_logs SELECT seq, ?2, ?7, ?3, ?8, ?4, ?5, ?6 FROM jobs WHERE id = ?1 AND attempt >= ?2 "
    "AND NOT EXISTS (SELECT 1 FROM deleted_files d WHERE d.seq = jobs.seq AND d.logs) "
    "ON CONFLICT (seq, attempt, worker) DO UPDATE "
    "SET root = excluded.root, size = excluded.size, at_ms = excluded.at_ms, final = excluded.final "
    "WHERE NOT stored_logs.final AND (excluded.final OR excluded.at_ms >= stored_logs.at_ms)"
)
_OF_JOB = (
    "SELECT s.attempt, s.worker, s.rank, s.root, s.size, s.at_ms, s.final FROM jobs j "
    "JOIN stored_logs s ON s.seq = j.seq WHERE j.id = ? AND s.attempt = ? ORDER BY s.rank"
)


class StoredLog(NamedTuple):
    """The copy of the logs and curves that one attempt has written on one node. See `commands.AttemptLog`."""

    attempt: int
    worker: str
    rank: int
    root: str
    size: int
    at_ms: int
    final: bool


def add(run_many: Callable[..., Any], command: c.KeepLogs) -> None:
    """Records the copies, unless the job or its logs were deleted. `run_many` executes a statement for each row."""
    run_many(_ADD, [(*item, command.worker, command.root) for item in command.items])


def of_attempt(run: Callable[..., Any], job: str, attempt: int) -> list[StoredLog]:
    """One for each member of a gang that has a copy, by rank."""
    return [StoredLog._make((*row[:-1], bool(row[-1]))) for row in run(_OF_JOB, (job, attempt))]
