"""Gangs in the dispatcher: each member starts, fails and is forgotten individually."""

from __future__ import annotations

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from coordination.leader.attempts.heartbeats import Beat
from coordination.leader.term.leases import ActivityReport
from coordination.queue import commands as c
from tests.unit.coordination.drive import T0, Queue, connection, new_job
from tests.unit.coordination.leader.test_new_leader import LEASE, LocalLeader

GANG = c.ClaimGang(T0, 1, (c.Place("w0", None), c.Place("w1", None)))


@pytest.fixture
async def leader(tmp_path: Path) -> AsyncIterator[LocalLeader]:
    made = LocalLeader(str(tmp_path / "state.db"))
    gang = new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}')
    made.apply(c.Submit(T0, (gang,), "", ""))
    yield made
    made.reader.close()
    made.state.close()


def column(leader: LocalLeader, name: str) -> Any:
    record = leader.reader.job("g")
    assert record is not None
    return record[name]


def beat(*, attempt: int = 1) -> list[Beat]:
    return [Beat(ActivityReport("g", attempt), T0)]


@pytest.mark.parametrize("then", ["the same leader", "another leader"])
async def test_undelivered_gang_member_is_detected_after_another_has_started(leader: LocalLeader, then: str) -> None:
    await leader.dispatcher.begin_term()
    await leader.dispatcher.propose(GANG)
    await leader.dispatcher.heartbeats.receive("w1", beat(), first=False, whole=True)
    assert column(leader, "state") == "running"
    if then == "another leader":
        await leader.dispatcher.begin_term()
    leader.clock.advance(LEASE // 2)
    await leader.dispatcher.heartbeats.receive("w1", beat(), first=False, whole=True)
    await leader.dispatcher.heartbeats.receive("w0", [], first=False, whole=True)
    assert (column(leader, "state"), column(leader, "failed_attempts")) == ("pending", 0)


async def test_start_of_every_member_is_recorded_in_the_queue(leader: LocalLeader) -> None:
    await leader.dispatcher.begin_term()
    await leader.dispatcher.propose(GANG)
    await leader.dispatcher.heartbeats.receive("w1", beat(), first=False)
    await leader.dispatcher.heartbeats.receive("w0", beat(), first=False)
    assert [member["state"] for member in column(leader, "members")] == ["running", "running"]


async def test_stale_gang_leases_are_expired_once_and_dropped(leader: LocalLeader) -> None:
    """This holds regardless of which member lapses first."""
    await leader.dispatcher.begin_term()
    await leader.dispatcher.propose(GANG)
    unheard = c.encode(c.Cancel(T0, ("g",), "why"))
    leader.state.apply_batch([(leader.state.applied_index + 1, 1, unheard)])
    leader.clock.advance(LEASE)
    leader.dispatcher.leases.of("w0", "g").renewed_at = leader.clock.mono  # type: ignore[union-attr]
    (verdict,) = leader.dispatcher.leases.lapsed(leader.clock.mono)
    assert verdict.lease.worker == "w1"
    assert await leader.dispatcher.attempts.expire([verdict]) == 0
    assert not leader.dispatcher.leases.by_job
    assert not leader.dispatcher.leases.by_worker


async def test_gang_seen_in_both_rows_and_events_has_one_lease_per_member(leader: LocalLeader) -> None:
    leader.before_reading = lambda: leader.apply(GANG)
    await leader.dispatcher.begin_term()
    leader.before_reading = lambda: None
    await leader.dispatcher.begin_term()
    await leader.dispatcher.ask(lambda reader: None)
    leader.dispatcher._note([item for item in leader.bus.tail(0) if item[1].type == "WORK_CLAIMED"])
    assert [held.worker for held in leader.dispatcher.leases.gangs["g"]] == ["w0", "w1"]


def test_member_failure_counts_only_against_its_node(tmp_path: Path) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    gang = new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}')
    queue.submit(gang)
    queue.apply(GANG)
    queue.begin("g", worker="w0")
    queue.finish("g", ok=False, worker="w1")
    assert queue.column("g", "failed_on") == '["w1"]'
    assert queue.events[-1].fields["worker"] == "w1"


def test_member_lease_lapse_counts_only_against_its_node(tmp_path: Path) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    queue.submit(new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}'))
    queue.apply(GANG)
    queue.begin("g", worker="w0")
    queue.apply(c.Expire(queue.now, (c.Lapse("g", 1, "lease_lapsed", "w1"),)))
    assert queue.column("g", "failed_on") == '["w1"]'
    assert "worker w1 stopped" in queue.column("g", "error")


def test_worker_whose_member_succeeded_can_be_forgotten(tmp_path: Path) -> None:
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


async def test_each_workers_assigned_count_includes_its_member(leader: LocalLeader) -> None:
    leader.apply(GANG)
    assert {book.worker: book.assigned for book in leader.reader.workers()} == {"w0": 1, "w1": 1}
    done = c.AttemptDone("g", 1, "w0", True, None, None, 0, True, T0, "exit")
    leader.apply(c.Finish(T0, (done,)))
    assert {book.worker: book.assigned for book in leader.reader.workers()} == {"w0": 0, "w1": 1}


def test_only_the_result_of_rank_zero_is_kept(tmp_path: Path) -> None:
    queue = Queue(str(tmp_path / "state.db"))
    queue.submit(new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}'))
    queue.apply(GANG)
    for worker in ("w0", "w1"):
        queue.finish("g", worker=worker, result=b'"of %s"' % worker.encode())
    assert queue.column("g", "result") == b'"of w0"'
    rows = connection(queue.state).execute("SELECT rank, result FROM members ORDER BY rank").fetchall()
    assert rows == [(0, b'"of w0"'), (1, None)]
