"""A job's checkpoint reaches the next attempt, whatever happens to the attempt that saved it."""

from __future__ import annotations

from pathlib import Path

import pytest

from coordination.errors import Refused
from coordination.queue import commands as c
from tests.unit.coordination.drive import Queue, new_job
from tests.unit.coordination.leader.harness import LeaderWithWorkers


@pytest.fixture
def queue() -> Queue:
    made = Queue()
    made.submit(new_job("a"))
    made.claim("a")
    made.begin("a")
    return made


def save(queue: Queue, text: bytes, *, job: str = "a", attempt: int = 1, worker: str = "w1") -> None:
    queue.apply(c.Begin(queue.now, worker, (c.Began(job, attempt, queue.now, text),)))


def test_checkpoint_of_a_running_job_survives_the_loss_of_its_node(queue: Queue) -> None:
    save(queue, b"1")
    save(queue, b"2")
    assert [state for _, state, _, _ in queue.history("a")] == ["pending", "claimed", "running"]
    queue.apply(c.Expire(queue.now, (c.Lapse("a", 1, "lease_lapsed"),)))
    (again,) = queue.claim("a", worker="w2")
    assert (again.attempt, again.checkpoint) == (2, b"2")


def test_final_checkpoint_replaces_the_periodic_one(queue: Queue) -> None:
    save(queue, b"1")
    queue.finish("a", ok=False, checkpoint=b"2")
    assert queue.claim("a")[0].checkpoint == b"2"


def test_checkpoint_of_a_superseded_attempt_is_ignored(queue: Queue) -> None:
    save(queue, b"1")
    queue.release("a")
    queue.claim("a", worker="w2")
    save(queue, b"2")
    save(queue, b"3", attempt=2, worker="w1")
    assert queue.column("a", "checkpoint") == b"1"


# -- gangs and abandoned attempts --------------------------------------------------------------------------------------


def end(queue: Queue, job: str, worker: str, saved: bytes | None, *, attempt: int = 1) -> Refused | None:
    """Fail an attempt with the entry that a leader of this build writes."""
    done = c.AttemptDone(job, attempt, worker, False, None, "boom", 1, True, queue.now, "exit", checkpoint=saved)
    (answer,) = queue.apply(c.Finish(queue.now, (done,), inherits=True))
    return answer  # type: ignore[no-any-return]


@pytest.fixture
def gang() -> Queue:
    """A running gang, with rank 0 on w0 and rank 1 on w1."""
    queue = Queue()
    queue.submit(new_job("g", spec=b'{"command":["true"],"nodes":2}', requires='{"cpus":1.0,"nodes":2}'))
    queue.apply(c.ClaimGang(queue.now, 1, (c.Place("w0", None), c.Place("w1", None))))
    for worker in ("w0", "w1"):
        queue.begin("g", worker=worker)
    return queue


@pytest.mark.parametrize("first", ["w0", "w1", "the machine of w1"])
def test_gang_keeps_the_checkpoint_of_rank_zero_whichever_member_fails(gang: Queue, first: str) -> None:
    if first == "the machine of w1":
        gang.apply(c.Expire(gang.now, (c.Lapse("g", 1, "lease_lapsed", "w1"),)))
    for worker in ("w0", "w1") if first == "w0" else ("w1", "w0"):
        end(gang, "g", worker, b'"of %s"' % worker.encode())
    assert gang.column("g", "checkpoint") == b'"of w0"'
    assert (gang.column("g", "state"), gang.column("g", "failures")) == ("pending", 1)


@pytest.mark.parametrize("order", ["release", "cancel"])
def test_checkpoint_saved_after_a_release_or_cancel_is_kept(queue: Queue, order: str) -> None:
    queue.release("a") if order == "release" else queue.cancel("a")
    refused = end(queue, "a", "w1", b"2")
    assert refused is not None
    assert refused.status == 409
    assert queue.column("a", "checkpoint") == b"2"


def test_checkpoint_saved_after_the_next_claim_is_ignored(queue: Queue) -> None:
    save(queue, b"1")
    queue.release("a")
    end(queue, "a", "a stranger", b"2")
    queue.claim("a", worker="w2")
    end(queue, "a", "w1", b"3")
    assert queue.column("a", "checkpoint") == b"1"


def test_entries_of_earlier_builds_keep_their_meaning(gang: Queue) -> None:
    gang.finish("g", ok=False, worker="w1", checkpoint=b"1")
    gang.finish("g", ok=False, worker="w0", checkpoint=b"0")
    assert gang.column("g", "checkpoint") == b"1"


async def test_a_worker_that_saves_with_every_heartbeat_writes_an_entry_a_minute(tmp_path: Path) -> None:
    leader = LeaderWithWorkers(str(tmp_path / "state.db"))
    await leader.dispatcher.begin_term()
    leader.give("a", "w")
    await leader.turn()
    kept = []
    for minute in range(3):
        for step in range(6):
            await leader.dispatcher.heartbeats.keep_some_checkpoints(
                "w", [c.Began("a", 1, 5, b"%d" % (minute * 10 + step))]
            )
            kept.append(leader.reader.job("a")["checkpoint"])  # type: ignore[index]
            await leader.turn(10_000)
    assert kept == [0] * 6 + [10] * 6 + [20] * 6
    leader.close()


def test_checkpoint_of_another_member_never_replaces_that_of_rank_zero(gang: Queue) -> None:
    save(gang, b"0", worker="w0", job="g")
    save(gang, b"1", worker="w1", job="g")
    end(gang, "g", "w1", b"2")
    assert gang.column("g", "checkpoint") == b"0"
