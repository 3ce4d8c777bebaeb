"""What nodes report to the leader about their files, and what they ask about the files of other nodes."""

from __future__ import annotations

from coordination.leader.core import LeaderCore
from coordination.leader.files.cached_trees import CacheReport
from coordination.leader.files.holders import FilesReport
from coordination.leader.node_maintenance import NodeMaintenance


class FileQueries:
    def __init__(self, leader: LeaderCore, maintenance: NodeMaintenance) -> None:
        self._leader, self._maintenance = leader, maintenance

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
