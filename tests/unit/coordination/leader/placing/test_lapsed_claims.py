"""A claim whose lease lapsed may have started. It counts if it was the last attempt, and its worker can resume it."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport, AttemptId
from coordination.queue import commands as c
from tests.unit.coordination.drive import T0, new_job
from tests.unit.coordination.leader.test_new_leader import LEASE, LocalLeader, leading

STARTED = T0 + 5
RUNNING, NOT_STARTED = Beat(ActivityReport("job", 1), STARTED), Beat(ActivityReport("job", 1), None)
NOTHING_TO_KILL: tuple[list[AttemptId], list[AttemptId]] = ([], [])


class Leader(LocalLeader):
    """A leader with one job, claimed by worker "w"."""

    async def claim(self, max_attempts: int = 1) -> None:
        self.apply(c.Submit(T0, (new_job("job", max_attempts=max_attempts, backoff_ms=0),), "", ""))
        await self.dispatcher.propose(c.Claim(T0, "w", (c.Pick(1, '["GPU-1"]'),)))

    async def lapse(self) -> None:
        self.clock.advance(LEASE)
        assert await self.dispatcher.attempts.expire(self.dispatcher.leases.lapsed(self.clock.mono)) == 1

    async def heartbeat(self, *beats: Beat, first: bool = False) -> tuple[list[AttemptId], list[AttemptId]]:
        return await self.dispatcher.heartbeats.receive("w", list(beats), first=first, whole=True)

    async def finish(self, cause: str = "exit") -> Any:
        ok = cause == "exit"
        result = c.AttemptDone("job", 1, "w", ok, None, None if ok else cause, 0, True, STARTED, cause)
        return (await self.dispatcher.results.finish((result,)))[0]

    @property
    def job(self) -> dict[str, Any]:
        record = self.reader.job("job")
        assert record is not None
        return record

    @property
    def summary(self) -> tuple[str, int, int]:
        """The job's state, its newest attempt, and how many attempts it has spent."""
        return self.job["state"], self.job["attempt"], self.job["failed_attempts"]


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as leader:
        yield leader
        await asyncio.sleep(0)


async def test_job_with_one_attempt_fails_when_its_claim_lapses(leader: Leader):
    await leader.claim()
    await leader.lapse()
    assert leader.summary == ("failed", 1, 1)
    assert "the job may have started there" in leader.job["error"]


@pytest.mark.parametrize(("max_attempts", "expected"), [(2, ("failed", 2, 2)), (3, ("pending", 2, 1))])
async def test_lapsed_claim_is_spent_only_as_the_last_attempt(
    leader: Leader, max_attempts: int, expected: tuple[str, int, int]
):
    await leader.claim(max_attempts)
    await leader.finish("timeout")
    await leader.dispatcher.propose(c.Claim(T0, "w", (c.Pick(1, None),)))
    await leader.lapse()
    assert leader.summary == expected
    await leader.heartbeat(Beat(ActivityReport("job", 2), STARTED))
    assert leader.summary == ("running", 2, 1), "the earlier failure is not refunded"


async def test_lapsed_claim_of_a_gang_spends_an_attempt(leader: Leader):
    leader.apply(c.Submit(T0, (new_job("job", max_attempts=1, requires='{"nodes":2}'),), "", ""))
    await leader.dispatcher.propose(c.ClaimGang(T0, 1, (c.Place("w", None), c.Place("v", None))))
    await leader.lapse()
    assert leader.summary == ("failed", 1, 1)
    await leader.dispatcher.begin_term()
    assert await leader.heartbeat(RUNNING) != NOTHING_TO_KILL, "one member cannot resume a gang"
    assert leader.summary == ("failed", 1, 1)


@pytest.mark.parametrize("max_attempts", [1, 2])
@pytest.mark.parametrize("new_term", [False, True], ids=["same-leader", "next-leader"])
@pytest.mark.parametrize("beats", [[RUNNING], [NOT_STARTED, RUNNING]], ids=["started", "starts-later"])
async def test_returning_worker_keeps_its_attempt(leader: Leader, max_attempts: int, new_term: bool, beats: list[Beat]):
    await leader.claim(max_attempts)
    await leader.lapse()
    if new_term:
        await leader.dispatcher.begin_term()
    for beat in beats:
        assert await leader.heartbeat(beat) == NOTHING_TO_KILL
        assert leader.summary == ("running" if beat is RUNNING else "claimed", 1, 0)
    assert not leader.dispatcher.leases.take_notices("w", leader.clock.mono)
    assert (leader.job["started_at"], leader.job["gpus"], leader.job["error"]) == (STARTED / 1000, ["GPU-1"], None)
    assert await leader.finish() is None
    assert leader.summary == ("completed", 1, 0)


@pytest.mark.parametrize("beats", [[], [RUNNING]], ids=["start-unreported", "start-reported"])
async def test_result_counts_if_it_arrives_before_the_first_heartbeat(leader: Leader, beats: list[Beat]):
    await leader.claim()
    await leader.heartbeat(*beats)
    await leader.lapse()
    assert await leader.finish() is None
    assert leader.summary == ("completed", 1, 0)


async def test_returning_worker_loses_its_attempt_once_another_has_started(leader: Leader):
    await leader.claim(max_attempts=2)
    await leader.lapse()
    await leader.dispatcher.propose(c.Claim(T0, "other", (c.Pick(1, None),)))
    assert await leader.heartbeat(RUNNING) == ([AttemptId("job", 1)], [])
    assert (await leader.finish()).status == 409
    assert leader.summary == ("claimed", 2, 0)


async def test_attempt_is_refunded_if_the_returning_worker_never_received_it(leader: Leader):
    await leader.claim()
    await leader.lapse()
    await leader.heartbeat()
    assert leader.summary == ("claimed", 1, 0), "the response to the claim may still arrive"
    leader.clock.advance(LEASE // 2)
    await leader.heartbeat()
    assert leader.summary == ("pending", 1, 0)


@pytest.mark.parametrize("reason", ["restarted", "killed-the-job", "start-was-recorded"])
async def test_attempt_is_not_refunded_if_it_may_have_run(leader: Leader, reason: str):
    await leader.claim()
    if reason == "start-was-recorded":  # but the leader has not seen its event yet
        begin = c.Begin(T0, "w", (c.Began("job", 1, T0),))
        leader.state.apply_batch([(leader.state.applied_index + 1, 1, c.encode(begin))])
    await leader.lapse()
    if reason == "killed-the-job":
        await leader.finish("lease_lost")
    await leader.heartbeat(first=reason == "restarted")
    leader.clock.advance(LEASE // 2)
    await leader.heartbeat()
    assert leader.summary == ("failed", 1, 1)


async def test_claim_that_a_responsive_worker_never_starts_spends_no_attempt(leader: Leader):
    await leader.claim()
    await leader.heartbeat(NOT_STARTED)
    await leader.dispatcher.attempts.expire(leader.dispatcher.leases.never_started(leader.clock.now, 0))
    assert leader.summary == ("pending", 1, 0)


@pytest.mark.parametrize(("beat", "expected"), [(NOT_STARTED, ("pending", 1, 0)), (RUNNING, ("failed", 1, 1))])
async def test_attempt_missing_after_a_restart_is_spent_only_if_it_had_started(
    leader: Leader, beat: Beat, expected: tuple[str, int, int]
):
    await leader.claim()
    await leader.heartbeat(beat)
    await leader.heartbeat(first=True)
    assert leader.summary == expected
