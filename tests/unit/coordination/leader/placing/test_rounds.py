"""Scheduling rounds (`coordination.leader.term.rounds`): what they read, decide and return to parked claims."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import Future
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import Refused
from coordination.jobs.lane import LaneKey, lane_text
from coordination.leader.term.rounds import MOST_HEADS, WorkerCapacity, master_port
from coordination.queue import commands as c
from coordination.queue.pending_lanes import ChangedLanes
from coordination.scheduling.fit import Offer
from coordination.scheduling.planner import SPARED_AFTER, SPARED_MS
from coordination.scheduling.running_usage import NEVER
from coordination.scheduling.wall_time import ENDS_SLACK_MS
from tests.support.patience import HUNG
from tests.unit.coordination.drive import T0, new_job
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading
from tests.unit.coordination.scheduling.virtual_cluster import box


class Workers(LocalLeader):
    """A leader, and workers that claim."""

    held_up: Future[Any] | None = None  # returned for the next proposal instead of its result

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]:
        if self.held_up is not None:
            held, self.held_up = self.held_up, None
            return held
        return super().propose(body)

    def submit(self, *ids: str, **changes: Any) -> None:
        jobs = [new_job(id, **{"requires": "{}", **changes}) for id in ids]
        self.apply(c.Submit(self.clock.now, tuple(jobs), "", ""))

    def claim(
        self, offer: Offer, *, places: int = 8, wait: float = 60, total: Offer | None = None, **how: Any
    ) -> asyncio.Task[Any]:
        self.dispatcher.placement.update_capacity(WorkerCapacity(offer, total or offer, places))
        return asyncio.ensure_future(self.dispatcher.placement.claim(offer.node, wait_seconds=wait, **how))

    async def given(self, claim: asyncio.Task[Any]) -> list[str]:
        async with asyncio.timeout(HUNG):
            jobs, _ = await claim
        return [job["id"] for job in jobs]

    async def parked(self, n: int) -> None:
        """Wait until `n` claims are parked and no round is running."""
        matching = self.dispatcher.rounds
        async with asyncio.timeout(HUNG):
            while len(matching._parked) < n or matching._rounds_task is not None:
                await asyncio.sleep(0)


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Workers]:
    async with leading(Workers(str(tmp_path / "state.db"))) as made:
        yield made


async def test_new_job_goes_to_the_best_waiting_worker(leader: Workers) -> None:
    gpu, cpu = leader.claim(box("gpu", gpus=2)), leader.claim(box("cpu"))
    await leader.parked(2)
    leader.submit("job")
    assert await leader.given(cpu) == ["job"]
    assert not gpu.done()
    gpu.cancel()


async def test_freed_worker_gets_the_best_job(leader: Workers) -> None:
    leader.submit("low", priority=10)
    leader.submit("high", priority=90)
    leader.submit("huge", priority=99, requires='{"cpus":64}')
    full = replace(box("w"), cpus=0.0)
    claim = leader.claim(full)
    await leader.parked(1)
    leader.dispatcher.placement.update_capacity(WorkerCapacity(replace(full, cpus=1.0), box("w"), 8))
    assert await leader.given(claim) == ["high"]


async def test_one_claim_gets_as_many_jobs_as_fit(leader: Workers) -> None:
    leader.submit(*(f"j{n:03}" for n in range(700)), requires='{"cpus":0.01}')
    assert len(await leader.given(leader.claim(box("w"), places=500))) == 500
    assert len(await leader.given(leader.claim(replace(box("v"), cpus=1.0), places=500))) == 100
    assert leader.dispatcher.rounds._heads == 500 <= MOST_HEADS


async def test_each_job_goes_to_one_worker(leader: Workers) -> None:
    leader.submit(*(f"j{n}" for n in range(6)))
    claims = [leader.claim(box(f"w{n}", cpus=2)) for n in range(3)]
    given = [await leader.given(claim) for claim in claims]
    assert sorted(job for jobs in given for job in jobs) == [f"j{n}" for n in range(6)]
    assert [len(jobs) for jobs in given] == [2, 2, 2]


async def test_jobs_being_committed_are_reserved(leader: Workers) -> None:
    leader.submit("a", "b")
    leader.held_up = first = Future()
    slow = leader.claim(box("w", cpus=1))
    async with asyncio.timeout(HUNG):
        while leader.held_up is not None:
            await asyncio.sleep(0)
    assert await leader.given(leader.claim(box("v", cpus=8))) == ["b"]
    first.set_result([])  # the queue reports that the job is gone, so a new round runs
    assert await leader.given(slow) == ["a"]


async def test_job_whose_claim_fails_while_a_round_reads_is_placed_again(
    leader: Workers, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader.submit("job")
    leader.held_up = commit = Future()
    failing = leader.claim(box("w"))
    async with asyncio.timeout(HUNG):
        while leader.held_up is not None:
            await asyncio.sleep(0)
    rounds = leader.dispatcher.rounds
    read = rounds._lanes

    async def read_while_the_claim_fails(limit: int, since: int) -> ChangedLanes:
        if not commit.done():
            commit.set_exception(Refused(429, "too many entries are waiting"))
            await asyncio.gather(failing, return_exceptions=True)
        return await read(limit, since)

    monkeypatch.setattr(rounds, "_lanes", read_while_the_claim_fails)
    assert await leader.given(leader.claim(replace(box("full"), cpus=0.0), wait=0)) == []
    assert await leader.given(leader.claim(box("v"), wait=0)) == ["job"]


async def test_worker_that_disconnects_while_parked_is_skipped(leader: Workers) -> None:
    gone = False
    first = leader.claim(box("tight", cpus=1), gone=lambda: gone)
    second = leader.claim(box("roomy", cpus=8))
    await leader.parked(2)
    gone = True
    leader.submit("job")
    assert await leader.given(second) == ["job"]
    assert await leader.given(first) == []
    job = leader.reader.job("job")
    assert job is not None
    assert job["attempt"] == 1


async def test_claim_that_is_cancelled_during_its_commit_gives_the_job_back(leader: Workers) -> None:
    leader.submit("job")
    leader.held_up = commit = Future()
    claim = leader.claim(box("w"))
    async with asyncio.timeout(HUNG):
        while leader.held_up is not None:
            await asyncio.sleep(0)
    claim.cancel()
    await asyncio.gather(claim, return_exceptions=True)
    commit.set_result(leader.apply(c.Claim(T0, "w", (c.Pick(1, None),))))
    assert await leader.given(leader.claim(box("v"))) == ["job"]
    job = leader.reader.job("job")
    assert job is not None
    assert (job["worker"], job["attempt"]) == ("v", 2)


async def test_claim_without_a_wait_returns_immediately(leader: Workers) -> None:
    assert await leader.given(leader.claim(box("w"), wait=0)) == []
    leader.submit("job")
    assert await leader.given(leader.claim(box("w"), wait=0)) == ["job"]


async def test_failed_query_fails_all_parked_claims_but_not_later_ones(leader: Workers) -> None:
    asked = leader.query
    leader.query = lambda question: failed_query()  # type: ignore[method-assign]

    def failed_query() -> Future[Any]:
        future: Future[Any] = Future()
        future.set_exception(RuntimeError("disk"))
        return future

    leader.submit("job")  # only changed lanes are read
    claims = [leader.claim(box("w")), leader.claim(box("v"))]
    for claim in claims:
        with pytest.raises(RuntimeError, match="disk"):
            await claim
    leader.query = asked  # type: ignore[method-assign]
    assert await leader.given(leader.claim(box("w"))) == ["job"]


async def test_cordoned_node_gets_nothing_until_it_is_uncordoned(leader: Workers) -> None:
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="why")
    claim = leader.claim(box("w"))
    leader.submit("job")
    await leader.parked(1)
    assert not claim.done()
    await leader.dispatcher.maintenance.mark("w", cordoned=False, reason="why")
    assert await leader.given(claim) == [], "the response reports the change"
    assert await leader.given(leader.claim(box("w"))) == ["job"]


# -- running attempts --------------------------------------------------------------------------------------------------


def limited(seconds: int, **requires: Any) -> dict[str, Any]:
    """Return the fields of a job with a time limit and a 30 s grace period, as a submission writes them."""
    text = lane_text(requires, LaneKey("default", "command", (seconds + 30) * 1000, True))
    return {"requires": text, "timeout_ms": seconds * 1000}


async def test_expected_end_of_an_attempt_follows_from_its_limits(leader: Workers) -> None:
    leader.submit("bounded", **limited(60))
    leader.submit("endless")
    await leader.given(leader.claim(box("w")))
    running = leader.dispatcher.rounds.planner.running["w"]
    assert running["bounded"].ends_ms == leader.clock.mono + 60_000 + 30_000 + ENDS_SLACK_MS
    assert running["endless"].ends_ms == NEVER


async def test_new_leader_loads_the_running_attempts(leader: Workers) -> None:
    leader.submit("a", **limited(60))
    await leader.given(leader.claim(box("w", cpus=1)))
    leader.apply(c.Begin(leader.clock.now, "w", (c.Began("a", 1, leader.clock.now),)))
    leader.dispatcher.end_term()
    leader.clock.advance(20_000)
    await leader.dispatcher.begin_term()
    attempt = leader.dispatcher.rounds.planner.running["w"]["a"]
    assert attempt.ends_ms - leader.clock.mono == 40_000 + 30_000 + ENDS_SLACK_MS
    assert attempt.started_ms == leader.clock.mono - 20_000
    leader.submit("b")
    claim = leader.claim(box("w", cpus=1))  # the offer omits job a, but the planner accounts for it
    await leader.parked(1)
    assert not claim.done()
    claim.cancel()


async def test_capacity_is_free_once_both_worker_and_leader_agree(leader: Workers) -> None:
    leader.submit("a", "b")
    assert await leader.given(leader.claim(box("w", cpus=1))) == ["a"]
    claim = leader.claim(box("w", cpus=1))
    await leader.parked(1)
    assert not claim.done()
    done = c.AttemptDone("a", 1, "w", True, None, None, 0, True, T0, "exit")
    await leader.dispatcher.results.finish((done,))
    assert await leader.given(claim) == ["b"]


async def test_gang_gets_its_own_key(leader: Workers) -> None:
    async def keys(job: str) -> set[str]:
        leader.submit(job, requires='{"nodes":2}')
        claims = [leader.claim(box(f"{job}{n}")) for n in range(2)]
        async with asyncio.timeout(HUNG):
            return {jobs[0]["gang"]["key"] for jobs, _ in await asyncio.gather(*claims)}

    (first,), (second,) = await keys("a"), await keys("b")
    assert first and second and first != second


async def test_gang_is_sent_to_all_its_members_together(leader: Workers) -> None:
    leader.submit("gang", requires='{"gpus":2,"nodes":3}')
    leader.dispatcher.address_of = lambda node: f"{node}.example"
    claims = [leader.claim(box(f"w{n}", gpus=2)) for n in range(2)]
    await leader.parked(2)
    claims.append(leader.claim(box("w2", gpus=2)))
    by_rank = {}
    for n, claim in enumerate(claims):
        async with asyncio.timeout(HUNG):
            ((job,), _) = await claim
        by_rank[job["gang"]["rank"]] = (f"w{n}", job)
    assert sorted(by_rank) == [0, 1, 2]
    names = [by_rank[rank][0] for rank in range(3)]
    for rank in range(3):
        gang = by_rank[rank][1]["gang"]
        assert gang["members"] == names
        assert gang["master_addr"] == f"{names[0]}.example"
        assert gang["master_port"] == master_port(by_rank[rank][1]["token"])
        assert len(by_rank[rank][1]["gpus"]) == 2
    assert sorted(leader.dispatcher.rounds.planner.running) == ["w0", "w1", "w2"]


async def test_gang_gets_a_port_that_is_free_on_its_first_member(leader: Workers) -> None:
    leader.submit("g", "h", requires='{"cpus":1,"nodes":2}')
    free = {"w": (1, 2), "v": (3, 4)}
    for worker, ports in free.items():
        offer = box(worker, cpus=2)
        leader.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, 8, ports))
    claims = [asyncio.ensure_future(leader.dispatcher.placement.claim(worker, wait_seconds=60)) for worker in free]
    async with asyncio.timeout(HUNG):
        gangs = {job["id"]: job["gang"] for claim in claims for job in (await claim)[0]}
    assert len({gang["master_port"] for gang in gangs.values()}) == 2
    assert all(gang["master_port"] in free[gang["members"][0]] for gang in gangs.values())


async def test_urgent_job_preempts_another_and_takes_its_place(leader: Workers) -> None:
    leader.submit("low", priority=10)
    offer = box("w", cpus=1)
    assert await leader.given(leader.claim(offer)) == ["low"]
    waiting = leader.claim(replace(offer, cpus=0.0), total=offer)
    leader.submit("urgent", priority=90)
    await leader.parked(1)
    await leader.dispatcher.placement.tick()
    await leader.parked(1)
    leader.clock.advance(5_000)
    await leader.dispatcher.placement.tick()
    async with asyncio.timeout(HUNG):
        jobs, notices = await waiting
    assert (jobs, [tuple(notice) for notice in notices]) == ([], [("low", 1, "preempted")])
    gone = c.AttemptDone("low", 1, "w", False, None, "preempted", 143, True, T0, "preempted")
    await leader.dispatcher.results.finish((gone,))
    assert await leader.given(leader.claim(offer)) == ["urgent"]
    job = leader.reader.job("low")
    assert job is not None
    assert (job["state"], job["history"][-1]["reason"]) == ("pending", "released: preempted")


async def test_preemption_count_survives_a_leader_change(leader: Workers) -> None:
    leader.submit("low", priority=10)
    for attempt in range(1, SPARED_AFTER + 1):
        leader.apply(c.Claim(T0, "w", (c.Pick(1, None),)))
        gone = c.AttemptDone("low", attempt, "w", False, None, "SIGTERM", 143, True, T0, "preempted")
        leader.apply(c.Finish(T0, (gone,)))
    assert await leader.given(leader.claim(box("w"))) == ["low"]
    left = [leader.dispatcher.rounds.planner.running["w"]["low"].spared_ms - leader.clock.mono]
    await leader.dispatcher.begin_term()
    left.append(leader.dispatcher.rounds.planner.running["w"]["low"].spared_ms - leader.clock.mono)
    assert left == [SPARED_MS] * 2
