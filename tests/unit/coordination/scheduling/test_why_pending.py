"""Why a job is pending, as nodes join, go silent or are marked. `test_reasons` covers the text for requirements."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.alert_catalogue import as_alerts
from coordination.leader.files.departures import FOR_REMOVAL
from coordination.leader.monitoring.work_alerts import work_alerts
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.scheduling.fit import Offer, need_of
from coordination.scheduling.pending_reasons import ABSENT_MS
from coordination.scheduling.planner import SPARED_AFTER
from tests.support.patience import HUNG
from tests.unit.coordination.drive import T0, new_job
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import LEASE


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    """A leader with one pending job and no workers."""
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.submit("a")
    yield leader
    leader.close()


def why(leader: LeaderWithWorkers, job: str = "a") -> str:
    record = leader.reader.job(job, history=False)
    assert record is not None
    return leader.dispatcher.waiting.diagnose(record, ahead=0).says


async def wait_for_planner(leader: LeaderWithWorkers) -> None:
    """Waits until the capacity of every worker is known to the planner."""
    await leader.turn()
    async with asyncio.timeout(HUNG):
        while set(leader.dispatcher.rounds.planner.candidates.nodes) != set(leader.dispatcher.rounds.capacities) - set(
            leader.dispatcher.maintenance.marks
        ):
            await asyncio.sleep(0)


async def test_new_worker_is_not_reported_as_silent(leader: LeaderWithWorkers) -> None:
    assert why(leader) == "no worker has asked for work yet"
    leader.add_workers("w")
    assert why(leader) == "no worker has asked for work yet", "the planner has not seen its capacity yet"
    await wait_for_planner(leader)
    assert why(leader).startswith("fits now; first in line")


async def test_jobs_with_the_same_reason_are_grouped_under_the_oldest(leader: LeaderWithWorkers) -> None:
    later = tuple(new_job(job, requires='{"cpus":2.0}') for job in ("b", "c"))
    leader.apply(c.Submit(T0 + 5_000, later, "", ""))
    asked = leader.operations()
    diagnosis = {"code": "no_worker", "lacks": [], "details": []}
    assert (await asked.reasons())["pending"] == [
        {"why": "no worker has asked for work yet", "diagnosis": diagnosis, "jobs": 3, "next": "a", "since": T0 / 1000}
    ]


async def test_worker_is_silent_after_one_lease_without_contact(leader: LeaderWithWorkers) -> None:
    leader.add_workers("w", "v")
    await wait_for_planner(leader)
    await leader.turn(LEASE)
    assert why(leader).startswith("fits now")
    await leader.turn(1)
    assert why(leader) == "all 2 known workers have been silent for longer than a lease: restart them"
    leader.add_workers("w")
    assert "silent" not in why(leader)


async def test_reason_mentions_cordoned_and_draining_nodes(leader: LeaderWithWorkers) -> None:
    leader.add_workers("v", "w", cpus=0.5)
    await leader.dispatcher.maintenance.mark("w", cordoned=True, reason="x")
    await wait_for_planner(leader)
    assert why(leader) == (
        "fits on no node, even when idle: needs 1 core; the largest node has 0.5 on v; 1 node is cordoned or draining"
    )
    await leader.dispatcher.maintenance.mark("v", draining=True, reason="x")
    await wait_for_planner(leader)
    assert why(leader) == "every node that asks for work is cordoned or draining: v, w"


async def test_follower_cannot_give_a_reason(leader: LeaderWithWorkers) -> None:
    leader.dispatcher.end_term()
    assert why(leader) == "no leader is known, and only the leader places jobs"


async def test_reason_mentions_a_gang_that_cannot_be_preempted(leader: LeaderWithWorkers) -> None:
    """Other low-priority jobs are preempted, so the user of the urgent job needs an explanation."""
    leader.add_workers("w", "v", cpus=1)
    leader.submit("gang", priority=5, requires='{"cpus":1.0,"nodes":2}')
    leader.give("gang", "w", "v")
    leader.submit("urgent", priority=95)
    leader.submit("calm", priority=20)
    leader.dispatcher.end_term()
    await leader.dispatcher.begin_term()
    leader.add_workers("w", "v", cpus=1)
    for worker in ("w", "v"):  # report the remaining capacity
        leader.dispatcher.placement.update_capacity(
            WorkerCapacity(Offer(node=worker, cpus=0), Offer(node=worker, cpus=1), 8)
        )
    await wait_for_planner(leader)
    assert "1 gang of lower priority runs, and gangs are never preempted" in why(leader, "urgent")
    assert "gangs are never preempted" not in why(leader, "calm"), "the priority gap is too small"


async def test_reason_mentions_a_job_that_is_spared_from_preemption(leader: LeaderWithWorkers) -> None:
    leader.submit("often", priority=5)
    for _ in range(SPARED_AFTER):
        leader.give("often", "w")
        leader.end("often", "w", ok=False, cause="preempted")
    leader.give("often", "w")
    leader.submit("urgent", priority=95)
    leader.submit("calm", priority=20)
    await leader.turn()
    await leader.dispatcher.begin_term()
    leader.dispatcher.placement.update_capacity(WorkerCapacity(Offer(node="w", cpus=0), Offer(node="w", cpus=1), 8))
    await wait_for_planner(leader)
    words = "1 job of lower priority has been preempted 3 times or more, and is exempt for another 10 min"
    assert words in why(leader, "urgent")
    assert "been preempted" not in why(leader, "calm"), "the priority gap is too small"


@pytest.mark.parametrize("limit_ms", [7_200_000, 0])
async def test_reason_names_the_job_for_which_free_capacity_is_reserved(
    leader: LeaderWithWorkers, limit_ms: int
) -> None:
    leader.apply(c.Cancel(T0, ("a",), "operator"))
    leader.submit("long", timeout_ms=limit_ms)
    leader.give("long", "w")
    await leader.turn()
    await leader.dispatcher.begin_term()
    leader.dispatcher.placement.update_capacity(WorkerCapacity(Offer(node="w", cpus=1), Offer(node="w", cpus=2), 8))
    await wait_for_planner(leader)
    reserved = leader.dispatcher.rounds.planner.reserved
    need = need_of('{"cpus":2.0}')
    architectures = leader.dispatcher.rounds.planner.gangs.architectures(need, need, 0, 0)
    reserved.keep(reserved.look(99, 42, need, 0, leader.clock.mono_ms(), architectures, connected=False))
    leader.submit("endless")
    leader.submit("short", timeout_ms=60_000)
    assert why(leader, "endless").startswith("the free capacity on w is reserved for job 42")
    assert ("--time-limit" in why(leader, "endless")) == why(leader, "short").startswith("fits now") == bool(limit_ms)


async def frozen_beside_a_small_node(leader: LeaderWithWorkers) -> None:
    leader.add_workers("frozen", cpus=16)
    leader.add_workers("small")
    await wait_for_planner(leader)
    leader.clock.advance(LEASE + 15_000)
    leader.add_workers("small")
    await leader.turn()


async def alerts(leader: LeaderWithWorkers) -> set[str]:
    operations = leader.operations()
    return set(as_alerts(work_alerts(await operations.pending_jobs(), [], workers=1)))


@pytest.mark.parametrize("requires", ['{"node":"frozen"}', '{"cpus":8.0}', '{"nodes":2}'])
async def test_job_that_needs_an_unresponsive_node_waits_for_it(leader: LeaderWithWorkers, requires: str) -> None:
    await frozen_beside_a_small_node(leader)
    spec = {"command": ["true"], "nodes": json.loads(requires).get("nodes", 1)}
    leader.submit("job", requires=requires, spec=json.dumps(spec).encode())
    assert why(leader, "job") == "waits for node frozen, which has not responded for 45 s"
    assert await alerts(leader) == set()


async def test_job_that_would_not_fit_the_absent_node_either_fits_nowhere(leader: LeaderWithWorkers) -> None:
    await frozen_beside_a_small_node(leader)
    leader.submit("job", requires='{"cpus":32.0,"node":"frozen"}')
    assert "even when idle: needs 32 cores" in why(leader, "job")
    assert await alerts(leader) == {"fits_nowhere"}


async def test_responses_have_the_code_beside_the_reason(leader: LeaderWithWorkers) -> None:
    await frozen_beside_a_small_node(leader)
    leader.submit("job", requires='{"cpus":32.0,"gpus":1}')
    record = await leader.operations().job("job")
    code, lacks, details = record["diagnosis"].values()
    assert (code, lacks) == ("fits_nowhere", ["cpus", "gpus"]) and record["why_pending"].endswith("; ".join(details))
    groups = (await leader.operations().reasons())["pending"]
    assert [group["diagnosis"] for group in groups if group["next"] == "job"] == [record["diagnosis"]]


async def test_node_that_is_absent_for_an_hour_counts_as_gone(leader: LeaderWithWorkers) -> None:
    await frozen_beside_a_small_node(leader)
    leader.submit("job", requires='{"node":"frozen"}')
    leader.clock.advance(ABSENT_MS)
    leader.add_workers("small")
    assert await alerts(leader) == {"fits_nowhere"}


@pytest.mark.parametrize("mark", ["cordoned", "draining"])
async def test_job_pinned_to_a_marked_node_waits_for_it(leader: LeaderWithWorkers, mark: str) -> None:
    leader.add_workers("v", "w")
    marked: Any = {mark: True}
    await leader.dispatcher.maintenance.mark("w", reason="x", **marked)
    await wait_for_planner(leader)
    leader.submit("job", requires='{"node":"w"}')
    assert why(leader, "job") == f"waits for node w, which is {mark}"


async def test_job_does_not_wait_for_a_node_that_is_removed(leader: LeaderWithWorkers) -> None:
    leader.add_workers("big", cpus=16)
    leader.add_workers("small")
    await leader.dispatcher.maintenance.mark("big", reason=f"{FOR_REMOVAL}x", draining=True)
    await wait_for_planner(leader)
    leader.submit("job", requires='{"cpus":8.0}')
    for silent_ms in (0, LEASE + 15_000):
        leader.clock.advance(silent_ms)
        leader.add_workers("small")
        assert "even when idle" in why(leader, "job") and "draining" not in why(leader, "job")
        assert await alerts(leader) == {"fits_nowhere"}


async def test_new_leader_distinguishes_an_unseen_member_from_a_typo(leader: LeaderWithWorkers) -> None:
    leader.dispatcher.members = lambda: ["v", "w"]
    leader.add_workers("v")
    await wait_for_planner(leader)
    leader.submit("member", requires='{"node":"w"}')
    leader.submit("typo", requires='{"node":"ww"}')
    assert why(leader, "member") == "waits for node w, which has not asked the leader for work yet"
    assert why(leader, "typo") == "fits on no node, even when idle: asks for node ww"
