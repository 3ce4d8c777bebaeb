"""Placement while exited attempts store their files (`coordination.leader.term.leases.Exit`)."""

from __future__ import annotations

import asyncio
from dataclasses import replace

import msgpack
import pytest

from coordination.jobs.lane import LaneKey, lane_text
from coordination.leader.term.leases import Exit
from coordination.leader.term.rounds import WorkerCapacity
from coordination.leader.untrusted.capacity import checked
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.scheduling.fit import GpuOffer
from p2p.worker.dispatcher_client import capacity_message, capacity_of
from tests.support.patience import HUNG
from tests.unit.coordination.drive import T0
from tests.unit.coordination.leader.placing.test_rounds import Workers
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.scheduling.virtual_cluster import box

GPU = '{"gpus":1}'
TREE = Outputs("a" * 64, 400, 2)


@pytest.fixture
async def leader(tmp_path):
    async with leading(Workers(str(tmp_path / "state.db"))) as made:
        yield made


def claim(leader, worker, *exits):
    """The claim of a worker that has one GPU, and no process on it."""
    offer = box(worker, gpus=1)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8, exits=exits))
    return asyncio.ensure_future(leader.dispatcher.placement.claim(worker, wait_seconds=60))


async def start(leader, job, worker="w", **fields):
    leader.submit(job, **{"requires": GPU, **fields})
    assert await leader.given(claim(leader, worker)) == [job]
    leader.apply(c.Begin(leader.clock.now, worker, (c.Began(job, 1, leader.clock.now),)))


@pytest.mark.parametrize("is_new_leader", [False, True])
async def test_next_job_gets_the_gpu_of_a_job_that_still_stores_its_files(leader, is_new_leader):
    await start(leader, "a")
    leader.submit("b", "c", requires=GPU)
    if is_new_leader:
        await leader.dispatcher.begin_term()
    assert await leader.given(claim(leader, "w", Exit("a", 1))) == ["b"]
    assert leader.reader.job("a")["state"] == "running"

    await leader.dispatcher.results.finish((c.AttemptDone("a", 1, "w", True, None, None, 0, True, T0, "exit"),))
    waiting = claim(leader, "w", Exit("a", 1))
    await leader.parked(1)
    assert not waiting.done(), "the GPU was freed twice"
    assert leader.reader.job("a")["state"] == "completed"
    waiting.cancel()


@pytest.mark.parametrize("exit", [Exit("a", 1, holds_resources=True), Exit("a", 2), Exit("other", 1)])
async def test_gpu_stays_taken_unless_its_own_attempt_releases_it(leader, exit):
    await start(leader, "a")
    leader.submit("b", requires=GPU)
    waiting = claim(leader, "w", exit)
    await leader.parked(1)
    assert not waiting.done()
    waiting.cancel()


async def test_exit_frees_the_quota_for_a_job_on_another_worker(leader):
    leader.dispatcher.placement.set_quotas(1, {"ann": {"gpus": 1}})
    requires = lane_text({"gpus": 1}, LaneKey("default", "command", 0, True, user="ann"))
    await start(leader, "a", requires=requires)
    leader.submit("b", requires=requires)
    other = claim(leader, "v")
    await leader.parked(1)
    assert not other.done()
    offer = box("w", gpus=1)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8, exits=(Exit("a", 1),)))
    assert await leader.given(other) == ["b"]


async def test_urgent_job_starts_before_its_victim_is_stored_and_the_victim_waits_for_its_result(leader):
    await start(leader, "low", priority=10)
    leader.submit("urgent", requires=GPU, priority=90)
    waiting = claim(leader, "w")
    await leader.parked(1)
    leader.clock.advance(5_000)
    await leader.dispatcher.placement.tick()
    async with asyncio.timeout(HUNG):
        assert [notice.job for notice in (await waiting)[1]] == ["low"]
    assert await leader.given(claim(leader, "w", Exit("low", 1))) == ["urgent"]
    assert not leader.dispatcher.rounds.planner.reservations

    idle = claim(leader, "v")
    await leader.parked(1)
    assert not idle.done()
    await leader.dispatcher.results.finish((c.AttemptDone("low", 1, "w", False, None, "", 143, True, T0, "preempted"),))
    assert await leader.given(idle) == ["low"]


async def test_each_member_of_a_gang_frees_only_its_own_node(leader):
    leader.submit("gang", requires='{"gpus":1,"nodes":2}')
    for claimed in [claim(leader, "v"), claim(leader, "w")]:
        assert await leader.given(claimed) == ["gang"]
    leader.submit("b", "c", requires=GPU)
    busy = claim(leader, "v")
    assert await leader.given(claim(leader, "w", exit := Exit("gang", 1, 1))) == ["b"]
    await leader.parked(1)
    assert not busy.done()
    assert leader.dispatcher.rounds.exits_of("gang") == {"w": exit}
    busy.cancel()


async def test_gang_is_not_blamed_for_the_failed_gpu_of_a_member_that_has_exited(leader):
    leader.submit("gang", requires='{"gpus":1,"nodes":2}')
    for claimed in [claim(leader, "v"), claim(leader, "w")]:
        await leader.given(claimed)
    offer = replace(box("w"), gpus=(GpuOffer(uuid="w-0", healthy=False),))
    leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8, exits=(Exit("gang", 1, 1, ("w-0",)),)))
    await leader.dispatcher.results.finish((c.AttemptDone("gang", 1, "v", False, None, "", 1, True, T0, "exit"),))
    assert leader.reader.job("gang")["reason"] == "retry: gpu_failed"


def test_exits_reach_another_node_but_an_untrusted_one_names_no_trees():
    exit = Exit("a", 1, 0, ("w-0",), outputs=TREE.packed(TREE))
    sent = WorkerCapacity(box("w"), None, 8, exits=(exit,), disk_room=0)
    received = capacity_of(msgpack.unpackb(msgpack.packb(capacity_message(sent)), use_list=False))
    assert (received.exits, checked(received, {}).disk_room) == ((exit,), 0)
    assert checked(received, {}).exits == (Exit("a", 1, 0, ("w-0",)),)
