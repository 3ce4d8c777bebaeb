"""On the leader, locks a node out once it has stopped after a drain for removal. See also `Removals.catch_up`."""

from __future__ import annotations

from contextlib import suppress

from coordination.events import Event, EventType
from coordination.leader.dispatcher import Dispatcher
from coordination.queue.commands import TEAMS
from p2p.access.records import UNREACHED
from p2p.access.removal import Removals
from p2p.loops.base import Loop

INTERVAL_SECONDS = 5.0


class LockOutLoop(Loop):
    name = "LockOutLoop"

    def __init__(self, removals: Removals, dispatcher: Dispatcher) -> None:
        super().__init__(INTERVAL_SECONDS)
        self._removals, self._dispatcher = removals, dispatcher

    def on_events(self, events: list[tuple[int, Event]]) -> None:
        """Node events are published on the event loop."""
        if any(event.type in (EventType.NODE_LEFT, EventType.NODE_DEAD) for _, event in events):
            self.poke()

    async def turn(self) -> None:
        if self._dispatcher.leads and self._dispatcher.level() >= TEAMS:
            await self._removals.lock_out_departed()
        with suppress(*UNREACHED):
            await self._removals.catch_up()
