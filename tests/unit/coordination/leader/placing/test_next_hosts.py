"""The likely next host of a job on a suspected node gets a hint to fetch its files, and then gets the job."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest

from coordination.jobs.features import CURRENT
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.files.holders import FilesReport
from coordination.leader.placing import next_hosts
from coordination.leader.snapshots.offers import CandidateSnapshot, OfferedSnapshots
from coordination.leader.term.leases import ActivityReport
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from tests.unit.coordination.drive import T0
from tests.unit.coordination.leader.placing.test_rounds import Workers
from tests.unit.coordination.leader.test_new_leader import LEASE, leading
from tests.unit.coordination.scheduling.virtual_cluster import box

TURNS = 100  # of the event loop; nothing here waits for a thread or a clock
ROOT, SUSPECT = "a" * 64, 10_000
SPEC = {"command": ["python"], "working_dir": "b" * 64}


class Leader(Workers):
    def __init__(self, path):
        super().__init__(path)
        self.offers, self.claims, self.seq = {}, {}, 0

    async def start(self, job, *workers, spec=SPEC, **requires):
        requires = {"cpus": 1, **requires, **({"nodes": len(workers)} if len(workers) > 1 else {})}
        self.clock.advance(1)
        self.submit(job, requires=json.dumps(requires), spec=json.dumps(spec).encode())
        self.seq += 1
        if len(workers) > 1:
            self.apply(c.ClaimGang(self.clock.now, self.seq, tuple(c.Place(worker, None) for worker in workers)))
        else:
            self.apply(c.Claim(self.clock.now, workers[0], (c.Pick(self.seq, None),)))
        await asyncio.sleep(0)
        await self.dispatcher.begin_term()  # which reads the job's spec, as a real claim does
        for worker in workers:
            await self.beat(worker)

    async def beat(self, worker):
        beats = [Beat(ActivityReport(job, 1), T0) for job in self.dispatcher.leases.by_worker.get(worker, ())]
        await self.dispatcher.heartbeats.receive(worker, beats, first=False, whole=True)

    async def add(self, *offers):
        self.offers |= {offer.node: replace(offer, features=CURRENT) for offer in offers}
        await self.reclaim()

    async def reclaim(self):
        """Lets the leader finish its work, while each worker claims again when its claim returns."""
        self.woken = set()
        for _ in range(TURNS):
            for name, offer in self.offers.items():
                if name not in self.claims or self.claims[name].done():
                    self.woken.add(name)
                    self.claims[name] = self.claim(offer, places=100)
            await asyncio.sleep(0)

    async def save(self, job, *holders):
        packed = Snapshot(Outputs(ROOT, 1 << 30, 1), resumes=True).packed()
        await self.dispatcher.snapshots.offer(
            [OfferedSnapshots(job, 1, 0, 1, False, (CandidateSnapshot(1, packed, 0, 0, 0),))]
        )
        for node in holders:
            await self.dispatcher.file_queries.report_files(FilesReport(node, "life", 1, (ROOT,), whole=True))

    async def pass_time(self, ms, *alive):
        """Returns the jobs for which each worker has hints. Only the workers with claims, and `alive`, are heard."""
        self.clock.advance(ms)
        for worker in (*self.offers, *alive):
            await self.beat(worker)
        await self.dispatcher.placement.tick()
        self.hints = {name: await self.dispatcher.placement.next_hosts.hints(name) for name in (*self.offers, *alive)}
        await self.reclaim()
        return {name: [hint.job["id"] for hint in hints] for name, hints in self.hints.items() if hints}

    async def lapse(self):
        await self.pass_time(LEASE - SUSPECT)
        await self.dispatcher.attempts.expire(self.dispatcher.leases.lapsed(self.clock.mono))
        await self.reclaim()

    async def hosts(self, job):
        """The workers of the job's next attempt, by rank."""
        await self.reclaim()
        return [lease.worker for lease in self.dispatcher.leases.members(job) if lease.attempt == 2]


@pytest.fixture
async def leader(tmp_path):
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made
        for claim in made.claims.values():
            claim.cancel()
        await asyncio.gather(*made.claims.values(), return_exceptions=True)


async def test_host_that_fetches_the_files_gets_the_job_although_a_better_one_has_appeared(leader):
    await leader.start("job", "lost")
    await leader.add(box("b"), box("c"))
    await leader.save("job", "lost", "c")
    assert await leader.pass_time(SUSPECT - 1) == {}
    assert await leader.pass_time(1) == {"c": ["job"]}, "it has the snapshot"
    assert leader.woken == {"c"}
    (hint,) = leader.hints["c"]
    assert (hint.job["attempt"], hint.job["snapshots"][0]["members"][0]["root"]) == (2, ROOT)
    assert await leader.dispatcher.file_queries.holders([ROOT]) == {ROOT: ["c"]}

    await leader.add(box("a", cpus=1))
    await leader.lapse()
    assert await leader.hosts("job") == ["c"]


async def test_fetch_begins_sooner_if_gossip_has_lost_the_node_too(leader):
    await leader.start("job", "lost")
    await leader.add(box("a"))
    leader.dispatcher.unresponsive = lambda: {"lost"}
    assert await leader.pass_time(SUSPECT // 4, "lost") == {}
    assert await leader.pass_time(SUSPECT // 4) == {"a": ["job"]}


async def test_hint_is_withdrawn_when_the_node_returns(leader):
    await leader.start("job", "away")
    await leader.add(box("a"))
    assert await leader.pass_time(SUSPECT) == {"a": ["job"]}
    assert await leader.pass_time(1, "away") == {}
    assert not leader.dispatcher.rounds.planner.preferred


async def test_only_a_responsive_node_that_may_run_the_job_gets_a_hint(leader):
    await leader.start("job", "lost", labels={"site": "x"})
    await leader.start("plain", "lost", spec={"command": ["true"]})
    await leader.start("shell", "lost", spec={**SPEC, "interactive": True})
    await leader.add(box("a", site="y"), replace(box("b", site="x"), cpus=0), box("c", site="x"), box("d", site="x"))
    del leader.offers["c"]  # its claim is still parked
    assert await leader.pass_time(SUSPECT) == {"d": ["job"]}


async def test_hints_are_limited_by_capacity_by_host_and_in_total(leader, monkeypatch):
    monkeypatch.setattr(next_hosts, "MOST_JOBS", 12)
    for n in range(30):
        await leader.start(f"j{n}", f"lost{n % 3}")
    await leader.save("j29")
    await leader.add(box("a", cpus=2), box("b", cpus=50), box("c", cpus=60), box("d", cpus=70))
    for ms in (SUSPECT, 1_000):
        hints = await leader.pass_time(ms)
        assert {name: len(jobs) for name, jobs in hints.items()} == {"a": 2, "b": next_hosts.MOST_PER_HOST, "c": 2}
        assert "j29" in hints["a"]


async def test_gang_keeps_its_survivors_at_their_ranks(leader):
    await leader.start("job", "y", "lost", "x")
    await leader.add(*map(box, "abcxy"))
    assert await leader.pass_time(SUSPECT) == {name: ["job"] for name in "axy"}
    await leader.lapse()
    await leader.pass_time(0)  # the survivors report that their members have exited
    assert await leader.hosts("job") == ["y", "a", "x"]


async def test_released_job_returns_to_a_node_that_has_its_large_snapshot(leader):
    await leader.start("job", "gone")
    await leader.add(box("a"), box("b"))
    await leader.save("job", "gone", "b")
    await leader.dispatcher.operator.release(["job"], "by hand", key="")
    await leader.reclaim()
    await leader.beat("gone")
    assert await leader.hosts("job") == ["b"]


async def test_drain_gives_hints_without_a_snapshot_shortly_before_its_deadline(leader):
    await leader.start("job", "spot")
    await leader.add(box("a"))
    await leader.save("job", "spot")
    await leader.dispatcher.placement.leave("spot", next_hosts.DRAIN_LEAD_MS / 1000 + 2)
    assert await leader.pass_time(1_000, "spot") == {}
    assert await leader.pass_time(2_000, "spot") == {"a": ["job"]}
    assert "snapshots" not in leader.hints["a"][0].job


async def test_environment_of_a_long_job_with_a_snapshot_is_offered_to_another_node_once(leader):
    for job in ("saves", "does not"):
        await leader.start(job, "w", spec={**SPEC, "environment": "requirements.txt"})
    await leader.add(box("a"))
    await leader.save("saves", "w")
    assert await leader.pass_time(LEASE - 10, "w") == {}
    assert await leader.pass_time(10, "w") == {"a": ["saves"]}
    assert leader.hints["a"][0].is_spare
    assert await leader.pass_time(1_000, "w") == {}


async def test_model_of_a_long_job_without_an_environment_is_offered_to_another_node(leader):
    await leader.start("saves", "w", spec={**SPEC, "inputs": {"model": {"url": "hf://org/model"}}})
    await leader.add(box("a"))
    await leader.save("saves", "w")
    assert await leader.pass_time(LEASE - 10, "w") == {}
    assert await leader.pass_time(10, "w") == {"a": ["saves"]}
