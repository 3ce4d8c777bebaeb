"""Which attempts held which pool nodes, as read from a real queue."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.pools.names import label_of, machine_name
from coordination.queue import commands as c
from coordination.reads.reader import QueueReader
from p2p.features.pools import cost_routes
from tests.unit.coordination.drive import T0, Queue, connection, new_job

A, B, OTHER = (machine_name("p", label_of("cluster"), number) for number in (1, 20, 3))


class Stored(Queue):
    def __init__(self, path: Path) -> None:
        super().__init__(str(path))
        self.reader = QueueReader(str(path))

    def held(self, since: int = 0) -> list[tuple[str, str, int, int]]:
        found, after = [], 0
        while after is not None:
            more, after = cost_routes.read_slice(self.reader, {A, B}, after=after, since_ms=T0 + since, now_ms=self.now)
            found += more
        return sorted(
            (allocation.job, allocation.node, allocation.from_ms - T0, allocation.to_ms - T0) for allocation in found
        )


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Stored]:
    made = Stored(tmp_path / "state.db")
    yield made
    made.reader.close()
    made.state.close()


def test_each_attempt_on_a_pool_node_lasts_from_its_claim_to_its_end_or_until_now(queue: Stored) -> None:
    queue.submit(new_job("j"), new_job("waits"))
    for attempt, node in enumerate((A, "own", OTHER, B), 1):
        queue.claim("j", worker=node)
        queue.now += 1
        queue.begin("j", attempt=attempt, worker=node)
        queue.now += 4
        if node != B:
            queue.release("j")
        queue.now += 5
        queue.wake()
    assert queue.held() == [("j", A, 0, 5), ("j", B, 30, 40)]


def test_slices_cover_every_job_that_had_not_finished_before_the_period(
    queue: Stored, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(cost_routes, "SLICE", 2)
    queue.submit(new_job("a", array="1-6"))
    for n in range(1, 7):
        queue.claim(f"a.{n}", worker=A)
        queue.now += 10
        queue.finish(f"a.{n}", worker=A)
    assert queue.held(since=15) == [(f"a.{n}", A, 10 * n - 10, 10 * n) for n in range(2, 7)]


def test_gang_counts_on_each_node_and_its_earlier_attempt_where_logs_were_stored(queue: Stored) -> None:
    queue.submit(new_job("g", requires='{"gpus":1,"nodes":2}'))
    for nodes in (("own", A), (A, B)):
        queue.apply(c.ClaimGang(queue.now, 1, tuple(c.Place(node, None) for node in nodes)))
        queue.now += 10
        queue.release("g")
        queue.wake()
    assert queue.held() == [("g", A, 10, 20), ("g", B, 10, 20)]
    for attempt, node in ((1, A), (2, B)):
        connection(queue.state).execute("INSERT INTO stored_logs VALUES (1, ?, ?, 1, '', 0, 0, 1)", (attempt, node))
    assert queue.held() == [("g", A, 0, 10), ("g", A, 10, 20), ("g", B, 10, 20)]


def test_attempts_that_a_long_history_has_lost_are_omitted_but_still_counted(queue: Stored) -> None:
    queue.submit(new_job("j"))
    for _ in range(80):
        queue.claim("j", worker=A)
        queue.now += 1
        queue.release("j")
        queue.now += 1
        queue.wake()
    assert {end - start for _, _, start, end in queue.held()} == {1}
    assert len(queue.held()) < 80
    assert cost_routes.count_claims(queue.reader, [A, B]) == {A: 80}


def test_allocation_has_the_user_and_jobs_and_arrays_have_names(queue: Stored) -> None:
    spec = b'{"command":["true"],"user":"ann","name":"train"}'
    queue.submit(new_job("j", spec=spec, group="vision"), new_job("a", array="1-2", spec=spec))
    queue.claim("j", worker=A)
    [allocation], _ = cost_routes.read_slice(queue.reader, {A}, after=0, since_ms=0, now_ms=queue.now)
    assert (allocation.user, allocation.group, allocation.kind) == ("ann", "vision", "command")
    assert [cost_routes.name_of(queue.reader, id) for id in ("j", "a", "gone")] == ["train", "train", None]
