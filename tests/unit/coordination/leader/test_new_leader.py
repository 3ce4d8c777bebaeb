"""The state that a dispatcher loads when its term begins. No attempt is expired twice."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from concurrent.futures import Future
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, TypeVar, cast

import pytest

from coordination.daemon_manager import DaemonSupervisor
from coordination.events import EventBus
from coordination.jobs.kinds import Kinds
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.dispatcher import Dispatcher
from coordination.operations import Operations
from coordination.queue import commands as c
from coordination.reads.reader import QueueReader
from coordination.unified_queue_populator import Populator
from tests.support.queues import open_queue
from tests.unit.coordination.drive import T0, new_job

LEASE = 30_000
Leads = TypeVar("Leads", bound="LocalLeader")


class FakeClock:
    def __init__(self) -> None:
        self.now, self.mono = T0, 1_000_000

    def now_ms(self) -> int:
        return self.now

    def mono_ms(self) -> int:
        return self.mono

    def advance(self, ms: int) -> None:
        self.now += ms
        self.mono += ms


def done(work: Callable[[], Any]) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_result(work())
    return future


class LocalLeader:
    """A leader's dispatcher on a real queue, with a journal that commits immediately."""

    def __init__(self, path: str) -> None:
        self.clock, self.bus = FakeClock(), EventBus()
        self.state = open_queue(path)
        self.reader = QueueReader(path)
        self.before_reading: Callable[[], None] = lambda: None
        self.reported: list[tuple[str, str]] = []  # the leader's reports of troubled nodes
        self.dispatcher = Dispatcher(
            journal=self,
            state=self.state,
            read=self.read,
            kinds=Kinds({}, {}),
            clock=self.clock,
            bus=self.bus,
            lease_ms=LEASE,
            on_trouble=lambda node, why: self.reported.append((node, why)),
        )

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]:
        ((result, events),) = self.state.apply_batch([(self.state.applied_index + 1, 1, body)])
        self.bus.publish(events)
        return done(lambda: result)

    def query(self, question: Callable[[], Any]) -> Future[Any]:
        return done(question)

    def read(self, question: Callable[[QueueReader], Any]) -> Future[Any]:
        answer = done(lambda: question(self.reader))
        self.before_reading()
        return answer

    def operations(self) -> Operations:
        """Enough for queries about jobs and the populator."""
        dispatcher, unused = self.dispatcher, cast(Any, None)
        populator, supervisor = Populator(dispatcher, enabled=False), DaemonSupervisor(self.clock, self.bus)
        return Operations(dispatcher, populator, supervisor, *[unused] * 3, Scheduler(dispatcher), queue_stats=unused)

    def apply(self, command: c.Command) -> Any:
        return self.propose(c.encode(command)).result()


@asynccontextmanager
async def leading(leader: Leads) -> AsyncIterator[Leads]:
    """Lead for the duration of the context."""
    await leader.dispatcher.begin_term()
    yield leader
    leader.dispatcher.end_term()
    leader.reader.close()
    leader.state.close()


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LocalLeader]:
    leader = LocalLeader(str(tmp_path / "state.db"))
    leader.apply(c.Submit(T0, (new_job("a", timeout_ms=1_000), new_job("b"), new_job("c")), "", ""))
    leader.apply(c.Claim(T0, "w", (c.Pick(1, None), c.Pick(2, None))))
    leader.apply(c.Begin(T0, "w", (c.Began("a", 1, T0),)))
    yield leader
    leader.reader.close()
    leader.state.close()


async def test_every_attempt_gets_a_full_lease_from_a_new_leader(leader: LocalLeader) -> None:
    leader.clock.advance(3_600_000)  # an hour without a leader
    await leader.dispatcher.begin_term()
    leases = leader.dispatcher.leases
    assert sorted(leases.by_job) == ["a", "b"]
    leader.clock.advance(LEASE - 1)
    assert leases.lapsed(leader.clock.mono) == []
    assert leases.overdue(leader.clock.now, 0) == []
    assert leases.never_started(leader.clock.now, 1_800_000) == []
    leader.clock.advance(1)
    assert {v.lease.job for v in leases.lapsed(leader.clock.mono)} == {
        "b"
    }  # a has run for an hour, see test_absent_nodes
    assert [v.lease.job for v in leases.overdue(leader.clock.now, 0)] == ["a"]
    assert [v.lease.job for v in leases.never_started(leader.clock.now, 1_800_000)] == ["b"]


async def test_new_grant_is_not_overwritten_by_an_older_read(leader: LocalLeader) -> None:
    def another_worker_gets_b() -> None:
        leader.before_reading = lambda: None
        leader.apply(c.Release(T0, ("b",), "why"))
        leader.apply(c.Claim(T0, "v", (c.Pick(2, None),)))

    leader.before_reading = another_worker_gets_b
    loop_turns = leader.dispatcher.begin_term()
    await loop_turns
    leases = leader.dispatcher.leases
    await leader.dispatcher.ask(lambda reader: None)
    by_worker = {worker: sorted(jobs) for worker, jobs in leases.by_worker.items()}
    assert (leases.by_job["b"].worker, leases.by_job["b"].attempt) == ("v", 2)
    assert by_worker == {"w": ["a"], "v": ["b"]}


async def test_stale_lease_of_a_finished_attempt_is_expired_once_and_dropped(leader: LocalLeader) -> None:
    """A read that is older than the events leaves a stale lease, which no event will remove."""
    await leader.dispatcher.begin_term()
    ghost = leader.dispatcher.leases.by_job["b"]
    # publishes no event
    leader.state.apply_batch([(leader.state.applied_index + 1, 1, c.encode(c.Cancel(T0, ("b",), "why")))])
    leader.clock.advance(LEASE)
    verdicts = [v for v in leader.dispatcher.leases.lapsed(leader.clock.mono) if v.lease is ghost]
    assert await leader.dispatcher.attempts.expire(verdicts) == 0
    assert "b" not in leader.dispatcher.leases.by_job
    assert [notice.job for notice in leader.dispatcher.leases.take_notices("w", leader.clock.mono)] == ["b"]


async def test_lapsed_attempts_are_spent_and_their_worker_is_not_ordered_to_kill_them(leader: LocalLeader) -> None:
    await leader.dispatcher.begin_term()
    leader.clock.advance(LEASE)
    assert await leader.dispatcher.attempts.expire(leader.dispatcher.leases.lapsed(leader.clock.mono)) == 2
    assert leader.dispatcher.leases.by_job == {}
    notices = [notice.job for notice in leader.dispatcher.leases.take_notices("w", leader.clock.mono)]
    assert notices == []  # both processes may be running, and can be resumed when the worker reports again
    assert leader.state.pending_total == 3


async def test_stale_lease_does_not_block_a_returning_worker(leader: LocalLeader) -> None:
    await leader.dispatcher.begin_term()
    leader.dispatcher._loop = None  # drop the following events, which leaves a stale lease
    leader.apply(c.Cancel(T0, ("a",), "operator"))
    leader.apply(c.Cancel(T0, ("b",), "operator"))
    del leader.dispatcher.leases.by_worker["w"]["b"]
    assert list(leader.dispatcher.leases.by_worker["w"]) == ["a"]
    assert await leader.dispatcher.heartbeats.receive("w", [], first=True) == ([], [])


async def test_wall_clock_step_expires_no_job(leader: LocalLeader) -> None:
    await leader.dispatcher.begin_term()
    leader.clock.advance(LEASE)
    leader.clock.now += 3 * 3_600_000  # booted three hours slow, and corrected
    assert leader.dispatcher.leases.overdue(leader.dispatcher.steady_ms(), 3_600_000) == []
    assert leader.dispatcher.leases.never_started(leader.dispatcher.steady_ms(), 3_600_000) == []
    assert [v.cause for v in leader.dispatcher.attempts.stuck(3_600_000)] == []


async def test_on_waiting_is_called_when_a_job_starts_waiting_for_its_time(leader: LocalLeader) -> None:
    calls: list[str] = []
    leader.dispatcher.hooks.job_waits.append(lambda: calls.append("waits"))
    assert not leader.dispatcher.waiting.anything_waits
    await leader.dispatcher.begin_term()
    assert calls.pop() == "waits"  # a new leader must wake jobs that were already waiting
    failed = c.AttemptDone("a", 1, "w", False, None, "boom", 1, True, 0, "exit")
    leader.apply(c.Finish(T0, (failed,)))
    await asyncio.sleep(0)
    assert calls == []  # its backoff is 0: it is pending again
    assert not leader.dispatcher.waiting.anything_waits
    leader.apply(c.Submit(T0, (new_job("d", backoff_ms=5_000, max_attempts=2),), "", ""))
    leader.apply(c.Claim(T0, "w", (c.Pick(4, None),)))
    leader.apply(c.Finish(T0, (failed._replace(id="d"),)))
    await asyncio.sleep(0)
    assert calls == ["waits"]
    assert leader.dispatcher.waiting.anything_waits
    leader.apply(c.Submit(T0, (new_job("e"), new_job("f", not_before_ms=T0 + 60_000)), "", ""))
    await asyncio.sleep(0)
    assert calls == ["waits"] * 2
    leader.dispatcher.end_term()
    assert not leader.dispatcher.waiting.anything_waits  # only the leader wakes jobs


async def test_large_finish_request_is_split_into_several_entries(
    leader: LocalLeader, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One large entry would block all others while it is applied."""
    monkeypatch.setattr("coordination.leader.attempts.results.MOST_ENDS", 2)
    await leader.dispatcher.begin_term()
    leader.apply(c.Claim(T0, "w", (c.Pick(3, None),)))
    ends = [c.AttemptDone(id, 1, "w", True, None, None, 0, True, T0, "exit") for id in ("a", "b", "unknown", "c", "a")]
    before = leader.state.applied_index
    answers = await leader.dispatcher.results.finish(tuple(ends))
    assert [answer and answer.status for answer in answers] == [None, None, 404, None, None]
    assert leader.state.applied_index == before + 3
    assert leader.dispatcher.leases.by_job == {}


async def test_new_leader_resolves_names_of_nodes_that_have_not_claimed_yet(leader: LocalLeader) -> None:
    leader.dispatcher.members = lambda: ["box-1", "box-2"]
    await leader.dispatcher.begin_term()
    body = {"command": ["true"], "requires": {"node": "BOX-1"}}
    result = await leader.dispatcher.submitter.submit([body], batch=False, key="", digest="")
    assert leader.reader.job(result["ids"][0])["requires"]["node"] == "box-1"  # type: ignore[index]
