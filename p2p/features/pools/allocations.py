"""Reads when attempts held the resources of pool nodes, for `coordination.pools.costs`.

There is no index by node, because it would slow down every claim. The jobs are read in slices instead, so that other
reads can run in between.
"""

from __future__ import annotations

import json
from collections.abc import Collection, Container

from coordination.pools.costs import Allocation
from coordination.reads.owners import USER
from coordination.reads.reader import QueueReader

SLICE = 2_000  # jobs per query
_LAST = (1 << 63) - 1
_POOL_NODE = "GLOB '*-????????-[1-9]*'"  # a prefilter for `coordination.pools.names`
_END_OF_SLICE = "SELECT seq FROM jobs WHERE seq > ? ORDER BY seq LIMIT 1 OFFSET ?"
# The history names only the first node of a gang. The others are on record for the newest attempt, and for an earlier
# attempt if their logs were stored. An attempt without an end is still in progress, or its history was trimmed.
_ALLOCATIONS = f"""
WITH attempts AS MATERIALIZED (
    SELECT j.seq, h.attempt, h.worker, min(h.at_ms) AS from_ms, max(h.n) AS n
    FROM jobs j CROSS JOIN history h ON h.seq = j.seq
    WHERE j.seq > :after AND j.seq <= :last AND j.attempt > 0 AND coalesce(j.finished_ms, :now) >= :since
        AND h.state IN ('claimed', 'running')
        AND (h.worker {_POOL_NODE} OR EXISTS (SELECT 1 FROM members m WHERE m.seq = j.seq))
    GROUP BY j.seq, h.attempt
), others AS (
    SELECT seq, attempt, worker FROM members WHERE seq > :after AND seq <= :last AND rank > 0
    UNION SELECT seq, attempt, worker FROM stored_logs WHERE seq > :after AND seq <= :last AND rank > 0
), placed AS (
    SELECT seq, worker, from_ms, n FROM attempts
    UNION ALL SELECT seq, o.worker, from_ms, n FROM others o JOIN attempts USING (seq, attempt)
)
SELECT p.worker, p.from_ms, coalesce(e.at_ms, :now), j.id, {USER}, j.grp, j.kind, s.requires
FROM placed p CROSS JOIN jobs j ON j.seq = p.seq CROSS JOIN shapes s ON s.shape = j.shape
LEFT JOIN history e ON e.seq = p.seq AND e.n = p.n + 1
WHERE e.at_ms IS NOT NULL OR p.n = j.moves"""  # noqa: S608 - constants
_CLAIMS = "SELECT worker, claimed FROM json_each(?) CROSS JOIN workers ON worker = value"
_DESCRIBED = "SELECT json_extract(CAST(spec AS TEXT), '$.name') FROM jobs WHERE id = ?"


def read_slice(
    reader: QueueReader, nodes: Container[str], *, after: int, since_ms: int, now_ms: int
) -> tuple[list[Allocation], int | None]:
    """The allocations on these pool nodes of the jobs that follow number `after` and had not finished before
    `since_ms`. Also returns the `after` of the next slice, if there may be one."""
    end = reader.query(_END_OF_SLICE, (after, SLICE - 1))
    last = end[0][0] if end else None
    rows = reader.query(_ALLOCATIONS, {"after": after, "last": last or _LAST, "since": since_ms, "now": now_ms})
    return [Allocation._make(row) for row in rows if row[0] in nodes], last


def claims(reader: QueueReader, nodes: Collection[str]) -> dict[str, int]:
    """How many attempts each node has had, including those of deleted jobs."""
    return dict(reader.query(_CLAIMS, (json.dumps(list(nodes)),)))


def name_of(reader: QueueReader, id: str) -> str | None:
    """The name of a job or an array, if it has one."""
    rows = reader.query(_DESCRIBED, (id,))
    array = None if rows else reader.array_row(id)
    name: str | None = rows[0][0] if rows else array["name"] if array else None
    return name
