"""Reports this node's trees and free space to the leader: everything to a new leader, and then only changes.

A quiet node reports each change immediately. On a busy node, small new trees wait for up to `PAUSE_SECONDS` and share a
report. A download meanwhile finds them by trying the nodes, and `p2p.loops.file_copies` looks twice before a repair.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections.abc import Callable

from coordination.leader.files.holders import FilesReport
from coordination.scheduling.space import shortage
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.filestore.node_files import NodeFiles
from p2p.loops.base import Loop

INTERVAL_SECONDS = 2.0
PAUSE_SECONDS = 0.5  # between the reports of a busy node
BURST = 6  # reports that a quiet node sends without a pause
LARGE_BYTES = 4 << 20  # placement should learn immediately where such a tree is
MOST_AT_ONCE = 5_000  # trees per report, which the leader applies on its event loop
PIECE_PAUSE_SECONDS = 0.01  # the leader's report to itself would otherwise never let its heartbeats through


class FileReportLoop(Loop):
    name = "FileReportLoop"

    def __init__(
        self,
        files: NodeFiles,
        leadership: LeaderTracker,
        node: str,
        *,
        may_pause: Callable[[], bool] = lambda: True,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        """`may_pause` is false while the leader may run an older release, which takes a late report for a loss."""
        super().__init__(INTERVAL_SECONDS)
        self._files, self._leadership, self._node = files, leadership, node
        self._may_pause, self._monotonic = may_pause, monotonic
        self._life, self._number = secrets.token_hex(8), 0
        self._changed: set[str] = set()  # roots that were added or dropped since the last report
        self._reported_to: tuple[object, ...] | None = None  # the leader that received the last report
        self._shortage = 0  # as last reported
        self._next_at = float("-inf")  # the earliest time for a report that can wait
        self._timer: asyncio.TimerHandle | None = None
        files.on_change, files.report_now = self._on_change, self.poke

    def _on_change(self) -> None:
        is_urgent = self._collect_changes()
        pause = self._next_at - self._monotonic()
        if is_urgent or pause <= 0:
            self.poke()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(pause if self._may_pause() else 0, self.poke)

    def _collect_changes(self) -> bool:
        """Returns whether one of the store's latest changes must not wait."""
        gained, lost = self._files.store.take_changes()
        self._changed.update(gained, lost)
        return bool(lost) or any(held and held.size >= LARGE_BYTES for held in map(self._files.store.find, gained))

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    async def clean_up(self) -> None:
        self._cancel_timer()

    async def turn(self) -> None:
        self._cancel_timer()
        self._next_at = max(self._next_at, self._monotonic() - (BURST - 1) * PAUSE_SECONDS)
        self._next_at = min(self._next_at, self._monotonic()) + PAUSE_SECONDS
        free_bytes = await self._files.free_bytes()
        leader, store = self._leadership.leader, self._files.store
        if leader.node is None:
            return
        await self._files.cache_reports.send()
        self._collect_changes()
        changed, self._changed = self._changed, set()
        whole = self._reported_to != (leader.term, leader.node)
        is_same = shortage(free_bytes) == self._shortage and self._files.lacking_bytes is None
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
            lacking_bytes, self._files.lacking_bytes = self._files.lacking_bytes, None
            report = FilesReport(
                *(self._node, self._life, self._number, tuple(gained[at:end]), tuple(lost[at:end])),
                whole=whole and not at,
                more=more,
                free_bytes=free_bytes,
                lacking_bytes=lacking_bytes,
            )
            if not await self._files.leader.report_files(report):
                return False
            if more:
                await asyncio.sleep(PIECE_PAUSE_SECONDS)
        return True
