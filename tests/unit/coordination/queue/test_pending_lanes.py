"""The record of changed lanes stays small on every voter."""

from __future__ import annotations

from coordination.queue import pending_lanes
from tests.unit.coordination.drive import Queue, new_job


def test_empty_lanes_are_forgotten_although_nobody_asks_for_the_changes(monkeypatch) -> None:
    monkeypatch.setattr(pending_lanes, "REMEMBERED_LANES", 2)
    queue = Queue()
    upto = queue.state.lanes.changed(1).upto
    for number in range(20):
        queue.submit(new_job(f"job-{number}", requires=f'{{"files":["model {number}"]}}'))
        queue.cancel(f"job-{number}")
    assert len(queue.state.lanes._changed) <= 4
    assert queue.state.lanes.changed(1, upto).whole, "a reader that has missed changes gets all lanes"
