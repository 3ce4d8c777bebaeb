"""On the leader, sends the notifications of jobs. It sleeps until one is added, or until a retry is due."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from coordination.leader.dispatcher import Dispatcher
from p2p.features.notifications.destinations import Destinations
from p2p.features.notifications.sender import NotificationSender
from p2p.loops.base import Loop

IDLE_SECONDS, AFTER_ERROR_SECONDS = 600.0, 2.0


class JobNotificationsLoop(Loop):
    name = "JobNotificationsLoop"

    def __init__(self, dispatcher: Dispatcher, destinations: Destinations, node: str) -> None:
        super().__init__(IDLE_SECONDS)
        self._dispatcher, self._loop = dispatcher, asyncio.get_running_loop()
        self._sender = NotificationSender(dispatcher, destinations, node, self.stats)
        self.stats.update(sent=0, postponed=0, failed=0)

    def on_added(self) -> None:
        """May be called on any thread."""
        with suppress(RuntimeError):  # the event loop is closed: this node has stopped
            self._loop.call_soon_threadsafe(self.poke)

    async def turn(self) -> None:
        dispatcher, wait = self._dispatcher, None
        self.interval_seconds = AFTER_ERROR_SECONDS
        if dispatcher.leads and await dispatcher.ask(lambda reader: bool(reader.notifications.pending((0, 0, 0), 1))):
            wait = await self._sender.send_pending()
        self.interval_seconds = IDLE_SECONDS if wait is None else min(wait, IDLE_SECONDS)
