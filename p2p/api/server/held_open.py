"""Long polls that wait for a job to finish. One subscriber to the node's events wakes all waiting requests.

A request checks its condition first, and again on each wake-up. It also checks periodically, because an array finishes
without an event if its remaining members were never created.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Collection
from contextlib import asynccontextmanager, suppress
from typing import TypeVar

from aiohttp import web

from coordination.events import Event, EventBus, EventType
from p2p.api.server.context import Context, context
from p2p.api.server.errors import ProblemError
from p2p.api.server.forward import NOT_LEADER, seconds_left
from p2p.api.server.operation import WAIT
from p2p.api.server.relay import listens

ENDS = frozenset({EventType.WORK_COMPLETED, EventType.WORK_FAILED, EventType.WORK_CANCELLED})
MOST_WAITING = 2_000
GATHER_SECONDS = 0.01  # batches jobs that finish together into one response
LOOK_SECONDS = 2.0
ANSWER_SECONDS = 0.5
T = TypeVar("T")


class HeldOpen:
    """The requests that wait on this node. Use it only on the event loop; events may arrive on any thread."""

    def __init__(self, bus: EventBus) -> None:
        self._waiting: dict[asyncio.Event, Collection[str] | None] = {}
        self._loop: asyncio.AbstractEventLoop
        self._stop = bus.subscribe(self._on_events, joined=True)

    def _on_events(self, batch: list[tuple[int, Event]]) -> None:
        if not self._waiting:
            return
        if ended := {_root(job) for _, event in batch if event.type in ENDS for job in event.jobs}:
            self._loop.call_soon_threadsafe(self._wake, ended)

    def _wake(self, ended: set[str]) -> None:
        for woken, roots in self._waiting.items():
            if roots is None or not ended.isdisjoint(roots):
                woken.set()

    @asynccontextmanager
    async def waiting(self, jobs: Collection[str] | None) -> AsyncIterator[asyncio.Event]:
        """Yields an event that is set whenever one of `jobs` (None: any job) finishes. Raises Problem (429)."""
        if len(self._waiting) >= MOST_WAITING:
            raise ProblemError(429, f"{MOST_WAITING} requests wait for jobs on this node already")
        woken, self._loop = asyncio.Event(), asyncio.get_running_loop()
        self._waiting[woken] = None if jobs is None else {_root(job) for job in jobs}
        try:
            yield woken
        finally:
            del self._waiting[woken]

    def stop(self) -> None:
        self._stop()
        for woken in self._waiting:
            woken.set()


def _root(job: str) -> str:
    """The job, or the array that it is a member of."""
    return job.partition(".")[0]


held_open = web.AppKey("held_open", HeldOpen)


def seconds_of(request: web.Request) -> float:
    """Returns how long this request may wait and still get its response before the caller's deadline."""
    return max(min(WAIT.of(request), seconds_left(request) - ANSWER_SECONDS), 0.0)


async def until(
    request: web.Request,
    look: Callable[[], Awaitable[T]],
    is_over: Callable[[T], bool],
    *,
    seconds: float,
    jobs: Collection[str] | None = None,
    hint: Callable[[T], Awaitable[bool]] | None = None,
) -> T:
    """Calls `look` until `is_over` accepts the result or the time is up, and returns the last result. Raises Problem
    (503) if this node loses the leadership, so that the request goes to the next leader.

    `hint` gets the last result, and returns whether the wait may be over. It saves calls of a slow `look`.
    """
    if seconds <= 0:
        return await look()
    node_context = context(request)
    led = node_context.dispatcher.leads
    deadline = asyncio.get_running_loop().time() + seconds

    def is_in_charge() -> bool:
        return node_context.dispatcher.leads == led and listens(node_context, request)

    async with request.app[held_open].waiting(jobs) as woken:
        while True:
            woken.clear()
            found = await look()
            left = deadline - asyncio.get_running_loop().time()
            if is_over(found) or left <= 0 or not listens(node_context, request):
                return found
            with suppress(TimeoutError):
                async with asyncio.timeout(min(left, LOOK_SECONDS)):
                    await _gathered(woken)
                    while hint is not None and is_in_charge() and not await hint(found):
                        await _gathered(woken)
            if led and not node_context.dispatcher.leads:
                raise ProblemError(503, "this node does not lead any more", headers={NOT_LEADER: "1"})


async def _gathered(woken: asyncio.Event) -> None:
    await woken.wait()
    await asyncio.sleep(GATHER_SECONDS)
    woken.clear()


def prepare(app: web.Application, node_context: Context) -> None:
    """Registers the waiting list, and wakes its requests when the node stops."""
    waiting = app[held_open] = HeldOpen(node_context.bus)

    async def stop(app: web.Application) -> None:
        waiting.stop()

    app.on_shutdown.append(stop)
