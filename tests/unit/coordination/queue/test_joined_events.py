"""An entry that changes many jobs in the same way produces one event, which is counted once per job."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from coordination.events import Event
from coordination.events import EventType as E
from coordination.leader.monitoring.queue_stats import QueueStats
from coordination.queue import commands as c
from p2p.monitoring.prometheus.parts import EventCounts
from tests.support.queues import open_queue
from tests.unit.coordination.drive import T0, Queue, new_job
from tests.unit.coordination.queue.test_previous_release import Journal

IDS = [f"j{n}" for n in range(120)]


def lives() -> list[Event]:
    """Return the events of jobs that are submitted, claimed and completed together."""
    ends = [c.AttemptDone(id, 1, "w", True, b"{}", None, 0, True, T0 + 20, "exit") for id in IDS]
    commands = [
        c.Submit(T0, tuple(new_job(id, spec=b'{"command":["%s"]}' % id.encode()) for id in IDS), "", ""),
        c.Claim(T0 + 10, "w", tuple(c.Pick(n + 1, None) for n in range(len(IDS)))),
        c.Finish(T0 + 90, tuple(ends)),
    ]
    entries = [(index, 1, c.encode(command)) for index, command in enumerate(commands, 1)]
    return [event for _, events in open_queue().apply_batch(entries) for event in events]


def test_a_sweep_has_an_event_for_each_step_not_for_each_job() -> None:
    steps = [E.WORK_QUEUED, E.WORK_CLAIMED, E.WORK_STARTED, E.WORK_COMPLETED]
    assert [(event.type, list(event.jobs)) for event in lives()] == [(step, IDS) for step in steps]


def test_statistics_count_each_job_of_a_joined_event() -> None:
    def figures(events: list[Event]) -> Any:
        stats, counts = QueueStats(lambda: 0, lambda: T0), EventCounts(str)
        for listener in (stats, counts):
            listener.on_events(list(enumerate(events)))
        return counts.attempts, stats.waits(), stats.runs(), stats.minutes(T0 // 60_000, 1)

    assert figures(lives()) == figures([single for event in lives() for single in event.each()])
    assert figures(lives())[0] == {("claimed", "command"): len(IDS), ("started", "command"): len(IDS)}


def test_a_voter_that_has_just_started_joins_the_same_events(tmp_path: Path) -> None:
    """A restarted voter has no jobs in memory, and voters compare digests of their events."""
    entries = Journal(1, later=True).queue.entries
    steady = [events for _, events in open_queue().apply_batch(entries)]
    assert any(event.also for events in steady for event in events if event.type is E.WORK_COMPLETED)
    for entry, events in zip(entries, steady, strict=True):
        state = open_queue(str(tmp_path / "state.db"))
        assert state.apply_batch([entry])[0][1] == events
        state.close()


def test_result_repeated_within_an_entry_is_counted_once() -> None:
    queue = Queue()
    queue.submit(new_job("a"), new_job("b"))
    queue.claim("a", "b")
    ends = tuple(c.AttemptDone(id, 1, "w1", True, b"%d" % n, None, 0, True, 0, "exit") for n, id in enumerate("aba"))
    assert queue.apply(c.Finish(T0, ends)) == [None, None, None]
    assert [event.fields["job"] for event in queue.events if event.type is E.WORK_COMPLETED] == ["a", "b"]
    assert queue.column("a", "result") == b"0"
