"""The two small loops of access control: one copies the access records, and one locks out removed nodes."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress

from coordination.events import Event, EventType
from coordination.leader.dispatcher import Dispatcher
from coordination.retries import SLOW
from p2p.access.records import UNREACHED, AccessRecords
from p2p.access.removal import Removals
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.loops.base import Loop

WAIT_SECONDS = 20  # of a long poll
PAUSE_SECONDS = 0.05
LEADER_SECONDS = 3.0  # the leader rereads its table in case a change was committed after its request timed out
LOCK_OUT_SECONDS = 5.0


class AccessSyncLoop(Loop):
    """Keeps this node's copy of the access records (`p2p.access.records`) up to date."""

    name = "AccessSyncLoop"

    def __init__(self, access: AccessRecords, leadership: LeaderTracker, leads: Callable[[], bool]) -> None:
        super().__init__(PAUSE_SECONDS)
        self._access, self._leadership, self._leads = access, leadership, leads

    async def turn(self) -> None:
        try:
            if not await self._access.sync(WAIT_SECONDS):
                await self._leadership.change(SLOW.pause_seconds())
            elif self._leads():
                await self._leadership.change(LEADER_SECONDS)
        except UNREACHED:
            self.stats["failed"] += 1
            await self._leadership.change(SLOW.pause_seconds())


class LockOutLoop(Loop):
    """On the leader, locks a node out once it has stopped after a drain for removal. See also `Removals.catch_up`."""

    name = "LockOutLoop"

    def __init__(self, removals: Removals, dispatcher: Dispatcher) -> None:
        super().__init__(LOCK_OUT_SECONDS)
        self._removals, self._dispatcher = removals, dispatcher

    def on_events(self, events: list[tuple[int, Event]]) -> None:
        """Node events are published on the event loop."""
        if any(event.type in (EventType.NODE_LEFT, EventType.NODE_DEAD) for _, event in events):
            self.poke()

    async def turn(self) -> None:
        if self._dispatcher.leads:
            await self._removals.lock_out_departed()
        with suppress(*UNREACHED):
            await self._removals.catch_up()
