"""What nodes report to the leader about their files, and what they ask about the files of other nodes."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from coordination.leader.copies.next_versions import next_versions
from coordination.leader.core import LeaderCore
from coordination.leader.files.cached_trees import GATHER_SECONDS, CacheReport, CacheRequest, CacheTurn
from coordination.leader.files.departures import DepartureOrder, Remaining
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.lost import Absence
from coordination.leader.files.reports import surplus_on
from coordination.leader.node_maintenance import NodeMaintenance


class FileQueries:
    def __init__(self, leader: LeaderCore, maintenance: NodeMaintenance, followed: Callable[[], set[str]]) -> None:
        self._leader, self._maintenance, self._followed = leader, maintenance, followed

    async def report_files(self, report: FilesReport) -> bool:
        """See `FileHolders.report`."""
        taken = self._leader.files.report(report)
        self._leader.rounds.planner.candidates.note_change(report.node)
        return taken

    async def report_cache(self, report: CacheReport) -> bool:
        """See `CachedTrees.report`."""
        taken = self._leader.files.cached.report(report)
        self._leader.rounds.planner.candidates.note_change(report.node)
        return taken

    async def cache_turn(self, request: CacheRequest) -> CacheTurn:
        """See `CachedTrees.turn`."""
        leader = self._leader
        expected = [*leader.leases.by_worker, *leader.files.safe] if leader.led_for_seconds() < GATHER_SECONDS else []
        trusted = [node for node in expected if node not in leader.untrusted_nodes()]
        return leader.files.cached.turn(request, leader.files.away, leader.mono_ms(), trusted)

    async def holders(self, roots: Sequence[str]) -> dict[str, list[str]]:
        """The nodes that have each of these trees of files."""
        return {root: sorted(self._leader.files.sources(root)) for root in roots}

    async def next_versions(self, worker: str, names: Sequence[str]) -> list[str]:
        """See `next_versions`."""
        return await next_versions(self._leader, worker, names)

    async def needed(self, roots: Sequence[str]) -> set[str]:
        """The trees among `roots` that a name or a job needs."""
        recorded = await self._leader.ask(lambda reader: reader.files.needed(roots) | reader.urls.needed(roots))
        return recorded | self._followed().intersection(roots)

    async def surplus(self, node: str, roots: Sequence[str], *, named: bool) -> set[str]:
        """See `surplus_on`."""
        return await surplus_on(self._leader, node, roots, named=named)

    async def missing(self, roots: Sequence[str]) -> dict[str, Absence]:
        """The needed trees among `roots` that no live node has, and why."""
        return {root: absence for root in roots if (absence := self._leader.files.absence(root)) is not None}

    async def departure(self, node: str, remaining: Remaining | None, removal_ms: int) -> DepartureOrder:
        """Returns whether the node is drained for removal, and records what it still has to hand over."""
        if remaining is not None:
            self._maintenance.departures.note(node, remaining, removal_ms)
        jobs = len(self._leader.leases.by_worker.get(node, ()))
        return DepartureOrder(self._maintenance.removal_ms(node), jobs, self._maintenance.departing())
