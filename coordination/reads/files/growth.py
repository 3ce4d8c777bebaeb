"""Lists the results and versions that take space on the nodes, for `coordination.leader.file_expiry`."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, NamedTuple

_KIND_OF_JOB = "SELECT s.kind FROM tracked_jobs t JOIN series s ON s.key = t.series WHERE t.seq = ?"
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


class GrowthReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def version_count(self) -> int:
        return int(self._run("SELECT count(*) FROM files", ()).fetchall()[0][0])

    def versions(self, after: tuple[str, int], limit: int) -> list[StoredVersion]:
        """A page of all versions of all names, starting after the (name, version) `after`."""
        return [StoredVersion(*row) for row in self._run(_VERSIONS, (*after, limit))]

    def keeping_kind(self, seq: int) -> str:
        """The kind whose `keep` applies to a job, or an empty string."""
        rows = self._run(_KIND_OF_JOB, (seq,)).fetchall()
        return rows[0][0] if rows else ""
