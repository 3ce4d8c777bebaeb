"""Bulk retry of failed jobs: filters, slices, and jobs that cannot be retried."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.leader import operator_commands
from coordination.queue import commands as c
from coordination.reads.error_groups import last_line
from tests.support.patience import HUNG
from tests.unit.coordination.drive import T0, new_job
from tests.unit.coordination.leader.test_new_leader import LocalLeader, leading
from tests.unit.coordination.reads.test_error_groups import out_of_memory


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LocalLeader]:
    async with leading(LocalLeader(str(tmp_path / "state.db"))) as leader:
        yield leader


def dead(leader: LocalLeader, *jobs: c.NewJob, error: str = "boom") -> None:
    """Submit the jobs and make each fail permanently."""
    leader.apply(c.Submit(leader.clock.now, tuple(job._replace(max_attempts=1) for job in jobs), "", ""))
    for job in jobs:
        (seq,) = leader.state._db.execute("SELECT seq FROM jobs WHERE id = ?", (job.id,)).fetchone() or (0,)
        leader.apply(c.Claim(leader.clock.now, "w", (c.Pick(int(str(seq)), None),)))
        done = c.AttemptDone(job.id, 1, "w", False, None, error, 1, True, 0, "exit")
        leader.apply(c.Finish(leader.clock.now, (done,)))
        leader.clock.advance(1_000)


def failed(leader: LocalLeader) -> list[str]:
    rows = leader.state._db.execute("SELECT id FROM jobs WHERE state = 'failed' ORDER BY seq")
    return [str(row[0]) for row in rows]


async def retry(leader: LocalLeader, **asked: Any) -> int:
    some = {"kind": None, "group": None, "array": None, "max_age_ms": 1 << 40, "limit": 1_000_000, **asked}
    return (await leader.dispatcher.operator.retry_failed(**some))[0]


async def test_all_failed_jobs_are_retried_in_slices(leader: LocalLeader, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(operator_commands, "RETRY_SLICE", 3)
    dead(leader, *(new_job(f"j{n}") for n in range(10)))
    before = leader.state.applied_index
    assert await retry(leader) == 10
    assert failed(leader) == []
    assert leader.state.applied_index - before == 4
    assert await retry(leader) == 0


@pytest.mark.parametrize(
    ("asked", "left"),
    [
        ({"kind": "training"}, ["a", "c"]),
        ({"group": "team"}, ["a", "b"]),
        ({"kind": "command", "group": "team"}, ["a", "b"]),
        ({"max_age_ms": 2_500}, ["a"]),
        ({"limit": 2}, ["a"]),
        ({"limit": 1, "kind": "command"}, ["a", "b"]),
    ],
    ids=str,
)
async def test_only_matching_jobs_are_retried_newest_first(
    leader: LocalLeader, asked: dict[str, Any], left: list[str]
) -> None:
    dead(leader, new_job("a"), new_job("b", kind="training"), new_job("c", group="team"))
    assert await retry(leader, **asked) == 3 - len(left)
    assert failed(leader) == left


async def test_error_filter_matches_gpu_oom_errors_with_different_numbers(leader: LocalLeader) -> None:
    errors = out_of_memory("2.00", "9.50", 77), out_of_memory("1024.00", "140.62", 4_123_456)
    for name, error in zip(("a", "b"), errors, strict=True):
        dead(leader, new_job(name), error=error)
    assert await retry(leader, error=last_line(errors[1])) == 2


async def test_members_of_one_array_can_be_retried(leader: LocalLeader) -> None:
    dead(leader, new_job("x"))
    leader.apply(c.Submit(leader.clock.now, (new_job("a", array="1-3", max_attempts=1),), "", ""))
    for n, job in enumerate(("a.1", "a.2")):
        leader.apply(c.Claim(leader.clock.now, "w", (c.Pick(3 + n, None),)))
        done = c.AttemptDone(job, 1, "w", False, None, "boom", 1, True, 0, "exit")
        assert leader.apply(c.Finish(leader.clock.now, (done,))) == [None]
    assert await retry(leader, array="a") == 2
    assert failed(leader) == ["x"]
    assert await retry(leader, array="nobody") == 0


async def test_job_that_cannot_be_retried_does_not_block_the_others(
    leader: LocalLeader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(operator_commands, "RETRY_SLICE", 1)
    dead(leader, new_job("dep"), new_job("held", unique_key="u"), new_job("free"))
    leader.apply(c.Submit(leader.clock.now, (new_job("holder", unique_key="u"), new_job("ok")), "", ""))
    async with asyncio.timeout(HUNG):
        assert await retry(leader) == 2
    assert failed(leader) == ["held"]


async def test_job_that_fails_again_meanwhile_is_not_retried_twice(
    leader: LocalLeader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The second failure happens after the command was issued."""
    monkeypatch.setattr(operator_commands, "RETRY_SLICE", 1)
    dead(leader, new_job("a"), new_job("b"))
    given = leader.clock.now
    once = True

    def fails_again() -> None:
        nonlocal once
        if once and leader.state.pending_total:
            once = False
            leader.clock.advance(1_000)
            leader.apply(c.Claim(leader.clock.now, "w", (c.Pick(2, None),)))
            done = c.AttemptDone("b", 2, "w", False, None, "again", 1, False, 0, "exit")
            leader.apply(c.Finish(leader.clock.now, (done,)))

    leader.before_reading = fails_again
    assert await retry(leader) == 2
    assert failed(leader) == ["b"]
    assert leader.clock.now > given >= T0
