"""The event bus is numbered, ordered and bounded, and one listener cannot stop another."""

from __future__ import annotations

import logging
import threading

import pytest

from coordination.events import Event, EventBus
from coordination.events import EventType as E
from tests.support.patience import HUNG

Numbered = list[tuple[int, Event]]


def event(n: int) -> Event:
    return Event(E.WORK_QUEUED, n, {"job": f"j{n}"})


def test_events_are_numbered_from_one_without_gaps() -> None:
    bus = EventBus()
    got: Numbered = []
    bus.subscribe(got.extend)
    bus.publish([event(1), event(2)])
    bus.publish([])
    bus.publish([event(3)])
    assert [(n, e.at_ms) for n, e in got] == [(1, 1), (2, 2), (3, 3)]


def test_tail_returns_the_events_after_a_number() -> None:
    bus = EventBus()
    bus.publish(event(n) for n in range(1, 6))
    assert [n for n, _ in bus.tail(3)] == [4, 5]
    assert bus.tail(5) == []


def test_tail_is_bounded_and_keeps_the_newest() -> None:
    bus = EventBus()
    bus.publish(event(n) for n in range(EventBus.TAIL + 10))
    bus.publish([event(0)])
    numbers = [n for n, _ in bus.tail()]
    assert numbers == list(range(12, EventBus.TAIL + 12))


def test_node_events_are_not_evicted_by_job_events() -> None:
    bus = EventBus()
    bus.publish([event(1), Event(E.NODE_DEAD, 2, {"node": "n2"}), event(3)])
    bus.publish(Event(E.WORK_FAILED, n, {"job": f"a.{n}"}) for n in range(EventBus.TAIL))
    found = bus.tail()
    assert (found[0][0], found[0][1].type, found[1][0]) == (2, E.NODE_DEAD, 4)
    assert (bus.forgotten(0), bus.forgotten(1), bus.forgotten(3)) == (2, 1, 0)
    bus.publish(Event(E.NODE_JOINED, n, {"node": "n2"}) for n in range(EventBus.OTHERS))
    assert len(bus.tail()) == EventBus.TAIL + EventBus.OTHERS


def test_numbers_increase_across_a_restart_and_evicted_events_are_counted() -> None:
    """A client that resumes with a number from before the restart misses no event since the restart."""
    before, after = EventBus(first=1_000), EventBus(first=1_000_000)
    before.publish(event(n) for n in range(40))
    newest = before.tail()[-1][0]
    after.publish(event(n) for n in range(60))  # more than there were before
    assert [e.at_ms for _, e in after.tail(newest)] == list(range(60))
    assert (after.forgotten(newest), after.forgotten(1_000_009)) == (0, 0)
    after.publish(event(n) for n in range(EventBus.TAIL))
    assert after.tail(newest)[0][0] == 1_000_060
    assert (after.forgotten(newest), after.forgotten(1_000_009), after.forgotten(1_000_059)) == (60, 50, 0)
    assert after.forgotten(5_000_000) == 60, "a number from a process whose clock was ahead"


def test_unsubscribed_listener_receives_nothing_more() -> None:
    bus = EventBus()
    first: Numbered = []
    second: Numbered = []
    leave = bus.subscribe(first.extend)
    bus.subscribe(second.extend)
    bus.publish([event(1)])
    leave()
    leave()
    bus.publish([event(2)])
    assert ([n for n, _ in first], [n for n, _ in second]) == ([1], [1, 2])


def test_event_published_by_a_listener_is_delivered_afterwards_to_all() -> None:
    bus = EventBus()
    orders: list[list[int]] = [[], []]

    def first(batch: Numbered) -> None:
        orders[0] += [n for n, _ in batch]
        if batch[0][0] == 1:
            bus.publish([event(2)])

    bus.subscribe(first)
    bus.subscribe(lambda batch: orders[1].extend(n for n, _ in batch))
    bus.publish([event(1)])
    assert orders == [[1, 2], [1, 2]]


def test_listeners_see_one_order_with_concurrent_publishers() -> None:
    bus = EventBus()
    got: list[int] = []
    hold, go = threading.Event(), threading.Event()

    def listener(batch: Numbered) -> None:
        if batch[0][0] == 1:
            hold.set()
            assert go.wait(HUNG)
        got.extend(n for n, _ in batch)

    bus.subscribe(listener)
    first = threading.Thread(target=bus.publish, args=([event(1)],))
    first.start()
    assert hold.wait(HUNG)
    second = threading.Thread(target=bus.publish, args=([event(2)],))
    second.start()
    second.join(0.05)  # must not finish before the first
    go.set()
    first.join()
    second.join()
    assert got == [1, 2]


def test_listener_that_raises_is_logged_and_does_not_stop_the_others(caplog: pytest.LogCaptureFixture) -> None:
    bus = EventBus()
    got: Numbered = []

    def broken(batch: Numbered) -> None:
        raise RuntimeError("full")

    bus.subscribe(broken)
    bus.subscribe(got.extend)
    with caplog.at_level(logging.ERROR):
        bus.publish([event(1)])
        bus.publish([event(2)])
    assert [n for n, _ in got] == [1, 2]
    assert "events 1 to 1" in caplog.text


def test_event_as_json() -> None:
    assert Event(E.NODE_DEAD, 1_500, {"node": "n2"}).as_json() == {"event": "NODE_DEAD", "at": 1.5, "node": "n2"}


def test_released_event_names_are_unchanged() -> None:
    names = (
        "WORK_QUEUED WORK_CLAIMED WORK_STARTED WORK_COMPLETED WORK_FAILED WORK_RETRIED WORK_TIMEOUT WORK_RELEASED "
        "WORK_CANCELLED WORK_STALLED NODE_JOINED NODE_SUSPECT NODE_DEAD NODE_LEFT LEADER_ELECTED LEADER_LOST "
        "VOTER_ADDED VOTER_REMOVED DAEMON_RESTARTED DAEMON_FAILED ALERT_RAISED ALERT_CLEARED"
    )
    assert set(names.split()) <= {str(name) for name in E}
    assert all(name.value == name.name for name in E)


def joined(first: int, many: int) -> Event:
    return event(first)._replace(also=[f"j{n}" for n in range(first + 1, first + many)])


def test_each_job_of_a_joined_event_has_a_number_of_its_own() -> None:
    bus = EventBus()
    single: Numbered = []
    together: Numbered = []
    bus.subscribe(single.extend)
    bus.subscribe(together.extend, joined=True)
    bus.publish([joined(1, 3), event(4)])
    assert together == [(1, joined(1, 3)), (4, event(4))]
    assert [(n, e.fields, e.also) for n, e in single] == [(n, {"job": f"j{n}"}, ()) for n in (1, 2, 3, 4)]
    assert bus.tail() == single
    assert bus.tail(2) == single[2:], "a listener may resume within a joined event"


@pytest.mark.parametrize("many", [7, 500, EventBus.TAIL, EventBus.TAIL + 1])
def test_joined_and_single_events_are_retained_equally(many: int) -> None:
    bus, other = EventBus(), EventBus()
    for first in range(1, 3 * EventBus.TAIL, many):
        bus.publish([joined(first, many)])
        other.publish(joined(first, many).each())
    for after in (0, 10, 5_000, 5_999):
        assert (bus.tail(after), bus.forgotten(after)) == (other.tail(after), other.forgotten(after))
    assert sum(event.many for _, event in bus._tail) < EventBus.TAIL + many
