"""A worker's client for the leader's dispatcher: local and remote calls, and leader changes during a call."""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import AsyncIterator
from contextlib import nullcontext
from dataclasses import replace
from itertools import pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from aiohttp import web
from hypothesis import given
from hypothesis import strategies as st

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport, Exit, StopNotice
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.queue.commands import AttemptDone
from coordination.scheduling.fit import GpuOffer, Offer
from p2p.cluster.leader_tracker import KnownLeader
from p2p.cluster.peer_client import PeerClient
from p2p.system.ids import NodeId, Term
from p2p.worker.dispatcher_client import (
    DispatcherClient,
    capacity_message,
    capacity_of,
    pack_capacity,
    serve,
    unpack_capacity,
)
from tests.support.patience import HUNG
from tests.unit.p2p.api.boxes import Boxes, boxes

pytestmark = pytest.mark.system

WORKER = "w"
FREE = Offer(node=WORKER, cpus=4.0, memory_mb=8_000)
ROOM = WorkerCapacity(FREE, FREE, 4)
NONE = WorkerCapacity(FREE, FREE, 0)


@pytest.fixture
async def led(tmp_path: Path) -> AsyncIterator[Boxes]:
    async with boxes(tmp_path) as made:
        await made.elect(made.a)
        yield made


@pytest.fixture
def client(led: Boxes) -> DispatcherClient:
    """The client of a worker on node b."""
    return DispatcherClient("b", led.b.dispatcher, led.b.leadership, led.b.peers)


async def submitted(led: Boxes, n: int = 1) -> list[str]:
    assert led.leader is not None
    answer = await led.leader.dispatcher.submitter.submit([{"command": ["true"]}] * n, batch=True, key="", digest="")
    ids: list[str] = answer["ids"]
    return ids


def end(job: str, attempt: int = 1) -> AttemptDone:
    return AttemptDone(job, attempt, WORKER, True, b'{"x":1}', None, 0, True, 5, "exit")


@pytest.mark.parametrize("leader", ["a", "b"], ids=["another node leads", "this node leads"])
async def test_job_from_claim_to_finish(led: Boxes, client: DispatcherClient, leader: str) -> None:
    await led.elect(getattr(led, leader))
    (job,) = await submitted(led)
    client.update_capacity(ROOM._replace(ports=(20_001,)))
    assert await client.heartbeat(WORKER, [], first=True) == ([], [])
    jobs, doomed = await client.claim(WORKER, wait_seconds=0)
    assert ([told["id"] for told in jobs], doomed) == ([job], [])
    assert led.leader is not None
    assert led.leader.dispatcher.rounds.capacities[WORKER].ports == (20_001,)
    beat = Beat(ActivityReport(job, 1, cpu_seconds=1.5, progress=b"{}"), 5)
    stranger = Beat(ActivityReport("stranger", 3), None)
    assert await client.heartbeat(WORKER, [beat, stranger], first=False) == ([("stranger", 3)], [])
    described = await client.describe([(job, 1), (job, 2), ("none", 1)])
    assert list(described) == [(job, 1)]
    assert described[(job, 1)]["command"] == ["true"]
    assert await client.finish((end(job),)) == [None]
    assert await client.finish((end(job),)) == [None]  # repeated, as after a lost response
    (refused,) = await client.finish((end(job, 2),))
    assert isinstance(refused, Refused)
    assert (refused.status, refused.field) == (409, "attempt")
    assert (await led.a.ask("GET", f"/jobs/{job}?consistency=stale")).body["state"] == "completed"


async def test_cancellation_reaches_a_parked_claim(led: Boxes, client: DispatcherClient) -> None:
    (job,) = await submitted(led)
    client.update_capacity(ROOM)
    await client.claim(WORKER, wait_seconds=0)
    client.update_capacity(NONE)
    asking = asyncio.create_task(client.claim(WORKER, wait_seconds=30))
    while not led.a.dispatcher.rounds._parked:
        await asyncio.sleep(0.001)
    await led.a.dispatcher.operator.cancel([job], "why", key="")
    assert await asking == ([], [StopNotice(job, 1, "cancelled")])


async def test_capacity_freed_while_a_claim_is_parked_reaches_the_leader(led: Boxes, client: DispatcherClient) -> None:
    (job,) = await submitted(led)
    client.update_capacity(NONE)
    asking = asyncio.create_task(client.claim(WORKER, wait_seconds=30))
    while not led.a.dispatcher.rounds._parked:
        await asyncio.sleep(0.001)
    on_its_way, let_go = asyncio.Event(), asyncio.Event()

    async def slowly(request: web.Request) -> None:
        if request.path == "/peer/desk/room":
            on_its_way.set()
            await let_go.wait()

    led.a.before = slowly
    client.update_capacity(WorkerCapacity(FREE, FREE, 0))
    await on_its_way.wait()
    for places in (0, 1):  # only the latest update counts
        client.update_capacity(WorkerCapacity(FREE, FREE, places))
    let_go.set()
    async with asyncio.timeout(HUNG):
        jobs, _ = await asking
    assert [told["id"] for told in jobs] == [job]
    assert led.a.dispatcher.rounds.capacities[WORKER].max_jobs == 1
    await client._capacity_task


async def test_next_job_takes_one_request_one_commit_and_no_new_connection(
    led: Boxes, client: DispatcherClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The response to the report is held back until the job has arrived, as after a lost packet."""
    monkeypatch.setattr("p2p.worker.dispatcher_client.CALL_SECONDS", HUNG)
    jobs = await submitted(led, 4)
    one_cpu = replace(FREE, cpus=1.0)
    room = WorkerCapacity(one_cpu, one_cpu, 1)
    client.update_capacity(room)
    await client.claim(WORKER, wait_seconds=0)
    paths: list[str] = []
    connections = set()
    has_arrived = asyncio.Event()

    async def count(request: web.Request) -> None:
        paths.append(request.match_info["call"])
        connections.add(request.transport)
        if paths[-1] == "room":
            await serve(led.a.dispatcher, "room", capacity_message(client._capacity), lambda: False)
            await has_arrived.wait()

    led.a.before = count
    entries_before = len(led.queue.commands)
    for exited, following in pairwise(jobs):
        has_arrived.clear()
        client.update_capacity(room._replace(max_jobs=0))
        asking = asyncio.create_task(client.claim(WORKER, wait_seconds=HUNG))
        while not led.a.dispatcher.rounds._parked:
            await asyncio.sleep(0.001)
        client.update_capacity(room._replace(exits=(Exit(exited, 1),)))
        assert [claimed["id"] for claimed in (await asking)[0]] == [following]
        has_arrived.set()
        await client._capacity_task
    assert paths == ["claim", "room"] * 3  # each claim was waiting before the exit
    assert [type(command) for command in led.queue.commands[entries_before:]] == [c.Claim] * 3
    assert len(connections) == 2


@pytest.mark.parametrize("leader", ["current", "older", "failing"])
async def test_result_carries_the_capacity_or_is_followed_by_it(
    led: Boxes, client: DispatcherClient, leader: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    (first,) = await submitted(led)
    client.update_capacity(ROOM)
    await client.claim(WORKER, wait_seconds=0)
    (second,) = await submitted(led)
    client.update_capacity(NONE)
    asking = asyncio.create_task(client.claim(WORKER, wait_seconds=HUNG))
    while not led.a.dispatcher.rounds._parked:
        await asyncio.sleep(0.001)
    calls = []

    async def serve_as_leader(dispatcher: Any, name: str, body: dict[str, Any], *rest: Any, **more: Any) -> Any:
        calls.append(name)
        if leader == "failing" and name == "finish":
            raise Refused(503, "not now")
        if leader == "older":
            body.pop("capacity", None)
        return await serve(dispatcher, name, body, *rest, **more)

    monkeypatch.setattr("p2p.worker.dispatcher_client.serve", serve_as_leader)
    client.update_capacity(ROOM)
    with pytest.raises(Refused) if leader == "failing" else nullcontext():
        assert await client.finish((end(first),)) == [None]
    assert [job["id"] for job in (await asking)[0]] == [second]
    await client._capacity_task
    assert calls == (["finish"] if leader == "current" else ["finish", "room"])


async def test_result_of_an_untrusted_node_cannot_carry_the_capacity_of_another(led: Boxes) -> None:
    body = {"items": [], "capacity": capacity_message(ROOM)}
    assert await serve(led.a.dispatcher, "finish", body, lambda: False, untrusted="other") == {"answers": []}
    assert WORKER not in led.a.dispatcher.rounds.capacities


async def test_claim_fails_with_503_without_a_leader(led: Boxes, client: DispatcherClient) -> None:
    client.update_capacity(ROOM)
    for leader in (
        KnownLeader(Term(9), None, None),
        KnownLeader(Term(10), NodeId("b"), "b:1"),
        KnownLeader(Term(11), NodeId("h"), None),
    ):
        led.b.leadership.leader = leader
        with pytest.raises(Refused, match="no leader is known") as error:
            await client.claim(WORKER, wait_seconds=30)
        assert error.value.status == 503


@pytest.mark.parametrize("successor", ["b", "c"], ids=["this node", "another"])
async def test_claim_parked_at_a_deposed_leader_is_interrupted_and_can_be_repeated(
    led: Boxes, client: DispatcherClient, successor: str
) -> None:
    client.update_capacity(ROOM)
    asking = asyncio.create_task(client.claim(WORKER, wait_seconds=30))
    while not led.a.dispatcher.rounds._parked:
        await asyncio.sleep(0.001)
    led.leader = None  # a does not know that it is deposed: its claim stays parked
    await led.elect(getattr(led, successor), heard_by="b c")
    with pytest.raises(OutcomeUnknown, match="does not lead any more"):
        await asking
    (job,) = await submitted(led)
    jobs, _ = await client.claim(WORKER, wait_seconds=30)
    assert [told["id"] for told in jobs] == [job]


async def test_deposed_leader_rejects_a_heartbeat(led: Boxes, client: DispatcherClient) -> None:
    led.depose()
    with pytest.raises(Refused) as error:
        await client.heartbeat(WORKER, [], first=False)
    assert error.value.status == 503


async def test_unknown_outcome_is_passed_on_to_the_worker(led: Boxes, client: DispatcherClient) -> None:
    (job,) = await submitted(led)
    led.inject(led.a, led.lost_and_deposed)
    with pytest.raises(OutcomeUnknown):
        await client.finish((end(job),))


class CannedPeerClient(PeerClient):
    """A peer client that returns or raises a fixed value."""

    def __init__(self, told: Any) -> None:
        self._told = told

    async def call(self, *_: Any, **__: Any) -> Any:
        if isinstance(self._told, Exception):
            raise self._told
        return self._told


@pytest.mark.parametrize("told", [None, [], {}, {"jobs": {}}, {"jobs": []}, "x"], ids=repr)
async def test_unreadable_response_is_an_unknown_outcome(led: Boxes, told: Any) -> None:
    client = DispatcherClient("b", led.b.dispatcher, led.b.leadership, CannedPeerClient(told))
    client.update_capacity(ROOM)
    with pytest.raises(OutcomeUnknown, match="cannot read"):
        await client.claim(WORKER, wait_seconds=0)


async def test_heartbeat_goes_to_a_leader_that_this_node_has_given_up(led: Boxes, client: DispatcherClient) -> None:
    assert led.b.leadership.lost(led.b.leadership.leader.term)
    assert await client.heartbeat(WORKER, [], first=False, whole=True) == ([], [])


async def test_claim_waits_at_a_slow_leader_that_was_given_up_until_it_has_a_successor(
    led: Boxes, client: DispatcherClient
) -> None:
    leader = led.b.leadership.leader
    led.b.peers.delays.responded(leader.address, 4)
    led.b.leadership.lost(leader.term)
    client.update_capacity(ROOM)
    asking = asyncio.create_task(client.claim(WORKER, wait_seconds=HUNG))
    while not (led.a.dispatcher.rounds._parked or asking.done()):
        await asyncio.sleep(0.001)
    led.leader = None  # a has lost power, and closes no connection
    await led.elect(led.c, heard_by="b c")
    with pytest.raises(OutcomeUnknown, match="does not lead any more"):
        await asking


async def test_failed_capacity_report_is_repeated_while_the_claim_waits(led: Boxes, client: DispatcherClient) -> None:
    (job,) = await submitted(led)
    client.update_capacity(NONE)
    asking = asyncio.create_task(client.claim(WORKER, wait_seconds=HUNG))
    while not led.a.dispatcher.rounds._parked:
        await asyncio.sleep(0.001)
    failures = [web.HTTPServiceUnavailable()]

    async def fail_once(request: web.Request) -> None:
        if failures:
            raise failures.pop()

    led.a.before = fail_once
    client.update_capacity(ROOM)
    jobs, _ = await asking
    assert [claimed["id"] for claimed in jobs] == [job]
    await client._capacity_task


@pytest.mark.parametrize(("life", "places"), [(1, 4), (2, 0)], ids=["overtaken", "after a restart"])
async def test_leader_keeps_the_newest_capacity(led: Boxes, life: int, places: int) -> None:
    for capacity in (ROOM._replace(life=1, serial=2), NONE._replace(life=life, serial=1)):
        await serve(led.a.dispatcher, "room", capacity_message(capacity), lambda: False)
    assert led.a.dispatcher.rounds.capacities[WORKER].max_jobs == places


async def test_delayed_heartbeat_releases_only_a_much_older_claim(led: Boxes, client: DispatcherClient) -> None:
    (job,) = await submitted(led)
    client.update_capacity(ROOM)
    await client.claim(WORKER, wait_seconds=0)
    leases = led.a.dispatcher.leases
    for age_ms, is_released in ((leases.lease_ms // 6, False), (leases.lease_ms // 2, True)):
        leases.by_job[job].renewed_at -= age_ms
        await client.heartbeat(WORKER, [], first=False, whole=True, is_delayed=True)
        assert any(isinstance(command, c.Release) for command in led.queue.commands) is is_released


async def test_cancelled_claim_gets_no_jobs(led: Boxes, client: DispatcherClient) -> None:
    client.update_capacity(ROOM)
    asking = asyncio.create_task(client.claim(WORKER, wait_seconds=30))
    while not led.a.dispatcher.rounds._parked:
        await asyncio.sleep(0.001)
    client.update_capacity(NONE)
    asking.cancel()
    assert isinstance((await asyncio.gather(asking, return_exceptions=True))[0], asyncio.CancelledError)
    client.update_capacity(ROOM)  # not sent, because no claim is parked
    assert client._capacity_task is None
    while led.a.dispatcher.rounds._parked:
        await submitted(led)
        await asyncio.sleep(0.001)
    assert led.a.dispatcher.leases.by_job == {}


# -- request bodies ----------------------------------------------------------------------------------------------------

GPUS = st.builds(
    GpuOffer,
    uuid=st.text(min_size=1, max_size=5),
    model=st.text(max_size=5),
    memory_mb=st.integers(0, 1 << 40),
    memory_free_mb=st.integers(0, 1 << 40),
    share_free=st.floats(0, 1),
    compute_capability=st.sampled_from(["8.0", "9.0"]),
)
OFFERS = st.builds(
    Offer,
    node=st.just("w"),
    cpus=st.floats(0, 1e6),
    memory_mb=st.integers(0, 1 << 40),
    disk_mb=st.integers(0, 1 << 40),
    gpus=st.lists(GPUS, max_size=2).map(tuple),
    labels=st.dictionaries(st.text(max_size=3), st.text(max_size=3), max_size=2),
)


@given(st.tuples(OFFERS, OFFERS, st.integers(0, 1 << 31)).map(lambda fields: WorkerCapacity(*fields)))
def test_capacity_round_trips(room: WorkerCapacity) -> None:
    assert unpack_capacity(pack_capacity(room)) == room
    beside = {"features", "arch", "unified_mb"}  # a leader rejects unknown fields inside the room
    assert {field.name for field in dataclasses.fields(Offer)} == set(pack_capacity(room)[0]) | beside
    spark = room._replace(free=replace(room.free, arch="aarch64", unified_mb=1), total=None)
    assert beside <= capacity_message(spark).keys()
    assert capacity_of(capacity_message(spark)) == spark


@given(st.builds(WorkerCapacity, OFFERS, OFFERS, st.integers(0, 1 << 31), serial=st.integers(min_value=1)))
def test_exclusive_gpus_are_named_beside_the_room(room: WorkerCapacity) -> None:
    divided = room._replace(
        free=replace(room.free, gpus=tuple(replace(gpu, alone=True) for gpu in room.free.gpus)), total=None
    )
    body = capacity_message(divided)
    assert len(body["room"]) == 3 and "alone" not in str(body["room"][0]["gpus"])
    assert capacity_of(body) == divided


def test_occupied_gpus_are_named_beside_the_room() -> None:
    gpus = (GpuOffer(uuid="G0", occupied="by ann"), GpuOffer(uuid="G1"))
    capacity = WorkerCapacity(Offer(node="w", gpus=gpus), None, 1)
    body = capacity_message(capacity)
    assert "occupied" not in str(body["room"])
    assert capacity_of(body) == capacity


@pytest.mark.parametrize(
    ("call", "body"),
    [
        ("claim", {}),
        ("claim", {"room": [], "worker": "w", "wait_seconds": 0}),
        ("claim", {"room": [1, 2, 3], "worker": "w", "wait_seconds": 0}),
        ("claim", {**capacity_message(NONE), "worker": "w", "wait_seconds": "x"}),
        ("claim", {**capacity_message(NONE), "worker": "w", "wait_seconds": float("nan")}),
        ("room", {"room": None}),
        ("heartbeat", {"worker": "w", "first": False, "beats": [[]]}),
        ("heartbeat", {"worker": "w", "first": False, "beats": [1]}),
        ("heartbeat", {"worker": "w"}),
        ("describe", {"keys": [["a"]]}),
        ("describe", {"keys": 3}),
        ("finish", {"items": [[1, 2]]}),
        ("finish", {}),
    ],
)
async def test_malformed_body_is_400(led: Boxes, call: str, body: dict[str, Any]) -> None:
    answer = await led.a.ask("POST", f"/peer/desk/{call}", body)
    assert answer.status == 400, answer
    assert led.queue.commands == []


async def test_unknown_call_is_404(led: Boxes) -> None:
    assert (await led.a.ask("POST", "/peer/desk/dance", {})).status == 404
    assert (await led.b.ask("POST", "/peer/desk/claim", {})).status == 503  # only the leader serves these calls


async def test_claim_wait_is_capped(led: Boxes, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("p2p.worker.dispatcher_client.MAX_WAIT_SECONDS", 0.01)
    body = {**capacity_message(NONE), "worker": "w", "wait_seconds": float("inf")}
    async with asyncio.timeout(HUNG):
        assert await serve(led.a.dispatcher, "claim", body, lambda: False) == {"jobs": [], "doomed": [], "mark": ""}


async def test_job_whose_claim_response_was_lost_is_released_and_claimed_again(
    led: Boxes, client: DispatcherClient
) -> None:
    """The leader failed after journaling the claim, so the next leader knows of it and the worker does not."""
    (job,) = await submitted(led)
    client.update_capacity(ROOM)
    led.inject(led.a, led.committed_and_deposed)
    with pytest.raises((OutcomeUnknown, Refused)):
        await client.claim(WORKER, wait_seconds=0)
    await led.elect(led.c)
    held = led.c.dispatcher.leases.by_job[job]
    assert await client.heartbeat(WORKER, [], first=False, whole=True) == ([], [])
    assert job in led.c.dispatcher.leases.by_job  # the response may still arrive
    held.renewed_at -= led.c.dispatcher.leases.lease_ms // 6
    await client.heartbeat(WORKER, [], first=False, whole=False)
    assert job in led.c.dispatcher.leases.by_job  # that heartbeat was partial
    await client.heartbeat(WORKER, [], first=False, whole=True)
    (release,) = (command for command in led.queue.commands if isinstance(command, c.Release))
    assert release.reason == "its worker never received it"
    jobs, _ = await client.claim(WORKER, wait_seconds=5)
    assert [(told["id"], told["attempt"]) for told in jobs] == [(job, 2)]
    record = (await led.c.ask("GET", f"/jobs/{job}")).body
    assert (record["state"], record["attempt"]) == ("claimed", 2)


async def test_former_leader_keeps_its_latest_cordon_or_drain_mark() -> None:
    """A mark from before it became leader may have been removed since."""

    async def nothing(worker: str, *, wait_seconds: float) -> tuple[list[Any], list[Any]]:
        return [], []

    placement = SimpleNamespace(claim=nothing, next_hosts=SimpleNamespace(has_hints=lambda worker: False))
    rounds = SimpleNamespace(unschedulable={}, route_checks=SimpleNamespace(take_summons=lambda worker: False))
    own: Any = SimpleNamespace(leads=True, rounds=rounds, placement=placement)
    unused: Any = None
    client = DispatcherClient("n1", own, unused, unused)
    client._mark = "draining"
    for said in ("", "cordoned"):
        own.leads, own.rounds.unschedulable = True, {"n1": said} if said else {}
        await client.claim("n1", wait_seconds=0)
        own.leads = False
        assert client.mark == said
