"""The start and end of a dispatcher's term, including interrupted starts, and claims whose response was lost."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.permissions import quota_rules, trust_rules
from coordination.leader.space import space_holds
from coordination.leader.term.leases import ActivityReport, Lease, LeaseTable
from coordination.leader.term.rounds import WorkerCapacity
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader
from coordination.scheduling.fit import Offer
from tests.support.patience import HUNG
from tests.unit.coordination.drive import T0, new_job
from tests.unit.coordination.leader.test_new_leader import LEASE, LocalLeader

FREE = Offer(node="w", cpus=8.0, memory_mb=8_000)


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LocalLeader]:
    leader = LocalLeader(str(tmp_path / "state.db"))
    leader.apply(c.Submit(T0, (new_job("a"), new_job("b"), new_job("c")), "", ""))
    leader.apply(c.Claim(T0, "w", (c.Pick(1, None), c.Pick(2, None))))
    leader.apply(c.Begin(T0, "w", (c.Began("a", 1, T0),)))
    yield leader
    leader.reader.close()
    leader.state.close()


async def test_dispatcher_rejects_requests_outside_its_term(leader: LocalLeader) -> None:
    async def refused() -> None:
        for call in (
            leader.dispatcher.submitter.submit([{"command": ["true"]}], batch=False, key="", digest=""),
            leader.dispatcher.placement.claim("w", wait_seconds=0),
            leader.dispatcher.heartbeats.receive("w", [], first=True),
            leader.dispatcher.attempts.describe([("a", 1)]),
            leader.dispatcher.results.finish(()),
            leader.dispatcher.operator.cancel(["a"], "why", key=""),
            leader.dispatcher.operator.clear(include_running=True),
        ):
            with pytest.raises(Refused) as error:
                await call
            assert error.value.status == 503
        with pytest.raises(Refused):
            leader.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 1))

    before = leader.state.applied_index
    await refused()
    await leader.dispatcher.begin_term()
    assert leader.dispatcher.leads
    leader.dispatcher.end_term()
    await refused()
    assert leader.state.applied_index == before


async def test_nothing_of_one_term_is_left_in_the_next(leader: LocalLeader) -> None:
    await leader.dispatcher.begin_term()
    leader.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 1))
    await leader.dispatcher.heartbeats.receive("v", [], first=False)
    leader.apply(c.Cancel(T0, ("b",), "why"))
    await asyncio.sleep(0)  # its events have been processed
    assert leader.dispatcher.leases.notices
    leader.dispatcher.rounds.planner.in_flight.add(7)
    leader.dispatcher.end_term()
    leases = leader.dispatcher.leases
    assert (leader.dispatcher.rounds.capacities, leader.dispatcher.rounds.planner.in_flight) == ({}, set())
    assert (leases.by_job, leases.seen_at, dict(leases.notices)) == ({}, {}, {})
    assert leases.lease_ms == LEASE
    leader.apply(c.Finish(T0, (c.AttemptDone("a", 1, "w", True, None, None, 0, True, T0, "exit"),)))
    await leader.dispatcher.begin_term()
    assert leader.dispatcher.leases.by_job == {}


async def test_dispatcher_ignores_events_outside_its_term(leader: LocalLeader) -> None:
    await leader.dispatcher.begin_term()
    leader.dispatcher.end_term()
    leader.apply(c.Claim(T0, "w", (c.Pick(3, None),)))
    await asyncio.sleep(0)
    assert leader.dispatcher.leases.by_job == {}


async def test_event_delayed_from_the_previous_term_is_harmless(leader: LocalLeader) -> None:
    """`on_events` is called on the apply thread and processed on the event loop. An event from one term can be
    processed in the next, which has already read the same change from the queue."""
    await leader.dispatcher.begin_term()
    leader.apply(c.Claim(T0, "w", (c.Pick(3, None),)))  # published but not processed yet
    leader.dispatcher.end_term()
    await leader.dispatcher.begin_term()
    await asyncio.sleep(0)
    leases = leader.dispatcher.leases
    assert sorted(leases.by_job) == ["a", "b", "c"]
    assert leases.by_job["c"].attempt == 1


async def test_parked_claims_are_rejected_when_the_term_ends(leader: LocalLeader) -> None:
    await leader.dispatcher.begin_term()
    waiting = [asyncio.create_task(leader.dispatcher.placement.claim(worker, wait_seconds=60)) for worker in ("v", "x")]
    while len(leader.dispatcher.rounds._parked) < 2:
        await asyncio.sleep(0)
    leader.dispatcher.end_term()
    async with asyncio.timeout(HUNG):
        for task in waiting:
            with pytest.raises(Refused, match="is not the leader"):
                await task


class SlowLeader(LocalLeader):
    """A leader whose reads and proposals wait until the test completes them."""

    reading: Future[Any] | None = None
    proposing: Future[Any] | None = None
    proposed = 0

    def read(self, question: Any) -> Future[Any]:
        if self.reading is not None:
            return self.reading
        return super().read(question)

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]:
        self.proposed += 1
        if self.proposing is not None:
            return self.proposing
        return super().propose(body)


@pytest.fixture
async def slow(tmp_path: Path) -> AsyncIterator[SlowLeader]:
    leader = SlowLeader(str(tmp_path / "state.db"))
    leader.apply(c.Submit(T0, (new_job("a"), new_job("b"), new_job("c")), "", ""))
    leader.apply(c.Claim(T0, "w", (c.Pick(1, None),)))
    yield leader
    leader.reader.close()
    leader.state.close()


async def test_cancelled_begin_term_leaves_the_dispatcher_closed(slow: SlowLeader) -> None:
    slow.reading = Future()
    beginning = asyncio.create_task(slow.dispatcher.begin_term())
    await asyncio.sleep(0)
    beginning.cancel()
    await asyncio.gather(beginning, return_exceptions=True)
    slow.dispatcher.end_term()
    assert not slow.dispatcher.leads
    slow.reading = None
    slow.apply(c.Claim(T0, "w", (c.Pick(2, None),)))
    await asyncio.sleep(0)
    assert slow.dispatcher.leases.by_job == {}
    await slow.dispatcher.begin_term()
    assert sorted(slow.dispatcher.leases.by_job) == ["a", "b"]


async def test_attempt_that_finishes_during_begin_term_is_expired_once(slow: SlowLeader) -> None:
    """The attempt finishes after the rows are read but before they are loaded, which leaves a stale lease. It lapses
    like any other, and expiring it changes nothing in the queue."""
    rules = (kind.stored(slow.reader) for kind in (quota_rules, space_holds, trust_rules))
    rows = slow.reader.held(), slow.reader.nodes(), *rules
    slow.reading = Future()
    beginning = asyncio.create_task(slow.dispatcher.begin_term())
    await asyncio.sleep(0)
    reading, slow.reading = slow.reading, None
    slow.apply(c.Cancel(T0, ("a",), "why"))
    await asyncio.sleep(0)
    reading.set_result((*rows, [], ""))
    await beginning
    leases = slow.dispatcher.leases
    if "a" in leases.by_job:
        slow.clock.advance(LEASE)
        assert await slow.dispatcher.attempts.expire(leases.lapsed(slow.clock.mono)) == 0
    assert leases.by_job == {}


async def test_proposal_from_a_closed_term_still_reports_its_outcome(slow: SlowLeader) -> None:
    await slow.dispatcher.begin_term()
    slow.proposing = Future()
    slow.proposing.set_running_or_notify_cancel()
    asking = asyncio.create_task(slow.dispatcher.operator.cancel(["a"], "why", key=""))
    await asyncio.sleep(0)
    slow.dispatcher.end_term()
    slow.proposing.set_exception(OutcomeUnknown("deposed"))
    with pytest.raises(OutcomeUnknown):
        await asking


async def test_reservations_of_a_closed_term_are_dropped(slow: SlowLeader) -> None:
    await slow.dispatcher.begin_term()
    slow.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 1))
    slow.proposing = Future()
    slow.proposing.set_running_or_notify_cancel()
    asking = asyncio.create_task(slow.dispatcher.placement.claim("w", wait_seconds=0))
    proposed = slow.proposed
    while slow.proposed == proposed:
        await asyncio.sleep(0)
    slow.dispatcher.end_term()
    slow.proposing.set_exception(OutcomeUnknown("deposed"))
    with pytest.raises(OutcomeUnknown):
        await asking
    slow.proposing = None
    await slow.dispatcher.begin_term()
    slow.dispatcher.placement.update_capacity(WorkerCapacity(FREE, FREE, 5))
    jobs, _ = await slow.dispatcher.placement.claim("w", wait_seconds=0)
    assert [job["id"] for job in jobs] == ["b", "c"]


# -- claims that never arrived ---------------------------------------------------------------------------------------

PATIENCE = LEASE // 6


def held(job: str, worker: str = "w", *, at: int = 0, started: int | None = None) -> Lease:
    return Lease(
        job=job, attempt=1, worker=worker, kind="k", timeout_ms=0, claimed_ms=0, started_ms=started, renewed_at=at,
        alive_at=at,
    )  # fmt: skip


@pytest.mark.parametrize(
    ("attempt", "listed", "now", "lost"),
    [
        pytest.param(held("a"), [], PATIENCE, ["a"], id="granted long ago and not listed"),
        pytest.param(held("a"), [], PATIENCE - 1, [], id="may still be in transit"),
        pytest.param(held("a"), ["a"], PATIENCE, [], id="there"),
        pytest.param(held("a", started=1), [], PATIENCE, [], id="has started: it did arrive"),
        pytest.param(held("a", "v"), [], PATIENCE, [], id="another worker's"),
        pytest.param(held("a", at=PATIENCE), [], PATIENCE + 1, [], id="was listed a moment ago"),
    ],
)
def test_which_claims_never_arrived(attempt: Lease, listed: list[str], now: int, lost: list[str]) -> None:
    table = LeaseTable(lease_ms=LEASE)
    table.grant(attempt)
    assert table.undelivered("w", listed, now, PATIENCE) == lost


async def test_undelivered_claim_is_released_early_without_spending_an_attempt(
    leader: LocalLeader,
) -> None:
    await leader.dispatcher.begin_term()
    leader.clock.advance(PATIENCE)
    running = Beat(ActivityReport("a", 1), T0)
    await leader.dispatcher.heartbeats.receive("w", [running], first=False)  # a partial list
    assert "b" in leader.dispatcher.leases.by_job
    assert await leader.dispatcher.heartbeats.receive("w", [running], first=False, whole=True) == ([], [])
    await asyncio.sleep(0)
    assert sorted(leader.dispatcher.leases.by_job) == ["a"]
    job = leader.reader.job("b")
    assert job is not None
    assert (job["state"], job["history"][-1]["reason"]) == ("pending", "released: its worker never received it")
    # If the lost response arrives after all, its attempt must be killed.
    stale, cancelled = await leader.dispatcher.heartbeats.receive(
        "w", [running, Beat(ActivityReport("b", 1), None)], first=False, whole=True
    )
    assert stale + cancelled == [("b", 1)]


async def test_worker_keeps_the_claims_that_it_lists(leader: LocalLeader) -> None:
    await leader.dispatcher.begin_term()
    for _ in range(10):
        leader.clock.advance(PATIENCE)
        beats = [Beat(ActivityReport("a", 1), T0), Beat(ActivityReport("b", 1), None)]
        assert await leader.dispatcher.heartbeats.receive("w", beats, first=False, whole=True) == ([], [])
    assert sorted(leader.dispatcher.leases.by_job) == ["a", "b"]


# -- reading after the state is replaced -------------------------------------------------------------------------------


def test_reader_reopens_the_file_after_a_snapshot_replaces_it(tmp_path: Path) -> None:
    """Otherwise a new leader would load its leases from the replaced file."""
    path, other = tmp_path / "state.db", tmp_path / "other.db"
    state = QueueState(str(path))
    reader = QueueReader(str(path))
    newer = QueueState(str(other))
    newer.apply_batch([(1, 1, c.encode(c.Submit(T0, (new_job("a"),), "", "")))])
    newer.close()
    with reader.snapshot():
        assert reader.job("a") is None

    def install() -> None:
        for side in ("-wal", "-shm"):
            Path(f"{path}{side}").unlink(missing_ok=True)
        other.replace(path)

    state.replace(install)
    with reader.snapshot():
        assert reader.job("a") is not None
    state.apply_batch([(2, 1, c.encode(c.Submit(T0, (new_job("b"),), "", "")))])
    with reader.snapshot():
        assert reader.job("b") is not None
    reader.close()
    state.close()


async def test_release_in_progress_skips_jobs_that_are_not_in_progress(leader: LocalLeader) -> None:
    await leader.dispatcher.begin_term()
    assert await leader.dispatcher.release_in_progress(["a"], "stuck") == ["a"]
    assert await leader.dispatcher.release_in_progress(["a"], "stuck") == []
