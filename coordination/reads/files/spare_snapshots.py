"""Lists the snapshots that give way when a node has no room for new files (`p2p.filestore.freeing.snapshot_space`)."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.queue.commands import SpareSnapshot
from coordination.queue.tables.kept_jobs import IS_PINNED
from coordination.queue.tables.snapshot_ranking import FAILED_TO_RESUME
from coordination.queue.tables.snapshots import EARLIER_TREES, SET_ASIDE, indispensable, recorded
from coordination.queue.tables.tree_refs import EARLIER, SNAPSHOT, TREE_REFS


class Spare(NamedTuple):
    """A snapshot, and those of its trees that nothing more important needs."""

    snapshot: SpareSnapshot
    roots: tuple[str, ...]


_FIRST = "(SELECT max(n) FROM snapshots WHERE seq = j.seq)"
_IS_FREED = (
    f"NOT EXISTS (SELECT 1 FROM {TREE_REFS} WHERE root = t.root "  # noqa: S608 - constants
    f"AND (role NOT IN ('{SNAPSHOT}', '{EARLIER}') OR is_current))"
)
# A job that waits for its next attempt may still need its fallback, and one that has fallen back its newest state.
_FALLBACKS = (
    "SELECT j.id, j.seq, t.n, json_group_array(t.root) FROM snapshot_trees t JOIN jobs j ON j.seq = t.seq "  # noqa: S608 - constants
    f"WHERE (j.state = 'running' OR (j.state IN ('failed', 'cancelled') AND NOT {IS_PINNED})) AND t.n < {_FIRST} "
    f"AND NOT EXISTS (SELECT 1 FROM snapshots s WHERE seq = t.seq AND n <= t.n AND {SET_ASIDE} = '{FAILED_TO_RESUME}') "
    f"AND {_IS_FREED} GROUP BY t.seq, t.n"
)
_EARLIER = (
    f"SELECT j.id, t.attempt, json_group_array(t.root) FROM {EARLIER_TREES} "  # noqa: S608 - constants
    f"JOIN attempt_snapshots a ON a.seq = t.seq AND a.attempt = t.attempt WHERE NOT {IS_PINNED} AND {_IS_FREED} "
    "GROUP BY t.seq, t.attempt "
    "ORDER BY row_number() OVER (PARTITION BY t.seq ORDER BY a.at_ms - a.started_ms DESC, t.attempt DESC) DESC, a.at_ms"
)


def spare_snapshots(run: Callable[..., Any]) -> list[Spare]:
    """The least valuable first: the fallbacks of running and failed jobs, and then snapshots of earlier attempts. The
    longest attempt of each job comes after the shorter attempts of all jobs. `run` executes a statement."""
    fallbacks = [
        (SpareSnapshot(id, 0, n), roots)
        for id, seq, n, roots in run(_FALLBACKS, ()).fetchall()
        if n not in indispensable(recorded(run, seq))
    ]
    earlier = [(SpareSnapshot(id, attempt, 0), roots) for id, attempt, roots in run(_EARLIER, ())]
    return [Spare(snapshot, tuple(json.loads(roots))) for snapshot, roots in (*fallbacks, *earlier)]
