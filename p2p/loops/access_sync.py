"""Keeps this node's copy of the access records (`p2p.access.records`) up to date."""

from __future__ import annotations

from collections.abc import Callable

from p2p.access.records import UNREACHED, AccessRecords
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.peer_client import PeerRefused
from p2p.loops.base import Loop

WAIT_SECONDS = 20  # of a long poll
PAUSE_SECONDS = 0.05
RETRY_SECONDS = 1.0
LEADER_SECONDS = 3.0  # the leader rereads its table in case a change was committed after its request timed out


class AccessSyncLoop(Loop):
    name = "AccessSyncLoop"

    def __init__(self, access: AccessRecords, leadership: LeaderTracker, leads: Callable[[], bool]) -> None:
        super().__init__(PAUSE_SECONDS)
        self._access, self._leadership, self._leads = access, leadership, leads

    async def turn(self) -> None:
        try:
            if not await self._access.sync(WAIT_SECONDS):
                await self._leadership.change(RETRY_SECONDS)
            elif self._leads():
                await self._leadership.change(LEADER_SECONDS)
        except UNREACHED as error:
            self.stats["failed"] += 1
            is_older = isinstance(error, PeerRefused) and error.status == 404  # that release has no access records
            await self._leadership.change(WAIT_SECONDS if is_older else RETRY_SECONDS)
