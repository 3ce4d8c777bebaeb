"""Progress reports are repeated until the current leader has them."""

from p2p.worker.to_leader.heartbeats import REPEATED_BYTES, ProgressOutbox

A, B = ("a", 1), ("b", 1)


def test_report_is_repeated_until_it_is_sent():
    outbox = ProgressOutbox()
    assert outbox.due({A: b"1"}, [A]) == {A: b"1"}
    assert outbox.due({}, [A]) == {A: b"1"}
    outbox.sent({A: b"1"})
    assert outbox.due({}, [A]) == {}


def test_new_leader_gets_the_newest_reports_of_running_attempts():
    outbox = ProgressOutbox()
    outbox.sent(outbox.due({A: b"1", B: b"1"}, [A, B]))
    outbox.sent(outbox.due({A: b"2"}, [A, B]))
    outbox.repeat_all()
    assert outbox.due({}, [A]) == {A: b"2"}


def test_large_reports_are_repeated_over_several_heartbeats():
    outbox = ProgressOutbox()
    outbox.sent(outbox.due(dict.fromkeys([A, B], b"x" * REPEATED_BYTES), [A, B]))
    outbox.repeat_all()
    outbox.sent(first := outbox.due({}, [A, B]))
    assert sorted([*first, *outbox.due({}, [A, B])]) == [A, B]
    assert len(first) == 1
