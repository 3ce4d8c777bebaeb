"""What the queue has given to a node: its place in attempts, and the trees of its jobs (`leader.grants`)."""

from __future__ import annotations

import json
from collections.abc import Callable, Collection
from typing import Any, NamedTuple

from coordination.queue.tables.tree_refs import INPUTS, SNAPSHOT, TREE_REFS

# Only a gang's newest attempt has its members, and the history names only the first one.
_PLACE = (
    "SELECT 0, m.rank, (SELECT count(*) FROM members WHERE seq = m.seq) FROM jobs j JOIN members m ON m.seq = j.seq "
    "WHERE j.id = ?1 AND m.attempt = ?2 AND m.worker = ?3 "
    "UNION ALL SELECT 1, 0, 1 FROM jobs j JOIN history h ON h.seq = j.seq "
    "WHERE j.id = ?1 AND h.attempt = ?2 AND h.worker = ?3 AND h.state = 'claimed' "
    "UNION ALL SELECT 2, s.rank, 0 FROM jobs j JOIN stored_logs s ON s.seq = j.seq "
    "WHERE j.id = ?1 AND s.attempt = ?2 AND s.worker = ?3 ORDER BY 1 LIMIT 1"
)
_NAMED = "id IN (SELECT value FROM json_each(?1))"
_TREES = (
    f"WITH own AS (SELECT seq FROM jobs WHERE {_NAMED} UNION SELECT seq FROM arrays WHERE {_NAMED}) "  # noqa: S608 - a constant
    f"SELECT root FROM {TREE_REFS} WHERE seq IN own AND role IN ('{INPUTS}', '{SNAPSHOT}') "
    "UNION SELECT f.root FROM readings r CROSS JOIN files f "
    "ON f.name = r.name AND f.version BETWEEN r.first AND r.last WHERE r.seq IN own "
    "UNION SELECT t.root FROM readings r CROSS JOIN version_times t "
    "ON t.name = r.name AND t.version BETWEEN r.first AND r.last WHERE r.seq IN own AND t.root IS NOT NULL"
)


class RankInAttempt(NamedTuple):
    """A node's rank in an attempt, and the number of that attempt's nodes, which may be wrong for a replaced one."""

    rank: int
    nodes: int


class GrantedReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def place(self, node: str, job: str, attempt: int) -> RankInAttempt | None:
        """None unless the attempt was given to this node."""
        return next((RankInAttempt(*row[1:]) for row in self._run(_PLACE, (job, attempt, node)).fetchall()), None)

    def trees(self, jobs: Collection[str]) -> set[str]:
        """The working directories, inputs, sources and snapshots of these jobs. A member has those of its array."""
        ids = {*jobs, *(job.partition(".")[0] for job in jobs)}
        return {root for (root,) in self._run(_TREES, (json.dumps(list(ids)),))}
