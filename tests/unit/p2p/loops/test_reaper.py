"""When the leader reaps attempts, and when it must first allow for its own pause."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport
from p2p.loops.job_reaper import JobReaperLoop
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import LEASE


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    """A leader with one job on a worker that has just sent a heartbeat."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.give("a", "w")
    yield leader
    leader.close()


async def test_leader_that_was_frozen_reaps_no_jobs(leader: LeaderWithWorkers) -> None:
    """Its workers sent heartbeats that it could not receive."""
    reaper = JobReaperLoop(leader.dispatcher)
    await reaper.turn()
    leader.clock.advance(2 * LEASE)
    await reaper.turn()
    assert reaper.stats["jobs_reaped"] == 0


async def test_a_worker_that_is_silent_for_a_lease_loses_its_job(leader: LeaderWithWorkers) -> None:
    reaper = JobReaperLoop(leader.dispatcher)
    for _ in range(LEASE // 5_000):
        assert reaper.stats["jobs_reaped"] == 0
        await reaper.turn()
        leader.clock.advance(5_000)
    await reaper.turn()
    assert reaper.stats["jobs_reaped"] == 1


@pytest.mark.parametrize("then", ["the same leader", "another leader"])
@pytest.mark.parametrize(("limit", "reaped"), [({"timeout_seconds": 6 * 3_600}, 0), ({}, 1)], ids=["own limit", "none"])
async def test_inactive_job_with_a_time_limit_is_not_reaped(
    leader: LeaderWithWorkers, limit: dict[str, float], reaped: int, then: str
) -> None:
    """It may be waiting for a licence or another machine. Only jobs without a limit are reaped for inactivity."""
    body = {"command": ["sleep", "20000"], **limit}
    (job,) = (await leader.dispatcher.submitter.submit([body], batch=False, key="", digest=""))["ids"]
    leader.add_workers("v")
    await leader.dispatcher.placement.claim("v", wait_seconds=0)
    silent = [Beat(ActivityReport(job, 1, cpu_seconds=0.0, output_bytes=0), leader.clock.now)]
    await leader.dispatcher.heartbeats.receive("v", silent, first=False)
    if then == "another leader":
        await leader.dispatcher.begin_term()
    for _ in range(2):
        leader.clock.advance(3_700_000)
        await leader.dispatcher.heartbeats.receive("v", silent, first=False)
    verdicts = JobReaperLoop(leader.dispatcher).verdicts()
    assert [verdict.cause for verdict in verdicts if verdict.lease.job == job] == ["no_sign_of_life"] * reaped
