"""Describes the trees and hosts of unfinished jobs' snapshots, mainly for the repair of copies."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterator, Mapping
from typing import Any, NamedTuple

from coordination.queue.tables.files import KEPT
from coordination.queue.tables.snapshot_ranking import FAILED_TO_RESUME
from coordination.queue.tables.snapshots import indispensable, recorded, restorable
from coordination.queue.tables.tree_refs import EARLIER, SNAPSHOT, TREE_REFS


class LiveTree(NamedTuple):
    """A tree of the member `rank` of a `job`. `family` are the trees with which it shares its objects.

    `hosts` are the nodes of the current attempt by rank. `host` is the member's, if it runs from the state in this tree
    or a newer one, and nothing else needs the tree. `is_alone`: only the job's snapshots need it. `is_fallback`: only a
    snapshot in reserve does. `ranking` has the `Recorded.roots` of the job's restorable snapshots, the best first."""

    job: str
    seq: int
    rank: int
    family: tuple[str, ...]
    hosts: Mapping[int, str]
    host: str | None
    is_fallback: bool
    is_alone: bool
    ranking: tuple[tuple[str, ...], ...]


_JOBS = (
    "SELECT id, seq, attempt, state, worker FROM jobs WHERE finished_ms IS NULL AND seq IN (SELECT seq FROM snapshots)"
)
# The same jobs, found from the other side. Finished jobs keep their snapshots, so either side may be far longer.
_UNFINISHED = "state IN ('waiting', 'pending', 'claimed', 'running')"
_JOBS_BY_STATE = (
    f"SELECT id, seq, attempt, state, worker FROM jobs j INDEXED BY jobs_by_state WHERE {_UNFINISHED} "  # noqa: S608
    "AND EXISTS (SELECT 1 FROM snapshots WHERE seq = j.seq) ORDER BY seq"
)
_HAS_MORE_SNAPSHOTS = (
    f"SELECT 1 FROM snapshots LIMIT 1 OFFSET (SELECT coalesce(sum(n), 0) FROM counts WHERE {_UNFINISHED})"  # noqa: S608
)
_MEMBERS = "SELECT rank, worker, state FROM members WHERE seq = ? AND attempt = ?"
# The age from which a snapshot is not the only owner of a tree, if any. The last snapshot of an earlier attempt is a
# result in its own right, once the job has a newer one.
_REFERENCES = f"SELECT 1 FROM {TREE_REFS} WHERE root = t.root"  # noqa: S608 - a constant
_SHARED_FROM = (
    f"SELECT root, CASE WHEN EXISTS ({_REFERENCES} AND (seq IS NOT t.seq OR role NOT IN ('{SNAPSHOT}', '{EARLIER}'))) "  # noqa: S608
    f"THEN 0 WHEN EXISTS ({_REFERENCES} AND role = '{EARLIER}') THEN 1 END "
    "FROM snapshot_trees t WHERE seq IN (SELECT value FROM json_each(?))"
)


def live_trees(run: Callable[..., Any]) -> dict[str, LiveTree]:
    """By root. `run` executes a statement."""
    query = _JOBS_BY_STATE if run(_HAS_MORE_SNAPSHOTS, ()).fetchall() else _JOBS
    jobs = run(query, ()).fetchall()
    shared_from = {
        root: age for root, age in run(_SHARED_FROM, (json.dumps([job[1] for job in jobs]),)) if age is not None
    }
    return dict(tree for job in jobs for tree in _of_job(run, shared_from, *job))


def oldest_reserves(run: Callable[..., Any], job: str) -> list[str]:
    """A tree of each snapshot that the job may keep only because it is at another site, or on its way there."""
    rows = run("SELECT seq FROM jobs WHERE id = ?", (job,)).fetchall()
    return [snapshot.roots[0] for (seq,) in rows for snapshot in restorable(recorded(run, seq))[KEPT:][-2:]]


def hosts_of(run: Callable[..., Any], job: str, attempt: int) -> dict[int, str]:
    """The nodes of a gang's attempt by rank, if it is the newest."""
    query = "SELECT m.rank, m.worker FROM members m JOIN jobs j ON j.seq = m.seq WHERE j.id = ? AND m.attempt = ?"
    return dict(run(query, (job, attempt)).fetchall())


def _of_job(
    run: Callable[..., Any], shared_from: Mapping[str, int], job: str, seq: int, attempt: int, state: str, worker: str
) -> Iterator[tuple[str, LiveTree]]:
    is_placed = state in ("claimed", "running")
    members = (run(_MEMBERS, (seq, attempt)).fetchall() or [(0, worker, state)]) if is_placed else []
    hosts = {rank: node for rank, node, _ in members}
    running = {rank: node for rank, node, its_state in members if its_state == "running"}
    seen = Counter[str]()
    snapshots = recorded(run, seq)
    needed = indispensable(snapshots)
    ranking = tuple(snapshot.roots for snapshot in restorable(snapshots))
    for age, snapshot in enumerate(snapshots):
        families = {rank: {tree.root for tree in member.trees.values()} for rank, member in snapshot.members.items()}
        newer, set_aside = set(seen), snapshot.ranked.set_aside
        is_continued = (snapshot.attempt == attempt or snapshot.resumes) and not set_aside
        is_reserve = age > 0 and set_aside != FAILED_TO_RESUME and snapshot.n not in needed
        seen.update(root for family in families.values() for root in family)
        for rank, family in families.items():
            for root in family - newer:
                is_alone = age < shared_from.get(root, len(snapshots))
                host = running.get(rank) if is_alone and is_continued and not age and seen[root] == 1 else None
                is_fallback = is_alone and is_reserve
                yield root, LiveTree(job, seq, rank, tuple(family), hosts, host, is_fallback, is_alone, ranking)
