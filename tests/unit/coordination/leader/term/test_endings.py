"""A job's next attempt starts only after the previous one has stopped on all its workers."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import pytest

from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport
from coordination.leader.term.rounds import LEAST_HEADS
from coordination.queue import commands as c
from coordination.scheduling.wall_time import ENDS_SLACK_MS
from tests.unit.coordination.drive import T0, Queue, new_job
from tests.unit.coordination.leader.placing.test_rounds import Workers
from tests.unit.coordination.leader.test_new_leader import LEASE, leading
from tests.unit.coordination.scheduling.virtual_cluster import box

GRACE = 30_000
SAME_OR_NEXT = pytest.mark.parametrize("which", ["the same leader", "the next leader"])


class Leader(Workers):
    """A leader with workers that claim, run and finish one job."""

    def start_claims(self, *workers: str) -> dict[str, asyncio.Task[Any]]:
        return {worker: self.claim(box(worker, cpus=1)) for worker in workers}

    async def run(self, *workers: str, attempt: int = 1) -> dict[str, Any]:
        """Each worker gets the job and reports that it runs; returns what the first member was sent."""
        by_rank = {}
        for worker, claim in self.start_claims(*workers).items():
            async with asyncio.timeout(5):
                ((job,), _) = await claim
            by_rank[job["gang"]["rank"] if "gang" in job else 0] = job
            await self.beat(worker, attempt)
        assert by_rank[0]["attempt"] == attempt
        return dict(by_rank[0])

    async def beat(self, worker: str, *attempts: int) -> None:
        beats = [Beat(ActivityReport("job", attempt), T0) for attempt in attempts]
        await self.dispatcher.heartbeats.receive(worker, beats, first=False, whole=True)

    async def end(self, worker: str, saved: bytes | None = None, *, attempt: int = 1) -> None:
        done = c.AttemptDone("job", attempt, worker, False, None, "boom", 1, True, T0, "exit", checkpoint=saved)
        await self.dispatcher.results.finish((done,))

    async def release(self, which: str) -> None:
        """Release the job from its worker, then start a new term if `which` is the next leader."""
        await self.dispatcher.operator.release(["job"], "by hand", key="")
        if which == "the next leader":
            await self.dispatcher.begin_term()

    async def waits(self, *workers: str) -> dict[str, asyncio.Task[Any]]:
        """Assert that the job is pending and that these workers' claims get nothing."""
        claims = self.start_claims(*workers)
        await self.parked(len(workers))
        record = self.reader.job("job")
        assert record is not None
        assert record["state"] == "pending"
        assert not any(claim.done() for claim in claims.values())
        assert "still ending on" in self.dispatcher.waiting.diagnose(record).says
        return claims


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


async def first_rank(claims: dict[str, asyncio.Task[Any]]) -> dict[str, Any]:
    async with asyncio.timeout(5):
        jobs = [job for claim in claims.values() for job in (await claim)[0]]
    return dict(min(jobs, key=lambda job: job["gang"]["rank"] if "gang" in job else 0))


async def test_gang_restarts_after_its_first_member_has_checkpointed(leader: Leader) -> None:
    leader.submit("job", requires='{"cpus":1,"nodes":2}')
    gang = (await leader.run("w0", "w1"))["gang"]["members"]
    await leader.end(gang[1], b"1")
    claims = await leader.waits("w2", "w3")
    await leader.end(gang[0], b"0")
    again = await first_rank(claims)
    assert (again["attempt"], again["checkpoint"]) == (2, 0)


async def test_new_leader_also_waits_for_the_old_attempt(leader: Leader) -> None:
    """This happens when a drained member's node was the leader and stops as soon as its own member has exited."""
    leader.submit("job", requires='{"cpus":1,"nodes":2}')
    gang = (await leader.run("w0", "w1"))["gang"]["members"]
    await leader.end(gang[1])
    await leader.dispatcher.begin_term()
    claims = await leader.waits("w2", "w3")
    await leader.beat(gang[1])
    await leader.beat(gang[0], 1)
    await leader.dispatcher.placement.tick()
    await leader.parked(2)
    await leader.end(gang[0], b"0")
    again = await first_rank(claims)
    assert (again["attempt"], again["checkpoint"]) == (2, 0)


async def test_checkpoint_of_the_first_member_counts_after_another_member_is_lost(leader: Leader) -> None:
    leader.submit("job", requires='{"cpus":1,"nodes":2}')
    alive, dead = (await leader.run("w0", "w1"))["gang"]["members"]
    leader.clock.advance(LEASE - 1)
    await leader.beat(alive, 1)
    leader.clock.advance(1)
    verdicts = leader.dispatcher.leases.lapsed(leader.clock.mono)
    assert [verdict.lease.worker for verdict in verdicts] == [dead]
    await leader.dispatcher.attempts.expire(verdicts)
    claims = await leader.waits("w2", "w3")
    await leader.end(alive, b"0")
    again = await first_rank(claims)
    assert (again["attempt"], again["checkpoint"]) == (2, 0)


@SAME_OR_NEXT
async def test_released_job_restarts_from_its_final_checkpoint(leader: Leader, which: str) -> None:
    leader.submit("job")
    await leader.run("w0")
    await leader.release(which)
    claims = await leader.waits("w1")
    await leader.end("w0", b"0")
    again = await first_rank(claims)
    assert (again["attempt"], again["checkpoint"]) == (2, 0)


async def test_job_that_is_released_before_its_start_is_reported_also_waits(leader: Leader) -> None:
    leader.submit("job")
    await leader.start_claims("w0")["w0"]
    await leader.release("the same leader")
    claims = await leader.waits("w1")
    await leader.end("w0", b"0")
    assert (await first_rank(claims))["checkpoint"] == 0


async def test_new_leader_does_not_wait_for_an_attempt_reported_as_finished(leader: Leader) -> None:
    leader.submit("job")
    await leader.run("w0")
    await leader.dispatcher.results.finish(
        (c.AttemptDone("job", 1, "w0", False, None, "SIGTERM", 143, True, T0, "drained"),)
    )
    await leader.dispatcher.begin_term()
    assert (await first_rank(leader.start_claims("w1")))["attempt"] == 2


async def test_job_behind_many_stopping_jobs_is_placed(leader: Leader) -> None:
    many = [f"j{n}" for n in range(2 * LEAST_HEADS)]
    leader.submit(*many, "behind")
    claim = leader.claim(box("w0", cpus=len(many)), places=len(many))
    assert await leader.given(claim) == many
    leader.apply(c.Begin(leader.clock.now, "w0", tuple(c.Began(job, 1, T0) for job in many)))
    leader.apply(c.Release(leader.clock.now, tuple(many), "by hand"))
    await leader.dispatcher.begin_term()
    assert await leader.given(leader.claim(box("w1", cpus=1))) == ["behind"]


@SAME_OR_NEXT
async def test_wait_for_the_old_attempt_is_limited_to_the_grace_period(leader: Leader, which: str) -> None:
    leader.submit("job")
    await leader.run("w0")
    await leader.release(which)
    claims = await leader.waits("w1")
    leader.clock.advance(GRACE - 1)
    await leader.beat("w0", 1)
    await leader.dispatcher.placement.tick()
    assert not any(claim.done() for claim in claims.values())
    leader.clock.advance(ENDS_SLACK_MS + 1)
    await leader.dispatcher.placement.tick()
    assert (await first_rank(claims))["attempt"] == 2


@pytest.mark.parametrize("how", ["it is silent", "it does not list the job", "it restarted without the job"])
async def test_no_wait_for_a_worker_that_is_not_running_the_attempt(leader: Leader, how: str) -> None:
    leader.submit("job")
    await leader.run("w0")
    if how == "it restarted without the job":
        claims = leader.start_claims("w1")
        await leader.dispatcher.heartbeats.receive("w0", [], first=True)
    else:
        await leader.dispatcher.operator.release(["job"], "by hand", key="")
        claims = await leader.waits("w1")
    if how == "it is silent":
        leader.clock.advance(LEASE + 1)
        await leader.dispatcher.placement.tick()
    elif how == "it does not list the job":
        await leader.beat("w0")
    assert (await first_rank(claims))["attempt"] == 2


@pytest.mark.parametrize("how", ["it reports the result", "it does not list the job"])
async def test_job_cancelled_before_its_start_is_reported_is_stopping_on_its_worker(leader: Leader, how: str) -> None:
    leader.submit("job")
    await first_rank(leader.start_claims("w0"))
    await leader.dispatcher.operator.cancel(["job"], "by hand", key="")
    record = leader.reader.job("job")
    assert record is not None
    await leader.beat("w0", 1)
    assert leader.dispatcher.rounds.endings.workers(record["number"]) == ["w0"]
    await (leader.end("w0") if how == "it reports the result" else leader.beat("w0"))
    assert not leader.dispatcher.rounds.endings


def lapses(cause: str) -> Callable[[Queue], object]:
    return lambda queue: queue.apply(c.Expire(queue.now, (c.Lapse("job", 1, cause),)))


@pytest.mark.parametrize(
    ("gives_up", "may_still_end"),
    [
        pytest.param(lambda queue: queue.release("job"), True, id="released"),
        pytest.param(lambda queue: (queue.cancel("job"), queue.retry("job")), True, id="cancelled, and retried"),
        pytest.param(lapses("no_sign_of_life"), True, id="stuck"),
        pytest.param(lapses("lease_lapsed"), False, id="its worker is silent"),
        pytest.param(lambda queue: queue.finish("job", ok=False), False, id="failed"),
        pytest.param(lambda queue: queue.finish("job", ok=False, cause="preempted"), False, id="preempted"),
    ],
)
def test_queue_lists_abandoned_attempts_that_may_still_be_stopping(
    gives_up: Callable[[Queue], object], may_still_end: bool
) -> None:
    queue = Queue()
    queue.submit(new_job("job"))
    queue.claim("job", worker="w")
    queue.begin("job", worker="w")
    queue.now += 1_000
    gives_up(queue)
    lanes = queue.state.lanes.changed(1).lanes
    given_up = [
        (gone.job, gone.attempt, gone.worker, gone.at_ms) for gone in queue.state.lanes.given_up(lanes, 0, queue.now)
    ]
    assert given_up == ([("job", 1, "w", T0 + 1_000)] if may_still_end else [])
    assert queue.state.lanes.given_up(lanes, queue.now + 1, queue.now + 2) == []
