"""Cordons and drains are journaled, sent to the affected workers, and enforced on attempts that keep running."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.node_maintenance import LEAVING
from coordination.leader.placing.placement import UNMOVED_SLACK_MS
from coordination.leader.term.leases import TELL_AGAIN_MS, ActivityReport, StopNotice
from tests.support.patience import HUNG
from tests.unit.coordination.leader.harness import LeaderWithWorkers

GRACE = 30_000  # the default grace period


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    """Two workers."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.add_workers("w", "v")
    yield leader
    leader.close()


def marks(leader: LeaderWithWorkers) -> dict[str, tuple[int, int, int, str]]:
    """(cordoned, draining, deadline, reason) by node."""
    return {
        m.node: (m.cordoned, m.draining, m.deadline_ms, m.reason) for m in leader.dispatcher.maintenance.marks.values()
    }


async def parked(leader: LeaderWithWorkers, worker: str) -> asyncio.Task[Any]:
    """Start a claim and wait until it is parked."""
    claim = asyncio.create_task(leader.dispatcher.placement.claim(worker, wait_seconds=60))
    async with asyncio.timeout(HUNG):
        while not leader.dispatcher.rounds.parked(worker):
            await asyncio.sleep(0)
    return claim


async def answer(claim: asyncio.Task[Any]) -> tuple[list[str], list[StopNotice]]:
    async with asyncio.timeout(HUNG):
        jobs, notices = await claim
    return [job["id"] for job in jobs], notices


async def claimed(leader: LeaderWithWorkers, worker: str, *jobs: str) -> None:
    """Submit the jobs and let the worker claim them."""
    leader.submit(*jobs)
    given: list[str] = []
    while len(given) < len(jobs):
        given += (await answer(await parked(leader, worker)))[0]
    assert given == list(jobs)


# -- marks and their delivery ------------------------------------------------------------------------------------------


async def test_marks_are_journaled_and_known_to_a_new_leader(leader: LeaderWithWorkers) -> None:
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="loose cable")
    await leader.dispatcher.maintenance.mark(
        "v", draining=True, deadline_ms=leader.clock.now + 5_000, reason="maintenance"
    )
    assert marks(leader) == {
        "w": (1, 0, 0, "loose cable"),
        "v": (0, 1, leader.clock.now + 5_000, "maintenance"),
    }
    leader.dispatcher.end_term()
    successor = leader.successor()
    await successor.begin_term()
    assert successor.maintenance.marks == leader.dispatcher.maintenance.marks
    assert successor.rounds.unschedulable == {"w": "cordoned", "v": "draining"}
    successor.end_term()


async def test_cordon_and_drain_are_set_and_cleared_independently(leader: LeaderWithWorkers) -> None:
    deadline = leader.clock.now + 5_000
    await leader.dispatcher.maintenance.mark("w", draining=True, deadline_ms=deadline, reason="1")
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="2")
    assert marks(leader) == {"w": (1, 1, deadline, "2")}
    await leader.dispatcher.maintenance.mark("w", draining=False, reason="3")
    assert marks(leader) == {"w": (1, 0, 0, "2")}
    mark = await leader.dispatcher.maintenance.mark("w", cordoned=False, reason="4")
    assert (mark, marks(leader), leader.dispatcher.rounds.unschedulable) == (None, {}, {})


async def test_parked_claim_returns_when_its_nodes_mark_changes(leader: LeaderWithWorkers) -> None:
    claim = await parked(leader, "w")
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="x")
    assert await answer(claim) == ([], [])
    assert leader.dispatcher.rounds.unschedulable["w"] == "cordoned", "the response reports the mark"
    claim = await parked(leader, "w")
    await leader.dispatcher.maintenance.mark("v", cordoned=True, reason="x")
    assert not claim.done(), "another node's mark does not affect it"
    await leader.dispatcher.maintenance.mark("w", cordoned=False, reason="y")
    assert await answer(claim) == ([], [])


async def test_new_jobs_go_to_other_nodes_while_one_is_cordoned(leader: LeaderWithWorkers) -> None:
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="x")
    barred, open_ = await parked(leader, "w"), await parked(leader, "v")
    leader.submit("a")
    assert await answer(open_) == (["a"], [])
    leader.submit("b")
    await leader.turn()
    assert not barred.done()
    await leader.dispatcher.maintenance.mark("w", cordoned=False, reason="y")
    assert await answer(barred) == ([], [])
    assert await answer(await parked(leader, "w")) == (["b"], [])


# -- drains ----------------------------------------------------------------------------------------------------------


async def test_a_drain_without_a_deadline_lets_jobs_finish(leader: LeaderWithWorkers) -> None:
    leader.give("a", "w")
    await leader.dispatcher.maintenance.mark("w", draining=True, reason="maintenance")
    await leader.turn(3_600_000)
    assert leader.notices("w") == []


async def test_running_jobs_are_preempted_once_at_the_drain_deadline(leader: LeaderWithWorkers) -> None:
    leader.give("a", "w")
    leader.give("b", "w")
    leader.give("elsewhere", "v")
    await leader.dispatcher.maintenance.mark(
        "w", draining=True, deadline_ms=leader.clock.now + 1_000, reason="maintenance"
    )
    await leader.turn(999)
    assert leader.notices("w") == []
    claim = await parked(leader, "w")
    await leader.turn(1)
    notices = [StopNotice("a", 1, "drained"), StopNotice("b", 1, "drained")]
    assert await answer(claim) == ([], notices), "the worker is notified immediately"
    asked_at = leader.dispatcher.leases.by_job["a"].preempted_at
    for _ in range(3):
        await leader.turn(1_000)
    assert leader.notices("w") == []
    assert leader.dispatcher.leases.by_job["a"].preempted_at == asked_at, "the grace period does not restart"
    assert leader.notices("v") == []


async def test_drain_notice_is_repeated_after_an_interval(leader: LeaderWithWorkers) -> None:
    leader.give("a", "w")
    await leader.dispatcher.maintenance.mark("w", draining=True, deadline_ms=leader.clock.now, reason="maintenance")
    await leader.turn()
    assert leader.notices("w") == [StopNotice("a", 1, "drained")]
    leader.clock.advance(TELL_AGAIN_MS - 1)
    assert leader.notices("w") == []
    leader.clock.advance(1)
    assert leader.notices("w") == [StopNotice("a", 1, "drained")]
    assert leader.notices("w") == []
    assert TELL_AGAIN_MS == 5_000


async def test_job_that_ignores_the_drain_is_released_after_its_grace_and_a_minute(leader: LeaderWithWorkers) -> None:
    await claimed(leader, "w", "a", "b")
    leader.give("elsewhere", "v")
    await leader.dispatcher.maintenance.mark("w", draining=True, deadline_ms=leader.clock.now, reason="maintenance")
    await leader.turn()
    assert len(leader.notices("w")) == 2
    leader.attempts["b"] = 1
    leader.end("b", "w", ok=False, cause="drained")  # this job complies
    await leader.turn(GRACE + UNMOVED_SLACK_MS - 1)
    assert sorted(leader.dispatcher.leases.by_job) == ["a", "elsewhere"]
    await leader.turn(1)
    await asyncio.sleep(0)
    assert sorted(leader.dispatcher.leases.by_job) == ["elsewhere"]
    record = leader.reader.job("a")
    assert record is not None
    assert (record["state"], record["failed_attempts"]) == ("pending", 0), "no attempt is spent"
    assert record["reason"] == "released: it did not stop when it was preempted"
    assert StopNotice("a", 1) in leader.notices("w"), "its worker is ordered to kill it"
    assert UNMOVED_SLACK_MS == 60_000


# -- a node that leaves and returns ------------------------------------------------------------------------------------


async def back(leader: LeaderWithWorkers, worker: str, *attempts: tuple[str, int]) -> None:
    beats = [Beat(ActivityReport(job, attempt), None) for job, attempt in attempts]
    await leader.dispatcher.heartbeats.receive(worker, beats, first=True)


async def test_leaving_node_is_drained_at_its_deadline_and_undrained_on_restart(leader: LeaderWithWorkers) -> None:
    leader.give("a", "w")
    await leader.dispatcher.placement.leave("w", 110)
    assert marks(leader) == {"w": (0, 1, leader.clock.now + 110_000, LEAVING)}
    assert leader.notices("w") == []
    await leader.turn(110_000)
    assert leader.notices("w") == [StopNotice("a", 1, "drained")]
    await leader.dispatcher.heartbeats.receive("w", [Beat(ActivityReport("a", 1), None)], first=False)
    assert "w" in marks(leader), "the node is still leaving"
    await back(leader, "w", ("a", 1))
    assert marks(leader) == {}


async def test_leave_without_notice_preempts_jobs_immediately(leader: LeaderWithWorkers) -> None:
    leader.give("a", "w")
    await leader.dispatcher.placement.leave("w", 0)
    assert leader.notices("w") == [StopNotice("a", 1, "drained")]


@pytest.mark.parametrize("times", [1, 2])
async def test_a_cordon_outlives_a_leave(leader: LeaderWithWorkers, times: int) -> None:
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="loose cable")
    for _ in range(times):
        await leader.dispatcher.placement.leave("w", 1)
    assert marks(leader)["w"][:2] == (1, 1)
    await back(leader, "w")
    assert marks(leader) == {"w": (1, 0, 0, "loose cable")}


async def test_an_operators_drain_outlives_a_leave(leader: LeaderWithWorkers) -> None:
    await leader.dispatcher.maintenance.mark("w", draining=True, reason="maintenance")
    await leader.dispatcher.placement.leave("w", 1)
    await back(leader, "w")
    assert marks(leader)["w"][1::2] == (1, "maintenance")


async def test_operators_drain_survives_a_restart(leader: LeaderWithWorkers) -> None:
    await leader.dispatcher.maintenance.mark("w", draining=True, reason="maintenance")
    await back(leader, "w")
    assert marks(leader)["w"][1::2] == (1, "maintenance")
