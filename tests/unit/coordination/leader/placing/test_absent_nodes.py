"""Attempts on an unresponsive node: how long the leader waits, and how they resume."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from coordination.errors import OutcomeUnknown
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import MOST_PATIENCE_MS, ActivityReport, AttemptId
from coordination.queue import commands as c
from tests.unit.coordination.drive import T0
from tests.unit.coordination.leader.harness import LeaderWithWorkers
from tests.unit.coordination.leader.test_new_leader import LEASE

HOUR = 3_600_000


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LeaderWithWorkers]:
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    yield leader
    leader.close()


def state(leader: LeaderWithWorkers, job: str) -> tuple[str, str | None, int, int]:
    record = leader.reader.job(job)
    assert record is not None
    return record["state"], record["worker"], record["attempt"], record["failed_attempts"]


async def begin(leader: LeaderWithWorkers, job: str, worker: str = "w", **changes: object) -> None:
    leader.submit(job, **changes)
    leader.give(job, worker)
    await leader.turn()
    assert await beat(leader, job, worker) == ([], [])


async def beat(
    leader: LeaderWithWorkers, job: str, worker: str = "w", attempt: int = 1
) -> tuple[list[AttemptId], list[AttemptId]]:
    """Send a heartbeat that lists the job as running since T0."""
    answer = await leader.dispatcher.heartbeats.receive(
        worker, [Beat(ActivityReport(job, attempt), T0)], first=False, whole=True
    )
    await leader.turn()
    return answer


async def lose(leader: LeaderWithWorkers, silent: int = LEASE) -> int:
    """Let `silent` ms pass without heartbeats and return the number of attempts that expire."""
    leader.clock.advance(silent)
    given_up = await leader.dispatcher.attempts.expire(leader.dispatcher.leases.lapsed(leader.clock.mono))
    await leader.turn()
    return given_up


@pytest.mark.parametrize("attempts", [3, 1], ids=["attempts left", "no attempts left"])
@pytest.mark.parametrize("which", ["the same leader", "the next leader"])
async def test_job_resumes_if_its_node_returns_in_time(leader: LeaderWithWorkers, attempts: int, which: str) -> None:
    await begin(leader, "a", max_attempts=attempts, backoff_ms=10_000)
    assert await lose(leader) == 1
    assert state(leader, "a")[0] == ("waiting" if attempts > 1 else "failed")
    if which == "the next leader":
        leader.dispatcher.end_term()
        leader.dispatcher = leader.successor()
        await leader.dispatcher.begin_term()
    assert await beat(leader, "a") == ([], [])
    assert state(leader, "a") == ("running", "w", 1, 0)
    assert await lose(leader) == 1, "the resumed attempt has a lease again"


async def test_returning_node_must_kill_a_job_that_restarted_elsewhere(leader: LeaderWithWorkers) -> None:
    await begin(leader, "a")
    await lose(leader)
    leader.give("a", "v")
    await leader.turn()
    assert await beat(leader, "a") == ([("a", 1)], [])
    assert state(leader, "a")[:3] == ("claimed", "v", 2)


@pytest.mark.parametrize("how", ["cancelled", "released", "another worker's"])
async def test_only_the_workers_own_lapsed_attempt_resumes(leader: LeaderWithWorkers, how: str) -> None:
    await begin(leader, "a")
    if how == "released":
        leader.apply(c.Release(T0, ("a",), "by hand"))
    else:
        await lose(leader)
    if how == "cancelled":
        leader.apply(c.Cancel(T0, ("a",), "by hand"))
    await leader.turn()
    before, entries = state(leader, "a"), leader.state.applied_index
    worker = "v" if how == "another worker's" else "w"
    for _ in range(3):
        stale, cancelled = await beat(leader, "a", worker)
        assert stale + cancelled == [("a", 1)]
    assert state(leader, "a") == before
    assert leader.state.applied_index <= entries + 1, "repeated heartbeats write at most one entry"


async def test_resumed_attempt_keeps_its_gpus_in_the_queue(leader: LeaderWithWorkers) -> None:
    leader.submit("a")
    leader.apply(c.Claim(T0, "w", (c.Pick(1, '["GPU-1"]'),)))
    await leader.turn()
    await beat(leader, "a")
    await lose(leader)
    await beat(leader, "a")
    (held,) = leader.reader.held()
    assert held.gpus == '["GPU-1"]'


@pytest.mark.parametrize(
    ("ran", "patience"),
    [(0, LEASE), (10 * LEASE, LEASE), (HOUR, HOUR // 10), (100 * HOUR, MOST_PATIENCE_MS)],
)
async def test_leader_waits_longer_for_a_job_that_has_run_longer(
    leader: LeaderWithWorkers, ran: int, patience: int
) -> None:
    await begin(leader, "a")
    leader.clock.advance(ran)
    await beat(leader, "a")
    assert await lose(leader, patience - 1) == 0
    assert await lose(leader, 1) == 1


async def test_lost_after_seconds_overrides_the_wait(leader: LeaderWithWorkers) -> None:
    await begin(leader, "a", spec=b'{"command":["true"],"lost_after_seconds":120}')
    leader.dispatcher.end_term()
    await leader.dispatcher.begin_term()
    leader.clock.advance(HOUR)
    await beat(leader, "a")
    assert await lose(leader, 119_999) == 0
    assert await lose(leader, 1) == 1


async def test_leaving_node_gets_no_extra_wait(leader: LeaderWithWorkers) -> None:
    await begin(leader, "a")
    leader.clock.advance(HOUR)
    await beat(leader, "a")
    await leader.dispatcher.placement.leave("w", 5.0)
    assert await lose(leader) == 1


async def test_unconfirmed_leader_keeps_a_lease_but_acknowledges_no_renewal(leader: LeaderWithWorkers) -> None:
    await begin(leader, "a")
    leader.clock.advance(LEASE - 1)
    leader.dispatcher.is_confirmed = lambda: False
    with pytest.raises(OutcomeUnknown):
        await beat(leader, "a")
    assert await lose(leader, LEASE - 1) == 0
