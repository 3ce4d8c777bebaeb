"""Sums the space that files use, by job, by user and by name. Sizes are those of one copy."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass
from typing import Any, NamedTuple

import msgpack

from coordination.queue.commands import NewJob
from coordination.queue.tables.attempt_snapshots import EARLIER_TREES
from coordination.queue.tables.snapshots import COMPLETED, Snapshot

_SUMS = {
    "outputs": "SELECT seq, total(size) FROM (SELECT DISTINCT seq, root, size FROM outputs) GROUP BY seq",
    "logs": "SELECT seq, total(size) FROM stored_logs WHERE size > 0 GROUP BY seq",
    "snapshots": "SELECT seq, total(size) FROM saved_files JOIN jobs USING (seq) WHERE finished_ms IS NULL GROUP BY 1",
}
# Without the trees that count as the job's outputs or as its newest snapshot.
_EARLIER = (
    f"SELECT DISTINCT t.seq, t.root, t.size FROM {EARLIER_TREES} WHERE t.root NOT IN ("  # noqa: S608 - a constant
    "SELECT root FROM outputs WHERE seq = t.seq UNION ALL SELECT root FROM snapshot_trees s WHERE seq = t.seq "
    "AND (is_result OR j.state <> 'completed') AND n = (SELECT max(n) FROM snapshots WHERE seq = t.seq))"
)
_JOBS = (
    "SELECT seq, id, state, json_extract(CAST(spec AS TEXT), '$.name', '$.user') FROM jobs "
    "WHERE seq IN (SELECT value FROM json_each(?))"
)
_UNNAMED_INPUTS = "SELECT seq FROM needed_files WHERE root = ?1 AND NOT EXISTS (SELECT 1 FROM files WHERE root = ?1)"
_NAMES = "SELECT name, count(*), total(size) FROM (SELECT DISTINCT name, root, size FROM files) GROUP BY name"


@dataclass(slots=True)
class _Usage:
    """The bytes of a job, or of an array with its members."""

    id: str
    name: str | None
    user: str | None
    state: str
    pinned: bool = False
    outputs: int = 0
    snapshots: int = 0
    logs: int = 0
    inputs: int = 0

    @property
    def size(self) -> int:
        return self.outputs + self.snapshots + self.logs + self.inputs


def usage(run: Callable[..., Any], tree_sizes: Mapping[str, int], limit: int) -> dict[str, Any]:
    """The `limit` largest of each list. The queue does not record the sizes of working directories and inputs, so only
    those in `tree_sizes` (by root) are counted. `run` executes a statement."""
    jobs = _by_job(run, list(_parts(run, tree_sizes)))
    names = [{"name": name, "versions": count, "size": int(size)} for name, count, size in run(_NAMES, ())]
    lists = {
        "jobs": [{**asdict(job), "size": job.size} for job in sorted(jobs, key=lambda job: -job.size)[:limit]],
        "users": _grouped("user", ((job.user, job.size) for job in jobs)),
        "job_names": _grouped("name", ((job.name, job.size) for job in jobs if job.name)),
        "names": names,
    }
    return {
        **{key: sorted(rows, key=lambda row: -row["size"])[:limit] for key, rows in lists.items()},
        "counts": {key: len(rows) for key, rows in lists.items()} | {"jobs": len(jobs)},
        "size": sum(job.size for job in jobs) + sum(name["size"] for name in names),
    }


def _parts(run: Callable[..., Any], tree_sizes: Mapping[str, int]) -> Iterator[tuple[int, str, int]]:
    """(the number of a job or an array, a field of `_Usage`, bytes)."""
    for part, query in _SUMS.items():
        yield from ((seq, part, int(size)) for seq, size in run(query, ()))
    # The trees of older snapshots mostly share their content with the newest. A completed job keeps only checkpoints.
    newest = (
        "SELECT seq, state, body FROM snapshots s JOIN jobs USING (seq) "
        "WHERE n = (SELECT max(n) FROM snapshots WHERE seq = s.seq)"
    )
    for seq, state, body in run(newest, ()).fetchall():
        snapshot = Snapshot.unpacked(body)
        published = {root for (root,) in run("SELECT root FROM outputs WHERE seq = ?", (seq,))}
        trees = {snapshot.checkpoints, snapshot.outputs}
        if state == "completed":
            trees = {snapshot.checkpoints} if snapshot.ending == COMPLETED else set()
        yield seq, "snapshots", sum(tree.size for tree in trees if tree is not None and tree.root not in published)
    yield from ((seq, "snapshots", size) for seq, _, size in run(_EARLIER, ()))
    for root, size in tree_sizes.items():
        yield from ((seq, "inputs", size) for (seq,) in run(_UNNAMED_INPUTS, (root,)))


def _by_job(run: Callable[..., Any], parts: list[tuple[int, str, int]]) -> list[_Usage]:
    owners: dict[int, _Usage] = {}  # by number; the members of an array share one
    found: dict[str, _Usage] = {}
    for seq, id, state, template in run("SELECT seq, id, state, template FROM arrays", ()):
        spec = json.loads(NewJob(*msgpack.unpackb(template, use_list=False)).spec)
        owners[seq] = found[id] = _Usage(id, spec.get("name"), spec.get("user"), state or "running")
    for seq, id, state, labels in run(_JOBS, (json.dumps(sorted({seq for seq, _, _ in parts})),)):
        name, user = json.loads(labels)
        owners[seq] = found.setdefault(id.partition(".")[0], _Usage(id, name, user, state))
    for seq, part, size in parts:
        if (owner := owners.get(seq)) is not None:
            setattr(owner, part, getattr(owner, part) + size)
    for (seq,) in run("SELECT seq FROM kept_jobs WHERE pinned", ()):
        if seq in owners:
            owners[seq].pinned = True
    return [job for job in found.values() if job.size]


def _grouped(key: str, sizes: Iterable[tuple[str | None, int]]) -> list[dict[str, Any]]:
    groups: dict[str | None, dict[str, Any]] = {}
    for label, size in sizes:
        group = groups.setdefault(label, {key: label, "jobs": 0, "size": 0})
        group["jobs"] += 1
        group["size"] += size
    return list(groups.values())


class Target(NamedTuple):
    """A job or an array whose files a user wants to delete."""

    id: str
    attempt: int  # the newest; 0 for an array
    is_finished: bool
    is_pinned: bool


def targets(run: Callable[..., Any], id: str) -> list[Target]:
    """A job, or an array followed by its members. Empty if the id is unknown."""
    array = run("SELECT seq, size, finished_ms FROM arrays WHERE id = ?", (id.partition(".")[0],)).fetchone()
    is_pinned = bool(array and run("SELECT 1 FROM kept_jobs WHERE seq = ? AND pinned", array[:1]).fetchall())
    query = "SELECT id, attempt, finished_ms, pinned FROM jobs LEFT JOIN kept_jobs USING (seq) WHERE "
    if array is not None and "." not in id:
        seq, size, finished_ms = array
        rows = [(id, 0, finished_ms, 0), *run(f"{query} seq > ? AND seq <= ?", (seq, seq + size))]
    else:
        rows = list(run(f"{query} id = ?", (id,)))
    return [Target(job, attempt, at is not None, is_pinned or bool(pin)) for job, attempt, at, pin in rows]
