"""What the queue remembers about lanes that have no pending jobs any more."""

from __future__ import annotations

from coordination.queue import commands as c
from coordination.queue import pending_lanes
from tests.unit.coordination.drive import Queue, new_job


def test_old_lanes_are_forgotten_although_nobody_asks_for_the_changes(monkeypatch):
    monkeypatch.setattr(pending_lanes, "REMEMBERED_LANES", 2)
    queue = Queue()
    position = queue.state.lanes.changed(1).upto
    for number in range(1, 21):
        queue.submit(new_job(f"j{number}", requires=f'{{"memory_mb":{number}}}'))
        queue.apply(c.Claim(queue.now, "w", (c.Pick(number, None),)))
    assert len(queue.state.lanes._changed) <= 4
    assert queue.state.lanes.changed(1, position).whole
