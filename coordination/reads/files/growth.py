"""Lists the results and versions that take space on the nodes, for `coordination.leader.space.file_expiry`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

from coordination.queue.tables.kept_jobs import FinishedJob, RetentionReads
from coordination.reads.files.consumers import Consumers

_LABELS = (
    "SELECT j.kind, coalesce(CAST(spec AS TEXT) ->> 'user', ''), coalesce(CAST(spec AS TEXT) ->> 'name', ''), "
    "coalesce((SELECT s.kind FROM tracked_jobs t JOIN series s ON s.key = t.series WHERE t.seq = j.seq), ''), "
    "coalesce((SELECT id FROM arrays WHERE id = substr(j.id, 1, instr(j.id, '.') - 1) AND state <> ''), j.id) "
    "FROM jobs j WHERE seq = ?"
)
_VERSIONS = (
    "SELECT f.name, f.version, f.at_ms, f.root, f.size, f.files, coalesce(s.kind, '') FROM files f "
    "LEFT JOIN lineage l USING (name, version) LEFT JOIN series s ON s.key = l.series "
    "WHERE (f.name, f.version) > (?, ?) ORDER BY f.name, f.version LIMIT ?"
)


class StoredVersion(NamedTuple):
    name: str
    version: int
    at_ms: int
    root: str
    size: int
    files: int
    kind: str  # whose `keep` applies to it, or empty


class ResultTree(NamedTuple):
    root: str
    size: int
    files: int
    consumers: list[int] | None  # None if a name or another job would keep the tree


class StoredResult(NamedTuple):
    job: FinishedJob
    trees: list[ResultTree]
    kind: str
    user: str
    name: str
    keeping_kind: str  # whose `keep` applies to it, or empty
    removed_as: str  # the id of its array if that has finished, or else its own


class GrowthReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def version_count(self) -> int:
        return int(self._run("SELECT count(*) FROM files", ()).fetchall()[0][0])

    def versions(self, after: tuple[str, int], limit: int) -> list[StoredVersion]:
        """A page of all versions of all names, starting after the (name, version) `after`."""
        return [StoredVersion(*row) for row in self._run(_VERSIONS, (*after, limit))]

    def results(self, after: int, limit: int) -> tuple[list[StoredResult], int | None]:
        """A page of the jobs with results, and the `after` of the next page if there may be one."""
        retention, consumers, found = RetentionReads(self._run), Consumers(self._run), []
        jobs, following = retention.with_results(after, limit)
        for job in jobs:
            trees = [
                ResultTree(root, size, files, None if has_name else consumers.of_tree(root))
                for root, size, files, has_name in retention.sizes(job.seq)
            ]
            found.append(StoredResult(job, trees, *self._run(_LABELS, (job.seq,)).fetchall()[0]))
        return found, following
