"""Sums the space that files use, by job, by user and by name. Sizes are those of one copy."""

from __future__ import annotations

import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass
from functools import cache
from heapq import nlargest
from operator import attrgetter, itemgetter
from typing import Annotated, Any, Literal, NamedTuple

from typing_extensions import TypedDict

from coordination.queue.specs import of_template
from coordination.queue.tables.snapshots import COMPLETED, EARLIER_TREES, Snapshot
from coordination.queue.tables.tree_refs import OUTPUTS, SNAPSHOT, TREE_REFS
from coordination.responses import says

_Part = Literal["outputs", "snapshots", "logs", "inputs"]
_SUMS: dict[_Part, str] = {
    "outputs": "SELECT seq, sum(size) FROM (SELECT DISTINCT seq, root, size FROM outputs) GROUP BY seq",
    "logs": "SELECT seq, sum(size) FROM stored_logs WHERE size > 0 GROUP BY seq",
    "snapshots": "SELECT seq, sum(size) FROM saved_files JOIN jobs USING (seq) WHERE finished_ms IS NULL GROUP BY 1",
}
# Without the trees that count as the job's outputs or as its newest snapshot.
_EARLIER = (
    f"SELECT DISTINCT t.seq, t.root, t.size FROM {EARLIER_TREES} WHERE t.root NOT IN ("  # noqa: S608 - a constant
    f"SELECT root FROM {TREE_REFS} WHERE seq = t.seq AND role IN ('{OUTPUTS}', '{SNAPSHOT}') AND is_current)"
)
_JOBS = (
    "SELECT seq, id, state, json_extract(CAST(spec AS TEXT), '$.name', '$.user') FROM jobs "
    "WHERE seq IN (SELECT value FROM json_each(?))"
)
_UNNAMED_INPUTS = "SELECT seq FROM needed_files WHERE root = ?1 AND NOT EXISTS (SELECT 1 FROM files WHERE root = ?1)"
_NAMES = "SELECT name, count(*), total(size) FROM (SELECT DISTINCT name, root, size FROM files) GROUP BY name"


Bytes = Annotated[int, says("bytes of one copy")]


class JobUsage(TypedDict):
    """The files of a job, or of an array with its members."""

    id: str
    name: str | None
    user: str | None
    state: str
    pinned: Annotated[bool, says("for an array, also if only some runs are pinned")]
    outputs: Annotated[int, says("bytes, of all attempts")]
    snapshots: Annotated[int, says("bytes of the latest snapshot, including checkpoints")]
    logs: Annotated[int, says("bytes of stored logs")]
    inputs: Annotated[int, says("bytes of its working directory and unnamed inputs, if they are among the large trees")]
    size: Annotated[int, says("total bytes")]


class UserUsage(TypedDict):
    """The files of one user's jobs."""

    user: str | None
    jobs: int
    size: Bytes


class JobNameUsage(TypedDict):
    """The files of the jobs that have the same name."""

    name: str
    jobs: int
    size: Bytes


class NameUsage(TypedDict):
    """Named files."""

    name: str
    versions: Annotated[int, says("number of versions with distinct content")]
    size: Bytes


class StoredUsage(TypedDict):
    jobs: list[JobUsage]
    users: list[UserUsage]
    job_names: list[JobNameUsage]
    names: list[NameUsage]
    counts: Annotated[dict[str, int], says("the length of each of these lists without `limit`")]
    size: Annotated[int, says("bytes of all jobs and names")]


@dataclass(slots=True)
class _Owner:
    """A job, or an array with its members."""

    id: str
    name: str | None
    user: str | None
    state: str
    numbers: list[int]
    size: int


def usage(run: Callable[..., Any], tree_sizes: Mapping[str, int], limit: int) -> StoredUsage:
    """The `limit` largest of each list. The queue does not record the sizes of working directories and inputs, so only
    those in `tree_sizes` (by root) are counted. `run` executes a statement."""
    parts: dict[_Part, dict[int, int]] = {part: dict(run(query, ())) for part, query in _SUMS.items()}
    parts["inputs"] = {}
    for seq, part, size in _further_parts(run, tree_sizes):
        parts[part][seq] = parts[part].get(seq, 0) + size
    by_seq = Counter[int]()
    for sizes in parts.values():
        by_seq.update(sizes)
    jobs = [owner for owner in _owners(run, by_seq) if owner.size]
    by_user = _grouped((job.user, job.size) for job in jobs)
    by_name = _grouped((job.name, job.size) for job in jobs)
    users = [UserUsage(user=user, jobs=len(sizes), size=sum(sizes)) for user, sizes in by_user.items()]
    job_names = [JobNameUsage(name=name, jobs=len(sizes), size=sum(sizes)) for name, sizes in by_name.items() if name]
    names = [NameUsage(name=name, versions=count, size=int(size)) for name, count, size in run(_NAMES, ())]
    pinned = {seq for (seq,) in run("SELECT seq FROM kept_jobs WHERE pinned", ())}
    return {
        "jobs": [_in_detail(job, parts, pinned) for job in nlargest(limit, jobs, key=attrgetter("size"))],
        "users": nlargest(limit, users, key=itemgetter("size")),
        "job_names": nlargest(limit, job_names, key=itemgetter("size")),
        "names": nlargest(limit, names, key=itemgetter("size")),
        "counts": {"jobs": len(jobs), "users": len(users), "job_names": len(job_names), "names": len(names)},
        "size": sum(job.size for job in jobs) + sum(name["size"] for name in names),
    }


def _further_parts(run: Callable[..., Any], tree_sizes: Mapping[str, int]) -> Iterator[tuple[int, _Part, int]]:
    """(the number of a job or an array, a field of `JobUsage`, bytes)."""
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


def _owners(run: Callable[..., Any], sizes: Mapping[int, int]) -> Iterator[_Owner]:
    """`sizes` are by number. The members of an array count for the array."""
    arrays: dict[str, _Owner] = {}
    for seq, id, state, template in run("SELECT seq, id, state, template FROM arrays", ()):
        spec = of_template(template)
        arrays[id] = _Owner(id, spec.get("name"), spec.get("user"), state or "running", [seq], sizes.get(seq, 0))
    parsed = cache(json.loads)  # most jobs share their labels
    for seq, id, state, labels in run(_JOBS, (json.dumps(sorted(sizes)),)):
        if (array := arrays.get(id.partition(".")[0])) is not None:
            array.numbers.append(seq)
            array.size += sizes[seq]
        else:
            name, user = parsed(labels)
            yield _Owner(id, name, user, state, [seq], sizes[seq])
    yield from arrays.values()


def _in_detail(owner: _Owner, parts: Mapping[_Part, Mapping[int, int]], pinned: Set[int]) -> JobUsage:
    size_of = {part: sum(sizes.get(seq, 0) for seq in owner.numbers) for part, sizes in parts.items()}
    return JobUsage(
        id=owner.id,
        name=owner.name,
        user=owner.user,
        state=owner.state,
        pinned=not pinned.isdisjoint(owner.numbers),
        outputs=size_of["outputs"],
        snapshots=size_of["snapshots"],
        logs=size_of["logs"],
        inputs=size_of["inputs"],
        size=owner.size,
    )


def _grouped(sizes: Iterable[tuple[str | None, int]]) -> dict[str | None, list[int]]:
    groups: dict[str | None, list[int]] = {}
    for label, size in sizes:
        groups.setdefault(label, []).append(size)
    return groups


class DeletionTarget(NamedTuple):
    """A job or an array whose files a user wants to delete."""

    id: str
    attempt: int  # the newest; 0 for an array
    is_finished: bool
    is_pinned: bool


def targets(run: Callable[..., Any], id: str) -> list[DeletionTarget]:
    """A job, or an array followed by its members. Empty if the id is unknown."""
    array = run("SELECT seq, size, finished_ms FROM arrays WHERE id = ?", (id.partition(".")[0],)).fetchone()
    is_pinned = bool(array and run("SELECT 1 FROM kept_jobs WHERE seq = ? AND pinned", array[:1]).fetchall())
    query = "SELECT id, attempt, finished_ms, pinned FROM jobs LEFT JOIN kept_jobs USING (seq) WHERE "
    if array is not None and "." not in id:
        seq, size, finished_ms = array
        rows = [(id, 0, finished_ms, 0), *run(f"{query} seq > ? AND seq <= ?", (seq, seq + size))]
    else:
        rows = list(run(f"{query} id = ?", (id,)))
    return [DeletionTarget(job, attempt, at is not None, is_pinned or bool(pin)) for job, attempt, at, pin in rows]
