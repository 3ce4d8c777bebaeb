"""Placement counts the snapshot that a job must restore, and `why` names what keeps a node from taking a job."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from coordination.jobs.features import CURRENT
from coordination.leader.files.holders import FilesReport
from coordination.leader.files.lost import AWAY, LOST, Absence
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.queue.tables.files import Outputs
from coordination.queue.tables.snapshots import Snapshot
from coordination.scheduling.fit import Offer
from tests.unit.coordination.jobs import test_features
from tests.unit.coordination.leader.test_new_leader import leading

GB = 10**9
ROOTS = ("a" * 64, "b" * 64)


class Leader(test_features.Leader):
    async def ask(self, worker: str, room: int | None, *, slots: int = 8, pool: str = "", cpus: int = 8) -> list[str]:
        offer = Offer(node=worker, cpus=cpus, features=CURRENT)
        self.dispatcher.placement.update_capacity(WorkerCapacity(offer, offer, slots, pool=pool, disk_room=room))
        jobs, _ = await self.dispatcher.placement.claim(worker, wait_seconds=0)
        return [job["id"] for job in jobs]

    async def interrupted(self, *, nodes: int = 1, ending: str = "released", **fields: Any) -> str:
        """A pending job whose members have saved 4 GB each."""
        (job,) = await self.post({"nodes": nodes, "retry_backoff_seconds": 0, **fields})
        self.seqs[job] = self.record(job)["number"]
        self.give(job, *(f"lost{rank}" for rank in range(nodes)))
        packed = tuple(Snapshot(Outputs(root, 4 * GB, 1), resumes=True).packed() for root in ROOTS[:nodes])
        self.apply(c.KeepSnapshots(self.clock.now, (c.JobSnapshot(job, 1, 0, packed),)))
        if ending == "released":
            self.apply(c.Release(self.clock.now, (job,), "for a test"))
        else:
            self.end(job, "lost0", ok=False)
        await asyncio.sleep(0)
        self.dispatcher.rounds.endings.tidy(self.clock.mono, lambda worker: True)
        return job

    def holds(self, node: str, *roots: str) -> None:
        self.dispatcher.files.report(FilesReport(node, "", 1, roots, whole=True))


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


async def test_holes_of_a_snapshot_need_no_room(leader: Leader) -> None:
    job = await leader.interrupted()
    leader.dispatcher.files.report(FilesReport("holder", "", 1, ROOTS[:1], whole=True, hole_bytes={ROOTS[0]: 3 * GB}))
    assert await leader.ask("tiny", GB // 2) == []
    assert "needs 1 GB of disk" in leader.why(job)
    assert await leader.ask("small", GB) == [job]


@pytest.mark.parametrize("history", ["released", "failed", "new leader", "manual retry"])
async def test_a_job_waits_for_a_node_with_room_for_its_snapshot(leader: Leader, history: str) -> None:
    if history == "manual retry":
        job = await leader.interrupted(ending="failed", max_attempts=1)
        assert await leader.ask("small", 3 * GB) == []
        leader.apply(c.Retry(leader.clock.now, job))
    else:
        job = await leader.interrupted(ending="failed" if history == "failed" else "released")
    if history == "new leader":
        await leader.dispatcher.begin_term()
        leader.clock.advance(3_700_000)  # the released attempt has exited
    assert await leader.ask("small", 3 * GB) == []
    assert "needs 4 GB of disk to restore its snapshot; small has room for 3 GB" in leader.why(job)
    assert await leader.ask("large", 4 * GB) == [job]


async def test_a_job_starts_when_room_is_freed_and_delays_no_other_until_then(leader: Leader) -> None:
    job = await leader.interrupted()
    (other,) = await leader.post({"retry_backoff_seconds": 0})
    assert await leader.ask("n1", GB) == [other]
    await leader.ask("n1", 5 * GB, slots=0)
    await leader.turn()
    assert await leader.ask("n1", 5 * GB) == [job]
    assert await leader.ask("n1", 5 * GB) == []
    assert leader.dispatcher.rounds.planner.lanes == {}


async def test_a_job_does_not_wait_for_room_for_a_snapshot_that_is_lost(leader: Leader) -> None:
    job = await leader.interrupted()
    leader.dispatcher.files.note_survey({ROOTS[0]: Absence(AWAY, ("lost0",))}, set(), {})
    assert await leader.ask("n1", GB) == []
    leader.dispatcher.files.note_survey({ROOTS[0]: Absence(LOST, ("lost0",))}, set(), {})
    await leader.turn()
    assert await leader.ask("n1", GB) == [job]


async def test_a_round_does_not_compare_each_job_with_each_node(leader: Leader) -> None:
    await leader.interrupted(requires={"cpus": 64})
    for n in range(20):
        await leader.ask(f"n{n}", 9 * GB)
    with patch.object(leader.dispatcher.files, "ever_had", return_value=set()) as ever_had:
        await leader.turn()
        await leader.ask("new", 9 * GB)
    assert ever_had.call_count < 20


async def test_a_cancelled_job_leaves_no_lane(leader: Leader) -> None:
    job = await leader.interrupted()
    assert await leader.ask("n1", GB) == []
    leader.apply(c.Cancel(leader.clock.now, (job,), "for a test"))
    assert await leader.ask("n1", GB) == []
    assert leader.dispatcher.rounds.planner.lanes == {}


@pytest.mark.parametrize(("room", "held"), [(None, ()), (0, ROOTS[:1])], ids=["unknown room", "holder"])
async def test_a_node_needs_no_room_for_what_it_holds(leader: Leader, room: int | None, held: tuple[str, ...]) -> None:
    job = await leader.interrupted()
    leader.holds("n1", *held)
    assert await leader.ask("n1", room) == [job]


async def test_a_job_returns_to_the_node_that_it_avoids_if_no_other_has_room(leader: Leader) -> None:
    job = await leader.interrupted(ending="failed")
    assert leader.record(job)["placement_hints"] == {"avoid": ["lost0"]}
    assert await leader.ask("n1", GB) == []
    assert await leader.ask("lost0", 9 * GB) == [job]


async def test_each_member_of_a_gang_needs_room_for_the_files_of_all(leader: Leader) -> None:
    gang = await leader.interrupted(nodes=2)
    leader.holds("half", ROOTS[0])
    assert await asyncio.gather(leader.ask("half", 5 * GB), leader.ask("empty", 5 * GB)) == [[], []]
    assert "needs 8 GB of disk to restore its snapshot; empty has room for 5 GB" in leader.why(gang)
    assert await asyncio.gather(leader.ask("half", 5 * GB), leader.ask("large", 8 * GB)) == [[gang], [gang]]


async def test_a_job_is_tried_on_an_idle_machine_of_a_pool_that_would_be_rented_forever(leader: Leader) -> None:
    job = await leader.interrupted()
    await leader.ask("rented", GB, pool="gpus", slots=0)
    await leader.turn()
    assert await leader.ask("rented", GB, pool="gpus") == [job]


async def test_why_names_a_full_disk(leader: Leader) -> None:
    (job,) = await leader.post({"requires": {"cpus": 4}})
    await leader.ask("tiny", GB, cpus=1)
    assert await leader.ask("n1", 0, slots=0) == []
    assert leader.why(job).startswith("waits for resources: ") and "the disk of n1 is full" in leader.why(job)
    assert await leader.ask("n1", None, slots=1) == [job]


async def test_why_names_the_other_reasons_for_which_a_node_takes_no_job(leader: Leader) -> None:
    first, job = await leader.post({}, {})
    assert await leader.ask("older", None, slots=0) == []
    assert "older offers none, so its disk may be full" in leader.why(job)
    assert await leader.ask("n1", GB, slots=1) == [first]
    await leader.ask("n1", GB, slots=0)
    assert "needs a free job slot; n1 runs 1 job (work.max_jobs)" in leader.why(job)
