"""Failed attempts are counted by node, including those of jobs that succeeded later."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from coordination.reads import failed_attempts
from coordination.reads.failed_attempts import by_node
from coordination.reads.reader import QueueReader
from tests.unit.coordination.drive import DAY, T0, Queue, new_job


@pytest.fixture
def queue(tmp_path: Path) -> Iterator[Queue]:
    made = Queue(str(tmp_path / "state.db"))
    yield made
    made.state.close()


def ran(queue: Queue, id: str, *ends: tuple[str, bool]) -> None:
    """Run a job with one attempt for each (node, ok) pair."""
    queue.submit(new_job(id))
    for attempt, (worker, ok) in enumerate(ends, 1):
        queue.claim(id, worker=worker)
        queue.begin(id, attempt=attempt, worker=worker)
        queue.finish(id, ok=ok, attempt=attempt, worker=worker)


def told(queue: Queue, since_ms: int = T0) -> tuple[list[tuple[str, int, int, int, bool]], bool]:
    reader = QueueReader(queue.state._path)
    try:
        found, whole = reader.failed_attempts(since_ms)
    finally:
        reader.close()
    nodes = by_node(found)
    return [(n["node"], n["attempts"], n["jobs"], n["succeeded_elsewhere"], n["suspect"]) for n in nodes], whole


def test_node_is_suspect_if_its_failed_jobs_succeed_elsewhere(queue: Queue) -> None:
    for n in range(3):
        ran(queue, f"good{n}", ("n3", False), ("n1", True))
    ran(queue, "hopeless", *[("n1", False)] * 3)
    ran(queue, "tries again", ("n3", False))
    ran(queue, "once more there", ("n1", False), ("n1", True))
    ran(queue, "well", ("n3", True))
    assert told(queue) == ([("n3", 4, 4, 3, True), ("n1", 4, 2, 0, False)], True)


def test_released_and_old_attempts_are_not_counted(queue: Queue) -> None:
    ran(queue, "old", ("n3", False), ("n1", True))
    queue.now += 2 * DAY
    queue.submit(new_job("j"))
    queue.claim("j", worker="n3")
    queue.begin("j", worker="n3")
    queue.release("j")
    assert told(queue, queue.now - DAY) == ([], True)


def test_only_the_newest_jobs_are_scanned_and_the_result_is_marked_partial(
    queue: Queue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(failed_attempts, "JOBS", 2)
    for n in range(3):
        queue.now += 1
        ran(queue, f"j{n}", (f"n{n}", False), ("n9", True))
    assert told(queue) == ([("n1", 1, 1, 1, False), ("n2", 1, 1, 1, False)], False)
