"""Relaying queue events to a node without a copy: choice of source, deduplication and failures."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from coordination.events import Event
from coordination.events import EventType as E
from coordination.queue import commands as c
from p2p.api.routes import events
from p2p.api.server import event_relay
from p2p.api.server.event_relay import EventRelay
from p2p.api.server.relay import DIRECT
from p2p.system.ids import NodeId
from tests.unit.coordination.drive import new_job
from tests.unit.p2p.api.boxes import SECONDS, Box, Boxes, boxes


@pytest.fixture
async def three(tmp_path: Path) -> AsyncIterator[Boxes]:
    """`a` leads, `b` follows, `c` has no copy and knows both."""
    async with boxes(tmp_path) as made:
        await made.elect(made.a)
        made.c.cluster.copy = False
        made.queue.boxes.remove(made.c)  # so it does not see applied entries
        made.c.cluster.others = [(NodeId(box.name), box.address) for box in (made.a, made.b)]
        yield made


def submit(three: Boxes, *ids: str, at_ms: int | None = None) -> None:
    for id in ids:
        at = three.a.clock.now_ms() if at_ms is None else at_ms
        three.queue.commit(c.encode(c.Submit(at, (new_job(id),), "", "")))


class Heard:
    """The events that one listener receives."""

    def __init__(self, content: aiohttp.StreamReader) -> None:
        self._content = content
        self.all: list[dict[str, Any]] = []
        self.numbers: list[int] = []

    async def until(self, *jobs: str) -> list[str]:
        """Waits for events of these jobs, and returns the jobs of all events so far, in order."""
        async with asyncio.timeout(SECONDS):
            while not set(jobs) <= {told.get("job") for told in self.all}:
                line = (await self._content.readline()).decode()
                assert line, "the feed ended"
                if line.startswith("id: "):
                    self.numbers.append(int(line[4:]))
                if line.startswith("data: "):
                    self.all.append(json.loads(line[6:]))
        return [told["job"] for told in self.all if "job" in told]

    async def comment(self) -> str:
        async with asyncio.timeout(SECONDS):
            while not (line := (await self._content.readline()).decode()).startswith(": ping"):
                assert line, "the feed ended"
        return line.strip()


@asynccontextmanager
async def listening(box: Box, query: str = "", **headers: str) -> AsyncIterator[Heard]:
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"http://{box.address}/events{query}", headers=headers) as answer,
    ):
        assert answer.status == 200, await answer.text()
        yield Heard(answer.content)


async def there(what: Callable[[], Any]) -> None:
    async with asyncio.timeout(SECONDS):
        while not what():
            await asyncio.sleep(0.005)


def asked(box: Box) -> int:
    return sum(path.startswith("/events") for _, path in box.asked)


async def test_listeners_share_one_upstream_connection(three: Boxes) -> None:
    async with listening(three.c) as first, listening(three.c) as two:
        submit(three, "j1", "j2")
        assert await first.until("j2") == await two.until("j2") == ["j1", "j2"]
    assert (asked(three.a), asked(three.b)) == (1, 0), "only the leader is contacted"


async def test_last_event_id_overrides_after(three: Boxes) -> None:
    submit(three, "j1", "j2")
    async with listening(three.a, "?after=0") as heard:
        assert await heard.until("j2") == ["j1", "j2"]
    async with listening(three.a, "?after=0", **{"Last-Event-ID": str(heard.numbers[0])}) as again:
        assert await again.until("j2") == ["j2"]


async def test_relayed_events_are_not_relayed_to_another_node(three: Boxes) -> None:
    """Otherwise two nodes that each assume the other has a copy would form a loop."""
    answer = await three.c.ask("GET", "/events", headers={DIRECT: "1"})
    assert (answer.status, answer.body["detail"]) == (503, "node c has no copy of the queue")


async def test_follower_is_the_source_if_the_leader_is_unreachable(three: Boxes) -> None:
    await three.a.stop()
    async with listening(three.c) as heard:
        await there(lambda: asked(three.b))
        submit(three, "j1")
        assert await heard.until("j1") == ["j1"]


async def test_source_fails_over_without_duplicates(three: Boxes) -> None:
    submit(three, "before")
    async with listening(three.c) as heard:
        submit(three, "j1", "j2")
        await heard.until("j2")
        stopping = asyncio.create_task(three.a.stop())
        submit(three, "j3")
        await stopping
        submit(three, "j4")
        assert await heard.until("j4") == ["j1", "j2", "j3", "j4"]


async def test_relay_switches_to_a_new_leader_while_the_old_one_is_connected(three: Boxes) -> None:
    """A partitioned leader keeps sending pings, but no events."""
    async with listening(three.c) as heard:
        submit(three, "j1")
        await heard.until("j1")
        await three.elect(three.b)
        await there(lambda: asked(three.b))
        submit(three, "j2")
        assert await heard.until("j2") == ["j1", "j2"]


async def test_without_a_source_pings_report_it_and_local_events_are_sent(
    three: Boxes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(event_relay, "FIRST_SECONDS", 0.05)
    monkeypatch.setattr(events, "SSE_PING_SECONDS", 0.05)
    await three.a.stop()
    await three.b.stop()
    async with listening(three.c) as heard:
        three.c.bus.publish([Event(E.NODE_DEAD, 1, {"node": "a", "job": "(none)"})])
        await heard.until("(none)")
        assert await heard.comment() == ": ping; no node with a copy of the queue is reachable"


async def test_node_that_gains_a_copy_continues_without_gaps_or_duplicates(three: Boxes) -> None:
    old = three.a.clock.now_ms() - 3_600_000
    async with listening(three.c) as heard:
        submit(three, "j1")
        await heard.until("j1")
        three.c.cluster.copy = True
        # While catching up it sees old events. After that it gets each event both locally and from the relay.
        three.c.bus.publish([Event(E.WORK_QUEUED, old, {"job": "ancient", "kind": "command"})])
        three.queue.boxes.append(three.c)
        submit(three, "j2", "j3")
        await three.a.stop()
        await three.b.stop()
        submit(three, "j4")
        assert await heard.until("j4") == ["j1", "j2", "j3", "j4"]


async def test_late_reconnect_replays_the_missed_events(three: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_relay, "LINGER_SECONDS", 0.0)
    monkeypatch.setattr(events, "SSE_PING_SECONDS", 0.05)  # a disconnect is noticed on the next write
    async with listening(three.c, "?after=0") as heard:
        submit(three, "j1")
        await heard.until("j1")
    await there(lambda: not any(task.get_name() == "passed-on events" for task in asyncio.all_tasks()))
    submit(three, "j2")
    three.c.bus.publish([Event(E.NODE_DEAD, three.c.clock.now_ms(), {"node": "b"})])
    async with listening(three.c, f"?after={heard.numbers[-1]}") as again:
        submit(three, "j3")
        assert await again.until("j3") == ["j2", "j3"]
        assert [told["node"] for told in again.all if told["event"] == "NODE_DEAD"] == ["b"]
    assert asked(three.a) == 2


async def test_upstream_losses_are_reported(three: Boxes) -> None:
    async def lossy(request: web.Request) -> None:
        if request.path == "/events":
            response = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
            await response.prepare(request)
            await response.write(b': replayed\n\nevent: LOST\ndata: {"events": 7}\n\nevent: WORK_OF_THE_FUTURE\n')
            await response.write(b'data: {"event": "WORK_OF_THE_FUTURE", "at": 1}\n\n')
            await asyncio.sleep(SECONDS)

    three.a.before = lossy
    async with listening(three.c) as heard:
        async with asyncio.timeout(SECONDS):
            while {"events": 7} not in heard.all:
                line = (await heard._content.readline()).decode()
                if line.startswith("data: "):
                    heard.all.append(json.loads(line[6:]))


def stalled(job: str, at_ms: int) -> Event:
    """A WORK_STALLED event from leader `a`."""
    fields = {"job": job, "kind": "k", "attempt": 1, "worker": "w", "error": "quiet", "leader": "a"}
    return Event(E.WORK_STALLED, at_ms, fields)


async def test_leader_events_are_sent_once_from_any_source(three: Boxes) -> None:
    """`b` republishes the leader's events. Node-local alerts are not relayed."""
    now = three.a.clock.now_ms()
    async with listening(three.c) as heard:
        three.a.bus.publish([stalled("j1", now)])
        three.a.alerts.raise_alert("one", "…", now + 1)
        three.a.alerts.reconcile("disk", {"disk_low": "…"}, now + 1)
        await heard.until("j1")
        three.b.bus.publish([event for _, event in three.a.bus.tail() if "leader" in event.fields])
        await three.a.stop()
        three.b.alerts.reconcile("disk", {"disk_low": "…"}, now + 2)
        three.b.bus.publish([stalled("j2", now - 5_000)])  # arrives a little late
        submit(three, "j3")
        assert await heard.until("j2", "j3") in (["j1", "j2", "j3"], ["j1", "j3", "j2"])
    assert [told["alert"] for told in heard.all if "alert" in told] == ["one"]


async def test_deduplication_set_is_bounded(three: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(event_relay, "REMEMBERED", 50)
    told = EventRelay(three.c.context)
    for n in range(500):
        assert told._is_news(Event(E.WORK_QUEUED, n, {"job": str(n)}), 0)
    assert len(told._known) == 50
    assert not told._is_news(Event(E.WORK_QUEUED, 499, {"job": "499"}), 0)


async def test_nodes_and_clients_have_separate_listener_limits(three: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(events, "MAX_NODES", 1)
    monkeypatch.setattr(events, "MAX_LISTENERS", 1)
    async with listening(three.a, **{DIRECT: "1"}), listening(three.a):
        for headers in ({DIRECT: "1"}, {}):
            assert (await three.a.ask("GET", "/events", headers=headers)).status == 429
