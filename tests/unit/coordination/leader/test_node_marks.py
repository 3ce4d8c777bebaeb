"""Cordons and drains of nodes: journaled, sent to the workers concerned, and enforced on attempts that do not end."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.leader.dispatcher import UNMOVED_SLACK_MS, Beat
from coordination.leader.leases import TELL_AGAIN_MS, ActivityReport, Notice
from coordination.leader.node_maintenance import LEAVING
from tests.support.patience import HUNG
from tests.unit.coordination.leader.harness import LeaderWithWorkers

GRACE = 30_000  # of a job that says nothing of it


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    """Two workers."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.hire("w", "v")
    yield leader
    leader.close()


def marks(leader: LeaderWithWorkers) -> dict[str, tuple[int, int, int, str]]:
    """(cordoned, draining, deadline, reason) by node."""
    return {
        m.node: (m.cordoned, m.draining, m.deadline_ms, m.reason) for m in leader.dispatcher.maintenance.marks.values()
    }


async def parked(leader: LeaderWithWorkers, worker: str) -> asyncio.Task[Any]:
    """A claim that waits for a minute."""
    claim = asyncio.create_task(leader.dispatcher.claim(worker, wait_seconds=60))
    async with asyncio.timeout(HUNG):
        while not leader.dispatcher.rounds.parked(worker):
            await asyncio.sleep(0)
    return claim


async def answer(claim: asyncio.Task[Any]) -> tuple[list[str], list[Notice]]:
    async with asyncio.timeout(HUNG):
        jobs, notices = await claim
    return [job["id"] for job in jobs], notices


async def claimed(leader: LeaderWithWorkers, worker: str, *jobs: str) -> None:
    """These jobs are given to the worker by its claim."""
    leader.submit(*jobs)
    given: list[str] = []
    while len(given) < len(jobs):
        given += (await answer(await parked(leader, worker)))[0]
    assert given == list(jobs)


# -- marks, and which nodes know of them ---------------------------------------------------------------------------


async def test_what_is_said_is_journaled_and_a_new_leader_knows_it(leader: LeaderWithWorkers) -> None:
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


async def test_cordon_and_drain_are_said_and_taken_back_each_by_itself(leader: LeaderWithWorkers) -> None:
    deadline = leader.clock.now + 5_000
    await leader.dispatcher.maintenance.mark("w", draining=True, deadline_ms=deadline, reason="1")
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="2")
    assert marks(leader) == {"w": (1, 1, deadline, "2")}
    await leader.dispatcher.maintenance.mark("w", draining=False, reason="3")
    assert marks(leader) == {"w": (1, 0, 0, "2")}
    mark = await leader.dispatcher.maintenance.mark("w", cordoned=False, reason="4")
    assert (mark, marks(leader), leader.dispatcher.rounds.unschedulable) == (None, {}, {})


async def test_a_claim_of_a_node_that_is_cordoned_is_answered_at_once(leader: LeaderWithWorkers) -> None:
    claim = await parked(leader, "w")
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="x")
    assert await answer(claim) == ([], [])
    assert leader.dispatcher.rounds.unschedulable["w"] == "cordoned", "which its answer says"
    claim = await parked(leader, "w")
    await leader.dispatcher.maintenance.mark("v", cordoned=True, reason="x")
    assert not claim.done(), "another's mark is none of its business"
    await leader.dispatcher.maintenance.mark("w", cordoned=False, reason="y")
    assert await answer(claim) == ([], [])


async def test_a_cordoned_node_gets_nothing_new_and_its_fellow_gets_it(leader: LeaderWithWorkers) -> None:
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


async def test_when_its_deadline_has_come_what_still_runs_is_asked_once_to_make_way(leader: LeaderWithWorkers) -> None:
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
    notices = [Notice("a", 1, "drained"), Notice("b", 1, "drained")]
    assert await answer(claim) == ([], notices), "it hears of it at once"
    asked_at = leader.dispatcher.leases.by_job["a"].preempted_at
    for _ in range(3):
        await leader.turn(1_000)
    assert leader.notices("w") == []
    assert leader.dispatcher.leases.by_job["a"].preempted_at == asked_at, "its grace does not begin anew"
    assert leader.notices("v") == []


async def test_an_order_is_told_again_after_a_while(leader: LeaderWithWorkers) -> None:
    leader.give("a", "w")
    await leader.dispatcher.maintenance.mark("w", draining=True, deadline_ms=leader.clock.now, reason="maintenance")
    await leader.turn()
    assert leader.notices("w") == [Notice("a", 1, "drained")]
    leader.clock.advance(TELL_AGAIN_MS - 1)
    assert leader.notices("w") == []
    leader.clock.advance(1)
    assert leader.notices("w") == [Notice("a", 1, "drained")]
    assert leader.notices("w") == []
    assert TELL_AGAIN_MS == 5_000


async def test_who_does_not_obey_within_its_grace_and_a_minute_is_released(leader: LeaderWithWorkers) -> None:
    await claimed(leader, "w", "a", "b")
    leader.give("elsewhere", "v")
    await leader.dispatcher.maintenance.mark("w", draining=True, deadline_ms=leader.clock.now, reason="maintenance")
    await leader.turn()
    assert len(leader.notices("w")) == 2
    leader.attempts["b"] = 1
    leader.end("b", "w", ok=False, cause="drained")  # obeys
    await leader.turn(GRACE + UNMOVED_SLACK_MS - 1)
    assert sorted(leader.dispatcher.leases.by_job) == ["a", "elsewhere"]
    await leader.turn(1)
    await asyncio.sleep(0)
    assert sorted(leader.dispatcher.leases.by_job) == ["elsewhere"]
    record = leader.reader.job("a")
    assert record is not None
    assert (record["state"], record["failed_attempts"]) == ("pending", 0), "no attempt is spent"
    assert record["reason"] == "released: it did not make way when it was asked to"
    assert Notice("a", 1) in leader.notices("w"), "and its worker is told to end it"
    assert UNMOVED_SLACK_MS == 60_000


# -- a machine that is taken away, and comes back --------------------------------------------------------------------


async def back(leader: LeaderWithWorkers, worker: str, *attempts: tuple[str, int]) -> None:
    beats = [Beat(ActivityReport(job, attempt), None) for job, attempt in attempts]
    await leader.dispatcher.heartbeat(worker, beats, first=True)


async def test_a_node_that_leaves_hands_its_jobs_on_in_time_and_is_taken_back(leader: LeaderWithWorkers) -> None:
    leader.give("a", "w")
    await leader.dispatcher.leave("w", 110)
    assert marks(leader) == {"w": (0, 1, leader.clock.now + 110_000, LEAVING)}
    assert leader.notices("w") == []
    await leader.turn(110_000)
    assert leader.notices("w") == [Notice("a", 1, "drained")]
    await leader.dispatcher.heartbeat("w", [Beat(ActivityReport("a", 1), None)], first=False)
    assert "w" in marks(leader), "it is still on its way"
    await back(leader, "w", ("a", 1))
    assert marks(leader) == {}


async def test_without_any_notice_its_jobs_are_asked_at_once(leader: LeaderWithWorkers) -> None:
    leader.give("a", "w")
    await leader.dispatcher.leave("w", 0)
    assert leader.notices("w") == [Notice("a", 1, "drained")]


@pytest.mark.parametrize("times", [1, 2])
async def test_a_cordon_outlives_a_leave(leader: LeaderWithWorkers, times: int) -> None:
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="loose cable")
    for _ in range(times):
        await leader.dispatcher.leave("w", 1)
    assert marks(leader)["w"][:2] == (1, 1)
    await back(leader, "w")
    assert marks(leader) == {"w": (1, 0, 0, "loose cable")}


async def test_an_operators_drain_outlives_a_leave(leader: LeaderWithWorkers) -> None:
    await leader.dispatcher.maintenance.mark("w", draining=True, reason="maintenance")
    await leader.dispatcher.leave("w", 1)
    await back(leader, "w")
    assert marks(leader)["w"][1::2] == (1, "maintenance")


async def test_an_operators_drain_is_not_taken_back_by_a_restart(leader: LeaderWithWorkers) -> None:
    await leader.dispatcher.maintenance.mark("w", draining=True, reason="maintenance")
    await back(leader, "w")
    assert marks(leader)["w"][1::2] == (1, "maintenance")
