"""Gangs at the desk: each member is its own to start, to be blamed and to be forgotten."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.leader.dispatcher import Beat
from coordination.leader.leases import ActivityReport
from coordination.queue import commands as c
from tests.unit.coordination.drive import T0, Queue, connection, new_job
from tests.unit.coordination.leader.test_new_leader import LEASE, LocalLeader

GANG = c.ClaimGang(T0, 1, (c.Place("w0", None), c.Place("w1", None)))


@pytest.fixture
async def desk(tmp_path: Path) -> AsyncIterator[LocalLeader]:
    made = LocalLeader(str(tmp_path / "state.db"))
    gang = new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}')
    made.apply(c.Submit(T0, (gang,), "", ""))
    yield made
    made.reader.close()
    made.state.close()


def column(desk: LocalLeader, name: str) -> Any:
    record = desk.reader.job("g")
    assert record is not None
    return record[name]


def beat(*, attempt: int = 1) -> list[Beat]:
    return [Beat(ActivityReport("g", attempt), T0)]


@pytest.mark.parametrize("then", ["the same leader", "another leader"])
async def test_a_member_that_was_never_told_of_its_gang_is_missed_though_another_has_started(
    desk: LocalLeader, then: str
) -> None:
    await desk.dispatcher.begin_term()
    await desk.dispatcher.propose(GANG)
    await desk.dispatcher.heartbeat("w1", beat(), first=False, whole=True)
    assert column(desk, "state") == "running"
    if then == "another leader":
        await desk.dispatcher.begin_term()
    desk.clock.advance(LEASE // 2)
    await desk.dispatcher.heartbeat("w1", beat(), first=False, whole=True)
    await desk.dispatcher.heartbeat("w0", [], first=False, whole=True)
    assert (column(desk, "state"), column(desk, "failed_attempts")) == ("pending", 0)


async def test_every_member_that_starts_is_told_to_the_queue(desk: LocalLeader) -> None:
    await desk.dispatcher.begin_term()
    await desk.dispatcher.propose(GANG)
    await desk.dispatcher.heartbeat("w1", beat(), first=False)
    await desk.dispatcher.heartbeat("w0", beat(), first=False)
    assert [member["state"] for member in column(desk, "members")] == ["running", "running"]


async def test_a_ghost_of_a_gang_is_given_up_once_and_then_forgotten(desk: LocalLeader) -> None:
    """Whichever of its members lapses first."""
    await desk.dispatcher.begin_term()
    await desk.dispatcher.propose(GANG)
    unheard = c.encode(c.Cancel(T0, ("g",), "why"))
    desk.state.apply_batch([(desk.state.applied_index + 1, 1, unheard)])
    desk.clock.advance(LEASE)
    desk.dispatcher.leases.of("w0", "g").renewed_at = desk.clock.mono  # type: ignore[union-attr]
    (verdict,) = desk.dispatcher.leases.lapsed(desk.clock.mono)
    assert verdict.lease.worker == "w1"
    assert await desk.dispatcher.expire([verdict]) == 0
    assert not desk.dispatcher.leases.by_job
    assert not desk.dispatcher.leases.by_worker


async def test_a_gang_that_is_told_of_by_rows_and_by_events_is_held_once(desk: LocalLeader) -> None:
    desk.before_reading = lambda: desk.apply(GANG)
    await desk.dispatcher.begin_term()
    desk.before_reading = lambda: None
    await desk.dispatcher.begin_term()
    await desk.dispatcher.ask(lambda reader: None)
    desk.dispatcher._note([item for item in desk.bus.tail(0) if item[1].type == "WORK_CLAIMED"])
    assert [held.worker for held in desk.dispatcher.leases.gangs["g"]] == ["w0", "w1"]


def test_what_fails_with_one_member_is_held_against_its_node_and_no_other(tmp_path: Path) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    gang = new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}')
    queue.submit(gang)
    queue.apply(GANG)
    queue.begin("g", worker="w0")
    queue.finish("g", ok=False, worker="w1")
    assert queue.column("g", "failed_on") == '["w1"]'
    assert queue.events[-1].fields["worker"] == "w1"


def test_the_silence_of_one_member_is_held_against_its_node_and_no_other(tmp_path: Path) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    queue.submit(new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}'))
    queue.apply(GANG)
    queue.begin("g", worker="w0")
    queue.apply(c.Expire(queue.now, (c.Lapse("g", 1, "lease_lapsed", "w1"),)))
    assert queue.column("g", "failed_on") == '["w1"]'
    assert "worker w1 stopped" in queue.column("g", "error")


def test_a_worker_whose_member_has_ended_well_may_go(tmp_path: Path) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    gang = new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}')
    queue.submit(gang)
    queue.apply(GANG)
    queue.begin("g", worker="w0")
    queue.finish("g", worker="w0")
    queue.apply(c.ForgetWorkers(queue.now, ("w0",), "silent"))
    assert queue.column("g", "state") == "running"
    queue.finish("g", worker="w1")
    assert queue.column("g", "state") == "completed"


async def test_the_books_of_each_worker_count_its_member(desk: LocalLeader) -> None:
    desk.apply(GANG)
    assert {book.worker: book.assigned for book in desk.reader.workers()} == {"w0": 1, "w1": 1}
    done = c.AttemptDone("g", 1, "w0", True, None, None, 0, True, T0, "exit")
    desk.apply(c.Finish(T0, (done,)))
    assert {book.worker: book.assigned for book in desk.reader.workers()} == {"w0": 0, "w1": 1}


def test_of_the_results_of_a_gang_only_the_first_is_kept(tmp_path: Path) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    queue.submit(new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}'))
    queue.apply(GANG)
    for worker in ("w0", "w1"):
        queue.finish("g", worker=worker, result=b'"of %s"' % worker.encode())
    assert queue.column("g", "result") == b'"of w0"'
    rows = connection(queue.state).execute("SELECT rank, result FROM members ORDER BY rank").fetchall()
    assert rows == [(0, b'"of w0"'), (1, None)]
