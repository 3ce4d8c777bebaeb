"""Leader events reach every node exactly once, across leader changes, and are shared before they are acknowledged."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from coordination.alerts import AlertBook
from coordination.events import Event, EventBus
from coordination.events import EventType as E
from coordination.leader.monitoring import leader_events as module
from coordination.leader.monitoring.leader_events import KEPT, KNOWN, HeardUpTo, LeaderEvents
from tests.support.patience import HUNG

SECONDS = 600.0  # a test that waits this long counts as hung


class Copy:
    """A node with a copy of the queue, which publishes and receives leader events."""

    def __init__(self, name: str, *, floor_ms: int = 0) -> None:
        self.name, self.bus, self.mark = name, EventBus(), HeardUpTo()
        self.told: list[Event] = []
        self.bus.subscribe(lambda batch: self.told.extend(event for _, event in batch))
        self.alerts = AlertBook(self.bus, node=name)
        self.said = LeaderEvents(name, self.alerts, floor_ms=floor_ms)
        self.bus.subscribe(self.said.on_events)

    async def hear(self, leader: Copy, *, seconds: float = 0.0) -> dict[str, Any]:
        told = await leader.said.more(self.name, self.mark, seconds, lambda: False)
        self.bus.publish(self.said.news(map(Event.parse, told["events"])))
        self.mark = HeardUpTo(told["life"], told["number"], told["changes"])
        return told

    @property
    def heard(self) -> list[str]:
        return [str(event.fields.get("alert") or event.fields.get("job")) for event in self.told]


def stalled(job: str, at_ms: int, leader: str) -> Event:
    return Event(E.WORK_STALLED, at_ms, {"job": job, "kind": "k", "attempt": 1, "worker": "w", "leader": leader})


async def test_follower_republishes_only_leader_events_and_each_once() -> None:
    a, b = Copy("a"), Copy("b")
    a.alerts.raise_alert("one", "…", 1)
    a.alerts.reconcile("disk", {"disk_low": "…"}, 1)  # a local alert, which the node reports itself
    a.bus.publish([stalled("j1", 2, "a"), Event(E.WORK_COMPLETED, 3, {"job": "j0"})])
    for _ in range(3):
        await b.hear(a)
    a.alerts.clear_alert("one", 4)
    await b.hear(a)
    assert b.heard == ["one", "j1", "one"]
    assert [event.type for event in b.told] == [E.ALERT_RAISED, E.WORK_STALLED, E.ALERT_CLEARED]
    assert b.told == [event for event in a.told if "leader" in event.fields]


async def test_leader_change_neither_duplicates_nor_loses_events() -> None:
    """c receives the last event of a through b."""
    a, b, c = Copy("a"), Copy("b"), Copy("c")
    a.bus.publish([stalled("j1", 1, "a")])
    await b.hear(a)
    await c.hear(a)
    a.bus.publish([stalled("j2", 2, "a")])
    await b.hear(a)
    b.bus.publish([stalled("j3", 3, "b")])
    for _ in range(2):
        await c.hear(b)
        await a.hear(b)
    a.bus.publish([stalled("j4", 4, "a")])  # a leads again
    for node in (b, c, b, c):
        await node.hear(a)
    assert a.heard == b.heard == c.heard == ["j1", "j2", "j3", "j4"]


async def test_restarted_node_publishes_the_events_that_it_missed() -> None:
    a, b = Copy("a"), Copy("b")
    a.bus.publish([stalled("j1", 1, "a"), stalled("j2", 2, "a")])
    await b.hear(a)
    again = Copy("b", floor_ms=b.said.newest_ms)
    a.bus.publish([stalled("j3", 3, "a")])
    await again.hear(a)
    assert again.heard == ["j3"]


async def test_restarted_node_does_not_republish_its_own_events() -> None:
    a, b = Copy("a"), Copy("b")
    a.bus.publish([stalled("j1", 1, "a")])
    await b.hear(a)
    again = Copy("a")  # killed before it had saved its position
    b.bus.publish([stalled("j2", 2, "b")])
    await again.hear(b)
    assert again.heard == ["j2"]


async def test_events_of_a_restarted_leader_are_read_from_the_start() -> None:
    a, b = Copy("a"), Copy("b")
    a.bus.publish(stalled(f"j{n}", n, "a") for n in range(1, 6))
    await b.hear(a)
    restarted = Copy("a")
    restarted.bus.publish([stalled("later", 9, "a")])
    await b.hear(restarted)
    assert b.heard[-2:] == ["j5", "later"]


async def test_long_poll_returns_as_soon_as_there_is_a_change() -> None:
    a, b = Copy("a"), Copy("b")
    await b.hear(a)
    async with asyncio.timeout(HUNG):
        asking = asyncio.create_task(b.hear(a, seconds=SECONDS))
        await asyncio.sleep(0)
        assert not asking.done()
        await asyncio.to_thread(a.alerts.raise_alert, "one", "…", 1)  # from any thread
        assert [row["alert"] for row in (await asking)["alerts"]] == ["one"]
        await b.hear(a)  # the event, if the alert was seen before it
        asking = asyncio.create_task(b.hear(a, seconds=SECONDS))
        await asyncio.sleep(0)
        a.alerts.mark_notified("one", 0.001, "warning")  # no event, but the next leader needs to know
        assert (await asking)["alerts"][0]["told"] is True
    assert (await b.hear(a, seconds=0.01))["events"] == []
    assert not a.said._waiting


async def test_event_is_shared_once_every_polling_node_has_it(monkeypatch: pytest.MonkeyPatch) -> None:
    a, b, c = Copy("a"), Copy("b"), Copy("c")
    assert await a.said.is_shared(0.0), "there is no node to wait for"
    await b.hear(a)
    await c.hear(a)
    a.alerts.raise_alert("one", "…", 1)
    assert not await a.said.is_shared(0.01)
    waiting = asyncio.create_task(a.said.is_shared(SECONDS))
    for node in (b, c, b):
        await node.hear(a)
        assert not waiting.done()
    await c.hear(a)  # this poll acknowledges the alert
    assert await waiting
    a.alerts.raise_alert("two", "…", 1)
    monkeypatch.setattr(module, "GONE_SECONDS", -1.0)
    assert await a.said.is_shared(0.0), "a node that stopped polling counts as dead"


async def test_stored_events_are_bounded() -> None:
    a, b = Copy("a"), Copy("b")
    a.bus.publish(stalled(f"j{n}", n, "a") for n in range(1, KNOWN + 100))
    assert (len(a.said._kept), len(a.said._known)) == (KEPT, KNOWN)
    await b.hear(a)
    await b.hear(a)
    assert len(b.told) == KEPT
