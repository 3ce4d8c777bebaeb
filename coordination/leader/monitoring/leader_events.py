"""Replicates the leader's events that are not in the journal, which are those with a `leader` field.

Stalled attempts and changes of the cluster's alerts are not journaled, so every other node with a copy of the queue
long-polls the leader for them (`p2p.monitoring.alerting.alert_watch`). Each response also has all active alerts
(docs/decisions/0023). The node publishes the new events on its own bus. It retains the newest events of any leader, so
that a new leader can pass on those of its predecessor and no event is published twice.

This module decides which events are new and tracks what each node has received. It sends no requests.
"""

from __future__ import annotations

import asyncio
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from coordination.alerts import AlertBook
from coordination.events import Event

KEPT = 500  # events, the newest
KNOWN = 4 * KEPT  # keys kept to detect duplicates; more than the events that any node retains
GONE_SECONDS = 5.0  # a node that has not polled for this long is not waited for

Key = tuple[Any, ...]


class HeardUpTo(NamedTuple):
    """A node's position in another's events: that node's run, the event number and the version of the alerts."""

    life: str = ""
    number: int = 0
    changes: int = -1


def key_of(event: Event) -> Key:
    """Identifies an event that several nodes publish: the same on each of them."""
    names = ("job", "attempt", "state", "node", "reason", "alert", "severity", "leader")
    return (event.type, event.at_ms, *(event.fields.get(name) for name in names))


class LeaderEvents:
    """Thread-safe, but its coroutines run on the event loop. Events up to `floor_ms` were published before this node
    restarted."""

    def __init__(self, node: str, alerts: AlertBook, *, floor_ms: int = 0) -> None:
        self._node, self._alerts = node, alerts
        self.floor_ms = self.newest_ms = floor_ms
        self.life = secrets.token_hex(8)
        self._lock = threading.Lock()
        self._kept: deque[tuple[int, Event]] = deque(maxlen=KEPT)
        self._number = 0
        self._known: dict[Key, None] = {}
        self._waiting: set[tuple[asyncio.AbstractEventLoop, asyncio.Event]] = set()
        self._received: dict[str, tuple[int, float]] = {}  # node -> (version of its alerts, time of its last poll)
        alerts.on_change = self.wake

    def begin_at(self, floor_ms: int) -> None:
        """Sets `floor_ms`, before any event is published."""
        self.floor_ms = self.newest_ms = floor_ms

    # -- publishing ----------------------------------------------------------------------------------------------------

    def on_events(self, batch: list[tuple[int, Event]]) -> None:
        """An EventBus listener. The events are this node's own, while it leads, or copies of another leader's."""
        new = [event for _, event in batch if "leader" in event.fields]
        if not new:
            return
        with self._lock:
            for event in new:
                self._number += 1
                self._kept.append((self._number, event))
                self._known[key_of(event)] = None
                self.newest_ms = max(self.newest_ms, event.at_ms)
            while len(self._known) > KNOWN:
                del self._known[next(iter(self._known))]
        self.wake()

    def news(self, events: Iterable[Event]) -> list[Event]:
        """The leader's events that this node has not published. Its own events count as published, even if they predate
        a restart."""
        new = [e for e in events if e.fields.get("leader", self._node) != self._node and e.at_ms > self.floor_ms]
        with self._lock:
            return [event for event in new if key_of(event) not in self._known]

    # -- serving other nodes -------------------------------------------------------------------------------------------

    async def more(self, node: str, upto: HeardUpTo, seconds: float, stopping: Callable[[], bool]) -> dict[str, Any]:
        """Waits up to `seconds` for events that `node` has not received. Returns ``{"life", "number", "changes",
        "alerts", "events"}``."""
        known = upto if upto.life == self.life else HeardUpTo(self.life)
        self._received[node] = (known.changes, time.monotonic())
        self.wake()
        await self._until(lambda: stopping() or known != self._position(), seconds)
        with self._lock:
            events = [event.as_json() for number, event in self._kept if number > known.number]
            now = self._position()
        return {**now._asdict(), "alerts": self._alerts.shared(), "events": events}

    def _position(self) -> HeardUpTo:
        return HeardUpTo(self.life, self._number, self._alerts.changes)

    async def is_shared(self, seconds: float) -> bool:
        """Waits up to `seconds` until all polling nodes have the current alerts. Returns whether they do."""
        wanted = self._alerts.changes

        def done() -> bool:
            since = time.monotonic() - GONE_SECONDS
            self._received = {node: received for node, received in self._received.items() if received[1] >= since}
            return all(changes >= wanted for changes, _ in self._received.values())

        return await self._until(done, seconds)

    async def _until(self, done: Callable[[], bool], seconds: float) -> bool:
        waiter = (asyncio.get_running_loop(), asyncio.Event())
        with self._lock:
            self._waiting.add(waiter)
        try:
            async with asyncio.timeout(seconds):
                while not done():
                    await waiter[1].wait()
                    waiter[1].clear()
        except TimeoutError:
            return done()
        finally:
            with self._lock:
                self._waiting.discard(waiter)
        return True

    def wake(self) -> None:
        """Wakes all waiting coroutines."""
        with self._lock:
            waiting = list(self._waiting)
        for loop, event in waiting:
            try:
                loop.call_soon_threadsafe(event.set)
            except RuntimeError:
                pass  # that loop has been closed: its node has stopped
