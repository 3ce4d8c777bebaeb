"""Reports this node's trees and free space to the leader: everything to a new leader, and then only changes."""

from __future__ import annotations

import asyncio
import secrets

from coordination.leader.files.holders import FilesReport
from coordination.scheduling.space import shortage
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.filestore.node_files import NodeFiles
from p2p.loops.base import Loop

INTERVAL_SECONDS = 2.0
MOST_AT_ONCE = 5_000  # trees per report, which the leader applies on its event loop
PIECE_PAUSE_SECONDS = 0.01  # the leader's report to itself would otherwise never let its heartbeats through


class FileReportLoop(Loop):
    name = "FileReportLoop"

    def __init__(self, files: NodeFiles, leadership: LeaderTracker, node: str) -> None:
        super().__init__(INTERVAL_SECONDS, wake=files.reports.due)
        self._files, self._leadership, self._node = files, leadership, node
        self._life, self._number = secrets.token_hex(8), 0
        self._reported_to: tuple[object, ...] | None = None  # the leader that received the last report
        self._measured_for: int | None = None  # the term whose leader the cleaner was last woken for
        self._shortage = 0  # as last reported

    async def clean_up(self) -> None:
        self._files.reports.cancel_timer()

    async def turn(self) -> None:
        self._files.reports.begin_report()
        free_bytes = await self._files.free_bytes()
        leader, store = self._leadership.leader, self._files.store
        if leader.node is None:
            return
        await self._files.cache_reports.send()
        changed = self._files.reports.take_changed()
        whole = self._reported_to != (leader.term, leader.node)
        await self._files.space.look(is_new_leader=self._measured_for != leader.term)
        self._measured_for = leader.term
        is_same = shortage(free_bytes) == self._shortage and self._files.unreported_space is None
        if not changed and not whole and is_same:
            return
        gained = store.roots() if whole else list(filter(store.has, changed))
        lost = [] if whole else list(changed.difference(gained))
        self._reported_to = None
        if await self._report(gained, lost, free_bytes, whole=whole):
            self._shortage = shortage(free_bytes)
            self._reported_to = (leader.term, leader.node)
        else:
            self.poke()  # the leader missed a report, so send everything now

    async def _report(self, gained: list[str], lost: list[str], free_bytes: int | None, *, whole: bool) -> bool:
        """Sends the report in pieces. Returns whether the leader accepted all of them."""
        for at in range(0, max(len(gained), len(lost), 1), MOST_AT_ONCE):
            end = at + MOST_AT_ONCE
            more = end < max(len(gained), len(lost))
            self._number += 1
            # Sent once: the leader subtracts what it deletes, so a repetition would make it delete twice as much.
            space, self._files.unreported_space = self._files.unreported_space, None
            found = map(self._files.store.find, gained[at:end])
            report = FilesReport(
                *(self._node, self._life, self._number, tuple(gained[at:end]), tuple(lost[at:end])),
                whole=whole and not at,
                more=more,
                free_bytes=free_bytes,
                space=space,
                hole_bytes={held.root: held.hole_bytes for held in found if held is not None and held.hole_bytes},
            )
            if not await self._files.leader.report_files(report):
                return False
            if more:
                await asyncio.sleep(PIECE_PAUSE_SECONDS)
        return True
