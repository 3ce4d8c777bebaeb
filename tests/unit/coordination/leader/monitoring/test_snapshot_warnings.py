"""A running job's `checkpoint_error` is one of the warnings in its record, and in that of its array."""

from __future__ import annotations

import asyncio
import json
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.job_warnings import WORK_AT_RISK, Trait
from coordination.jobs.features import CURRENT
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport
from tests.unit.coordination.jobs.test_features import Leader
from tests.unit.coordination.leader.test_new_leader import leading

ALL = CURRENT
WARNING = "a retry may lose recent work: the disk is full"


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[Leader]:
    async with leading(Leader(str(tmp_path / "state.db"))) as made:
        yield made


async def report(leader: Leader, worker: str, job: str, progress: Any) -> None:
    beat = Beat(ActivityReport(job, 1, progress=json.dumps(progress).encode()), leader.clock.now)
    await leader.dispatcher.heartbeats.receive(worker, [beat], first=False)


async def warnings(leader: Leader, job: str) -> list[str]:
    return list((await leader.operations().job(job))["warnings"])


@pytest.mark.parametrize("solved", [{"step": 2}, "checkpoint_error", {"checkpoint_error": 0.5}, None])
async def test_the_warning_lasts_as_long_as_the_error_and_drops_no_results(leader: Leader, solved: Any) -> None:
    (job,) = await leader.post({})
    await leader.claim("n1", ALL)
    await report(leader, "n1", job, {"step": 1, "checkpoint_error": "the disk is full"})
    assert await warnings(leader, job) == [WARNING]
    assert Trait.DROPS_RESULTS not in WORK_AT_RISK.traits
    await report(leader, "n1", job, solved)
    assert await warnings(leader, job) == []


@pytest.mark.parametrize("worker", ["n1", "n2"])
async def test_a_gang_has_the_warning_of_any_member(leader: Leader, worker: str) -> None:
    (gang,) = await leader.post({"nodes": 2})
    await leader.claim("n1", ALL)
    await asyncio.gather(leader.claim("n2", ALL), leader.claim("n1", ALL))
    await report(leader, worker, gang, {"checkpoint_error": "the disk is full"})
    assert await warnings(leader, gang) == [f"on {worker}: {WARNING}"]


async def test_an_array_names_three_members_with_the_warning_and_counts_the_rest(leader: Leader) -> None:
    array, other = await leader.post({"array": "8-12"}, {"array": "1"})
    await leader.claim("n1", ALL)
    for index in (12, 11, 10, 9):
        await report(leader, "n1", f"{array}.{index}", {"checkpoint_error": "the disk is full"})
    named = [f"{array}.{index}: {WARNING}" for index in (9, 10, 11)]
    assert await warnings(leader, array) == [*named, "4 active runs have warnings"]
    assert await warnings(leader, other) == []
