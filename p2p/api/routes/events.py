"""``/events``: the cluster's events as a server-sent event stream, which is complete on every node.

A node with a copy of the queue sends the events of its own bus. A node without one adds those of another node
(`event_relay`). A listener that is slow, or reconnects too late, loses the oldest events and is sent their count.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from aiohttp import web

from coordination.errors import InvalidInput
from coordination.events import Event, EventBus
from coordination.http.events import LOST, REPLAYED, is_about
from p2p.api.server.bodies import ids_in
from p2p.api.server.context import Context, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.event_relay import EventRelay
from p2p.api.server.operation import DeclaredAnswer, Header, integer, operation, string
from p2p.api.server.policy import LOCAL, VIEWER, Policy, Routes
from p2p.api.server.relay import DIRECT, relay
from p2p.system.tasks import wait_for_event

routes = Routes()

SSE_QUEUE = 1_000
AFTER = integer("after", "first replay the buffered events after this number; 0: all of them", least=0, most=1 << 60)
LAST_EVENT = Header(
    "Last-Event-ID",
    "overrides `after`; browsers send it when they reconnect",
    {"type": "string", "pattern": "^[0-9]{1,17}$"},
)
STREAM = DeclaredAnswer(
    media="text/event-stream",
    about="one message per event, with its number as id, its name as event, and a JSON object as data "
    "(docs/reference/events.md). A listener that is too slow gets `LOST` with the number of missed events",
)
NO_SOURCE = "; no node with a copy of the queue is reachable"
JOBS = string("jobs", "only events of these comma-separated job ids; an array's id selects its runs")
GROUP = string("group", "only events of jobs of this group")
SSE_PING_SECONDS = 15.0
MAX_LISTENERS = 100
MAX_NODES = 200  # limit on the nodes that relay this node's events


class _Feed:
    """The bounded queue between the bus and one listener."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._waiting: list[tuple[int, Event]] = []
        self._wake = asyncio.Event()
        self.lost = 0
        self.idle = False

    def on_events(self, batch: list[tuple[int, Event]]) -> None:
        self._loop.call_soon_threadsafe(self._take, batch)

    def _take(self, batch: list[tuple[int, Event]]) -> None:
        self._waiting.extend(batch)
        over = len(self._waiting) - SSE_QUEUE
        if over > 0:
            del self._waiting[:over]
            self.lost += over
        self._wake.set()

    async def next(self) -> list[tuple[int, Event]]:
        self.idle = not await wait_for_event(self._wake, SSE_PING_SECONDS)
        self._wake.clear()
        batch, self._waiting = self._waiting, []
        return batch

    def lose(self, n: int) -> None:
        """Counts `n` events that were lost before they reached this node."""
        self.lost += n
        self._wake.set()

    def stop(self) -> None:
        """Wakes the listener, which then sees that the node is stopping."""
        self._wake.set()


class _Listeners:
    """The listeners of this node: clients (`people`), and `nodes` that relay the events to their own clients. `relayed`
    is the subset of `people` that also gets the events of another node."""

    def __init__(self, node_context: Context) -> None:
        self.people: set[_Feed] = set()
        self.nodes: set[_Feed] = set()
        self.relay = EventRelay(node_context)
        self.relay.on_lost = self._lost
        self.relayed: set[_Feed] = set()

    def _lost(self, n: int) -> None:
        for feed in self.relayed:
            feed.lose(n)

    async def stop(self) -> None:
        for feed in (*self.people, *self.nodes):
            feed.stop()
        await self.relay.stop()


_listeners = web.AppKey("listeners", _Listeners)


@routes.get("/events", Policy(VIEWER, LOCAL, held=True), allow_head=False)
@operation("events", STREAM, query=(AFTER, JOBS, GROUP), headers=(LAST_EVENT,), problems=(429,))
async def events(request: web.Request) -> web.StreamResponse:
    """Streams events as server-sent events. They can be filtered by job or group."""
    node_context, listeners = context(request), request.app[_listeners]
    from_node = DIRECT in request.headers
    if GROUP.of(request) is not None and not node_context.has_copy() and not from_node:
        return await _from_copy(request)
    feeds, limit = (listeners.nodes, MAX_NODES) if from_node else (listeners.people, MAX_LISTENERS)
    if len(feeds) >= limit:
        raise ProblemError(429, f"{limit} listeners are connected already")
    after = _after(request)
    if from_node and not node_context.has_copy():
        raise ProblemError(503, f"node {node_context.settings.node_id} has no copy of the queue")
    feed = _Feed()
    feeds.add(feed)
    try:
        if from_node or node_context.has_copy():
            return await _stream(request, feed, node_context.bus, after, relayed=False)
        async with _relayed(listeners, feed) as bus:
            return await _stream(request, feed, bus, after, relayed=True)
    finally:
        feeds.discard(feed)


async def _from_copy(request: web.Request) -> web.StreamResponse:
    """Relays the stream from a node with a copy of the queue, which knows the groups of jobs."""
    copies = context(request).cluster.copies()
    if not copies:
        raise ProblemError(503, "this node has no copy of the queue, and knows no node that has one")
    return await relay(request, str(copies[0][0]), request.rel_url.raw_path_qs)


class _Wanted:
    """A listener's event filter."""

    def __init__(self, request: web.Request) -> None:
        self._context, self._group = context(request), GROUP.of(request)
        jobs = JOBS.of(request)
        self._jobs = None if jobs is None else frozenset(ids_in(jobs))

    async def of(self, batch: list[tuple[int, Event]]) -> list[tuple[int, Event]]:
        if self._jobs is not None:
            batch = [item for item in batch if is_about(item[1].fields, self._jobs)]
        if self._group is not None and batch:
            jobs = {str(event.fields["job"]) for _, event in batch if "job" in event.fields}
            groups = await self._context.dispatcher.ask(lambda reader: reader.groups(jobs))
            batch = [item for item in batch if groups.get(str(item[1].fields.get("job"))) == self._group]
        return batch


@asynccontextmanager
async def _relayed(listeners: _Listeners, feed: _Feed) -> AsyncIterator[EventBus]:
    listeners.relayed.add(feed)
    try:
        yield await listeners.relay.join()
    finally:
        listeners.relay.leave()
        listeners.relayed.discard(feed)


def _after(request: web.Request) -> int | None:
    """Returns the event number to replay from, or None for no replay. Raises InvalidInput."""
    after = AFTER.of(request)
    last = request.headers.get("Last-Event-ID", "")
    if last:  # an EventSource reconnects with its original ?after=
        if not (last.isascii() and last.isdigit() and len(last) < 18):
            raise InvalidInput("Last-Event-ID", "must be the number of an event")
        after = int(last)
    return after


async def _stream(
    request: web.Request, feed: _Feed, bus: EventBus, after: int | None, *, relayed: bool
) -> web.StreamResponse:
    """Sends events until the listener disconnects or the node stops. The stream also closes if the node loses its copy
    of the queue, because its bus is then incomplete. The listener reconnects and gets relayed events."""
    node_context, wanted = context(request), _Wanted(request)
    response = web.StreamResponse(headers={"Content-Type": "text/event-stream", "Cache-Control": "no-store"})
    await response.prepare(request)
    unsubscribe = bus.subscribe(feed.on_events)
    try:
        forgotten = bus.forgotten(after) if after else 0
        if forgotten:
            await response.write(_lost(forgotten))
        replay = bus.tail(after) if after is not None else []
        for number, event in await wanted.of(replay):
            await response.write(_sse(number, event))
        if after is not None:
            await response.write(f"{REPLAYED}\n\n".encode())
        newest = replay[-1][0] if replay else 0
        while not node_context.stopping.is_set() and (relayed or node_context.has_copy()):
            for number, event in await wanted.of(await feed.next()):
                if number > newest:
                    await response.write(_sse(number, event))
            if feed.lost:
                lost, feed.lost = feed.lost, 0
                await response.write(_lost(lost))
            if feed.idle:
                disconnected = relayed and not request.app[_listeners].relay.connected
                await response.write(f": ping{NO_SOURCE if disconnected else ''}\n\n".encode())
    finally:
        unsubscribe()
    return response


def _lost(n: int) -> bytes:
    return f'event: {LOST}\ndata: {{"events": {n}}}\n\n'.encode()


def _sse(number: int, event: Event) -> bytes:
    body: dict[str, Any] = event.as_json()
    return f"id: {number}\nevent: {event.type}\ndata: {json.dumps(body)}\n\n".encode()


def prepare(app: web.Application, node_context: Context) -> None:
    """Registers the listener list, and closes its connections when the node stops."""
    listeners = app[_listeners] = _Listeners(node_context)
    node_context.traffic.listeners = lambda: len(listeners.people) + len(listeners.nodes)

    async def stop(app: web.Application) -> None:
        await app[_listeners].stop()

    app.on_shutdown.append(stop)
