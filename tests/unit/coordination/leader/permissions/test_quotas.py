"""Quotas on the way from a submission to a claim, and the lanes that name users."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from config.settings import HealthSettings
from coordination.errors import InvalidInput
from coordination.health import QueueHealthInputs, judge
from coordination.jobs.lane import LaneKey, lane_text
from coordination.leader.permissions import quota_rules
from coordination.leader.space import space_holds
from coordination.queue import commands as c
from tests.unit.coordination.drive import new_job
from tests.unit.coordination.leader.placing.test_rounds import Workers
from tests.unit.coordination.leader.test_new_leader import leading
from tests.unit.coordination.scheduling.virtual_cluster import box

GPU = {"gpus": 1}


class Team(Workers):
    def set_quota(self, user: str, **limits: Any) -> None:
        self.apply(c.ChangeAccess(self.clock.now, (c.AccessChange("quota", user, json.dumps(limits), None),)))
        self.dispatcher.placement.set_quotas(*quota_rules.stored(self.reader))

    async def send(self, user: str, *jobs: dict[str, Any]) -> list[str]:
        bodies = [{"command": ["true"], **job} for job in jobs]
        answer = await self.dispatcher.submitter.submit(
            bodies, batch=True, key="", digest="", user=user, check_quota=True
        )
        return list(answer["ids"])

    def record(self, id: str) -> dict[str, Any]:
        record = self.reader.job(id)
        assert record is not None
        return record


@pytest.fixture
async def team(tmp_path: Path) -> AsyncIterator[Team]:
    async with leading(Team(str(tmp_path / "state.db"))) as made:
        yield made


async def test_quota_holds_for_an_immediate_claim_and_under_the_next_leader(team: Team) -> None:
    team.set_quota("ann", gpus=1)
    claim = team.claim(box("a", gpus=4))
    await team.parked(1)
    (first,) = await team.send("ann", {"requires": GPU})
    ((sent,), _) = await claim
    assert sent["id"] == first and "user" not in {*sent["requires"], *team.record(first)["requires"]}
    claim = team.claim(box("b", gpus=4))
    await team.parked(1)
    (second,) = await team.send("ann", {"requires": GPU})
    await team.parked(1)
    assert team.record(second)["state"] == "pending"

    await team.dispatcher.begin_term()
    await asyncio.gather(claim, return_exceptions=True)
    team.dispatcher.placement.set_quotas(0, {})  # an outdated copy of the records
    claim = team.claim(box("b", gpus=4))
    await team.parked(1)
    why = "waits for quota: the quota of ann is 1 GPU, with 1 in use, and the job needs 1"
    assert team.dispatcher.waiting.diagnose(team.record(second)).says == why
    assert team.dispatcher.rounds.planner.jobs_over_quota() == 1
    team.set_quota("ann", gpus=2)
    assert await team.given(claim) == [second]


async def test_queued_jobs_of_a_held_user_wait_while_others_start(team: Team) -> None:
    (held,) = await team.send("ann", {})
    await space_holds.replace(team.dispatcher, {"ann": "the disks are full"})
    (other,) = await team.send("bob", {})
    assert await team.given(team.claim(box("a"))) == [other]
    claim = team.claim(box("b"))
    await team.parked(1)
    assert team.dispatcher.waiting.diagnose(team.record(held)).says == "waits for space, because the disks are full"
    await space_holds.replace(team.dispatcher, {})
    assert await team.given(claim) == [held]


async def test_hold_on_a_kind_of_the_populator_spares_its_other_kinds(team: Team) -> None:
    await space_holds.replace(team.dispatcher, {"kind games": "the disks are full"})
    lanes = {kind: lane_text({}, LaneKey(kind=kind, user="populator")) for kind in ("games", "training")}
    jobs = tuple(new_job(kind, kind=kind, requires=lane) for kind, lane in lanes.items())
    team.apply(c.Submit(team.clock.now, jobs, "", ""))
    assert await team.given(team.claim(box("a"))) == ["training"]


async def test_next_member_of_an_array_starts_when_one_is_cancelled(team: Team) -> None:
    team.set_quota("*", jobs=2)
    (array,) = await team.send("ann", {"array": "1-5"})
    assert await team.given(team.claim(box("a"))) == [f"{array}.1", f"{array}.2"]
    claim = team.claim(box("b"))
    await team.parked(1)
    await team.dispatcher.operator.cancel([f"{array}.1"], "test", key="")
    assert await team.given(claim) == [f"{array}.3"]


async def test_batch_with_a_job_that_exceeds_its_quota_is_rejected(team: Team) -> None:
    team.set_quota("ann", gpus=3)
    with pytest.raises(InvalidInput, match="needs 4 GPUs on its 2 nodes, but the quota of ann is 3 GPUs") as caught:
        await team.send("ann", {"requires": GPU}, {"requires": {"gpus": 2}, "nodes": 2})
    assert caught.value.field == "jobs[1].requires.gpus"
    assert not team.state.unfinished_total


@pytest.mark.parametrize(("over_quota", "is_healthy"), [(5_000, True), (4_999, False)])
def test_jobs_over_quota_raise_no_alert_about_a_stalled_queue(over_quota: int, is_healthy: bool) -> None:
    times: dict[str, Any] = dict.fromkeys(("since_completion", "since_pending", "depth_over_for"), 1e6)
    figures = QueueHealthInputs(pending=5_000, held_back=over_quota, stuck=0, completed_hour=0, failed_hour=0, **times)
    assert (not judge(figures, HealthSettings())) == is_healthy
