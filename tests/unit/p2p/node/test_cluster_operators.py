"""The operators' Python API inside a follower reaches the leader, or reports that there is none."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from config.settings import build
from coordination import live as live
from coordination.answers import Answer
from coordination.errors import InvalidInput, Refused
from coordination.unified_queue_populator import get_queue_populator
from coordination.work_queue import get_work_queue
from p2p.cluster.leader_tracker import KnownLeader
from p2p.node.serving import backend_for
from p2p.system.ids import NodeId, Term
from tests.unit.p2p.api.boxes import TOKEN, Box, Boxes, boxes

TOKENED = {"Authorization": f"Bearer {TOKEN}"}


@pytest.fixture
async def led(tmp_path: Path) -> AsyncIterator[Boxes]:
    async with boxes(tmp_path, token=TOKEN) as made:
        await made.elect(made.a)
        yield made


def inside(box: Box, *, alone: bool = False) -> live.LiveBackend:
    """Return the live backend of `box`, with a real node's routing of calls."""
    node: Any = SimpleNamespace(
        dispatcher=box.dispatcher,
        leadership=box.leadership,
        settings=build({"node_id": box.name, "host": "127.0.0.1", "data_dir": "d", "auth_token": TOKEN}),
        cluster=SimpleNamespace(is_sole_voter=lambda: alone),
        client_tls=None,
        peers=box.context.peers,
        token=box.context.token,
    )
    loop = asyncio.get_running_loop()
    return live.LiveBackend(box.operations, elsewhere=lambda operation: backend_for(node, loop, operation))


@pytest.fixture
def around(led: Boxes) -> Any:
    """A function that makes this process act as the given node."""

    def be(box: Box, **how: Any) -> None:
        live.set_live(inside(box, **how))

    yield be
    live.set_live(None)


async def off_the_loop(call: Callable[[], Any]) -> Any:
    return await asyncio.to_thread(call)


async def test_calls_inside_a_follower_reach_the_leader(led: Boxes, around: Any) -> None:
    around(led.b)
    queue = get_work_queue()
    job = await off_the_loop(lambda: queue.add_job(command=["true"]))
    assert led.jobs() == [job]
    assert (await off_the_loop(lambda: queue.get_job(job))).state == "pending"
    assert (await off_the_loop(lambda: queue.cancel_job(job))).state == "cancelled"
    assert await off_the_loop(queue.get_stuck_jobs) == []
    assert await off_the_loop(lambda: get_queue_populator().populate_all_queues(force=True)) == 0
    assert {path.partition("?")[0] for _, path in led.a.asked} >= {"/jobs", "/work_queue/stuck", "/populator/populate"}
    assert led.b.asked == []  # the follower sends no requests to itself


async def test_follower_gets_leader_only_state_from_the_leader(led: Boxes, around: Any) -> None:
    """A follower has no leases, so its own state would show no stuck jobs and no active workers."""
    around(led.b)
    await led.a.dispatcher.heartbeats.receive("w", [], first=False)
    assert led.b.dispatcher.leases.seen_at == {}
    workers = await off_the_loop(get_work_queue().get_active_workers)
    assert [worker["node"] for worker in workers] == ["w"]


@pytest.mark.parametrize("operation", sorted(set(live.ROUTES) - live.NODE_OPERATIONS))
async def test_operation_fails_with_503_without_a_leader(led: Boxes, operation: str) -> None:
    backend = inside(led.b)
    for leader in (
        KnownLeader(Term(9), None, None),
        KnownLeader(Term(9), NodeId("b"), "b:1"),
        KnownLeader(Term(9), NodeId("h"), None),
    ):
        led.b.leadership.leader = leader
        with pytest.raises(Refused) as error:
            backend.call(operation)
        assert error.value.status == 503


@pytest.mark.parametrize("operation", sorted(live.NODE_OPERATIONS))
async def test_node_operations_are_not_forwarded(led: Boxes, operation: str) -> None:
    assert backend_for(SimpleNamespace(), None, operation) is None  # type: ignore[arg-type]


async def test_leader_runs_operations_locally(led: Boxes, around: Any) -> None:
    around(led.a)
    job = await off_the_loop(lambda: get_work_queue().add_job(command=["true"]))
    assert led.jobs() == [job]
    assert led.a.asked == []


async def test_write_from_the_leaders_event_loop_is_rejected(led: Boxes) -> None:
    """It would block the loop that talks to the other voters, so nothing would commit and the leader would be
    deposed."""
    backend = inside(led.a)
    with pytest.raises(Refused, match="from a thread") as error:
        backend.call("submit", body={"command": ["true"]})
    assert (error.value.status, led.jobs()) == (503, [])
    assert isinstance(backend.call("stuck"), Answer)  # reads need no other node


async def test_a_cluster_of_one_may_write_from_its_own_loop(led: Boxes) -> None:
    inside(led.a, alone=True).call("submit", body={"command": ["true"]})
    assert len(led.jobs()) == 1


@pytest.mark.parametrize("asked", ["a", "b"])
async def test_many_jobs_are_submitted_listed_and_waited_for(led: Boxes, around: Any, asked: str) -> None:
    around(getattr(led, asked))
    queue = get_work_queue()
    jobs = [{"command": ["true"], "group": "sweep"}, {"command": ["true"], "depends_on": ["#0"]}]
    first, second = await off_the_loop(lambda: queue.add_jobs(jobs))
    assert [job["id"] for job in await off_the_loop(queue.list_jobs)] == [second, first]
    assert [job["id"] for job in await off_the_loop(lambda: queue.list_jobs(group="sweep"))] == [first]
    assert len(await off_the_loop(lambda: queue.list_jobs(limit=1))) == 1
    with pytest.raises(TimeoutError, match="is pending after 0 s"):
        await off_the_loop(lambda: queue.wait(first, 0))
    await off_the_loop(lambda: queue.cancel_job(first))
    assert (await off_the_loop(lambda: queue.wait(second))).state == "cancelled"
    with pytest.raises((InvalidInput, Refused), match="no such"):
        await off_the_loop(lambda: queue.list_jobs(colour="red"))
