"""Relays the queue's events to a node without a copy of the queue, and merges them with that node's own events.

All listeners share one upstream connection, preferably to the leader, and otherwise temporarily to another node with a
copy. When the leader changes or the connection fails, the next source replays its buffered events and duplicates are
dropped. This works because every copy applies the same entries in the same order, so only the event numbers differ.
Relayed events are renumbered here.
"""

from __future__ import annotations

import asyncio
import json
import logging
import random
import time
from collections.abc import AsyncIterator, Callable
from typing import Any

import aiohttp

from coordination.events import Event, EventBus, EventType
from coordination.http.events import LOST, REPLAYED, Parser
from coordination.leader.monitoring.leader_events import key_of
from p2p.api.server.context import Context
from p2p.api.server.relay import DIRECT
from p2p.cluster.leader_tracker import Deposed
from p2p.system.tasks import wait_for_event

log = logging.getLogger(__name__)

FIRST_SECONDS = 2.0  # how long the first listener waits for older events
AGAIN_SECONDS = 0.5  # retry delay when no node is reachable
REVIEW_SECONDS = 30.0  # how long to read from a follower before trying the leader again
LINGER_SECONDS = 60.0  # how long the connection stays open after the last listener has gone
SILENT_SECONDS = 40.0  # read timeout; a stream sends something every 15 s
CONNECT_SECONDS = 1.0
MAX_ASKED = 3
REMEMBERED = 2 * EventBus.TAIL  # events kept for deduplication; more than any replay
OVERLAP_MS = 1_000
CATCH_UP_MS = 60_000  # the leader's own events carry its clock's time, and reach other copies later
_COPY_EVENTS = ("WORK_", "VOTER_")  # seen only by nodes with a copy, like the leader's own events


class _KnownEvents:
    """The newest events that were published here."""

    def __init__(self) -> None:
        self._keys: dict[tuple[Any, ...], None] = {}

    def __len__(self) -> int:
        return len(self._keys)

    def is_new(self, event: Event) -> bool:
        """Whether this event was not published here yet. Remembers it."""
        key = key_of(event)
        if key in self._keys:
            return False
        if len(self._keys) >= REMEMBERED:
            del self._keys[next(iter(self._keys))]
        self._keys[key] = None
        return True


class EventRelay:
    """Republishes another node's queue events on `bus`. Use it only on the event loop."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self.bus = EventBus(first=time.time_ns() // 1_000)
        self.on_lost: Callable[[int], None] = lambda n: None
        self.connected = False
        self._listeners = 0
        self._task: asyncio.Task[None] | None = None
        self._ending_task: asyncio.Task[None] | None = None  # the previous task, which may still be cancelling
        self._linger_timer: asyncio.TimerHandle | None = None
        self._caught_up = asyncio.Event()  # the older events are published
        self._backlog: list[Event] | None = []  # collected until then, to be sorted by time
        # Separate sets, so that a busy queue's events do not evict the leader's.
        self._known, self._known_leader_events = _KnownEvents(), _KnownEvents()
        self._newest_ms = 0
        self._own_number = 0  # of the newest event of this node's own bus that was handled

    async def join(self) -> EventBus:
        """Adds a listener. The first call waits briefly for the replay of older events."""
        self._listeners += 1
        if self._linger_timer is not None:
            self._linger_timer.cancel()
            self._linger_timer = None
        if self._task is None or self._task.done():
            self._task = asyncio.create_task(self._run(), name="passed-on events")
        if not await wait_for_event(self._caught_up, FIRST_SECONDS):
            self._publish_backlog()
        return self.bus

    def leave(self) -> None:
        """Removes a listener. The connection lingers, because the listener may reconnect for the events it missed."""
        self._listeners -= 1
        if not self._listeners and self._task is not None:
            self._linger_timer = asyncio.get_running_loop().call_later(LINGER_SECONDS, self._disconnect)

    def _disconnect(self) -> None:
        if self._task is not None:
            self._task.cancel()
            self._ending_task, self._task = self._task, None

    async def stop(self) -> None:
        if self._linger_timer is not None:
            self._linger_timer.cancel()
        self._disconnect()
        await asyncio.gather(*filter(None, [self._ending_task]), return_exceptions=True)

    # -- publishing ----------------------------------------------------------------------------------------------------

    def _publish(self, events: list[Event]) -> None:
        if self._backlog is not None:
            self._backlog += events
            del self._backlog[: -2 * EventBus.TAIL]
        else:
            self.bus.publish(events)

    def _publish_backlog(self) -> None:
        """Publishes the older events in time order. Later events are published as they arrive."""
        if self._backlog is not None:
            backlog, self._backlog = sorted(self._backlog, key=lambda event: event.at_ms), None
            self.bus.publish(backlog)
            self._newest_ms = self._newest_ms or time.time_ns() // 1_000_000
            self._caught_up.set()

    def _is_news(self, event: Event, after_ms: int) -> bool:
        """Records a replicated event, and returns whether it is new. Events before `after_ms` were already published,
        or predate the first listener."""
        if "leader" in event.fields:
            return event.at_ms >= after_ms - CATCH_UP_MS and self._known_leader_events.is_new(event)
        if event.at_ms < after_ms or not self._known.is_new(event):
            return False
        self._newest_ms = max(self._newest_ms, event.at_ms)
        return True

    # -- local and remote sources --------------------------------------------------------------------------------------

    def _on_own_events(self, batch: list[tuple[int, Event]]) -> None:
        """Publishes this node's own events. If the node gains a copy of the queue, they include job events, and also
        old ones while it catches up."""
        events = [event for number, event in batch if number > self._own_number]
        self._own_number = max(self._own_number, batch[-1][0]) if batch else self._own_number
        after_ms = self._newest_ms - CATCH_UP_MS
        self._publish([event for event in events if not _is_on_every_copy(event) or self._is_news(event, after_ms)])

    async def _run(self) -> None:
        loop, context = asyncio.get_running_loop(), self._context

        def on_events(batch: list[tuple[int, Event]]) -> None:
            loop.call_soon_threadsafe(self._on_own_events, batch)

        unsubscribe = context.bus.subscribe(on_events)
        try:
            self._on_own_events(context.bus.tail(self._own_number))
            await self._keep_reading()
        finally:
            unsubscribe()

    async def _keep_reading(self) -> None:
        while True:
            began = time.monotonic()
            for address, leads in self._sources():
                if await self._read(address, leads=leads):
                    break
            if time.monotonic() - began < AGAIN_SECONDS:
                await self._context.leadership.change(AGAIN_SECONDS)

    def _sources(self) -> list[tuple[str, bool]]:
        """Returns (address, is leader) for the candidate sources, leader first."""
        leader, own_id = self._context.leadership.leader, self._context.settings.node_id
        sources = [(leader.address, True)] if leader.address is not None and leader.node != own_id else []
        others = [(address, False) for node, address in self._context.cluster.copies() if node != leader.node]
        random.shuffle(others)
        return (sources + others)[:MAX_ASKED]

    async def _read(self, address: str, *, leads: bool) -> bool:
        """Publishes the events of the node at `address` until the connection closes. Returns whether any data
        arrived."""
        received = False

        async def read() -> None:
            nonlocal received
            after_ms = self._newest_ms - OVERLAP_MS
            async for name, text in self._lines(address):
                received = self.connected = True
                if name == REPLAYED:
                    after_ms = 0
                    self._publish_backlog()
                elif name == LOST:
                    self.on_lost(int(json.loads(text)["events"]))
                elif name in EventType.__members__:  # a later release may have more
                    event = Event.parse(json.loads(text))
                    if _is_on_every_copy(event) and self._is_news(event, after_ms):
                        self._publish([event])

        try:
            async with asyncio.timeout(None if leads else REVIEW_SECONDS):
                await (self._context.leadership.unless_deposed(read()) if leads else read())
        except (Deposed, TimeoutError, aiohttp.ClientError, OSError, ValueError, KeyError, TypeError) as error:
            log.debug("events from %s: %s", address, error)
        self.connected = False
        return received

    async def _lines(self, address: str) -> AsyncIterator[tuple[str, str]]:
        """Yields (event name, data) or (comment, "") from a node's stream. Raises aiohttp's errors, and ValueError if
        the response is not an event stream."""
        async with self._context.peers.session.get(
            self._context.peers.url(address, "/events?after=0"),
            headers={DIRECT: "1"},
            allow_redirects=False,
            timeout=aiohttp.ClientTimeout(total=None, sock_connect=CONNECT_SECONDS, sock_read=SILENT_SECONDS),
        ) as response:
            if response.status != 200 or response.content_type != "text/event-stream":
                raise ValueError(f"unexpected response {response.status}")
            parser = Parser()
            async for chunk in response.content.iter_any():
                for message in parser.feed(chunk):
                    yield message.name, message.data


def _is_on_every_copy(event: Event) -> bool:
    """Whether all nodes with a copy of the queue publish this event."""
    return event.type.startswith(_COPY_EVENTS) or "leader" in event.fields
