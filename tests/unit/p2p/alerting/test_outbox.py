"""Which pending notifications the outbox delivers, and in what order."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.alerting.delivery.notice import Notice, State
from p2p.alerting.delivery.outbox import Outbox, Outcome


def notice(state: State, name: str, was: str = "") -> Notice:
    severity = "critical" if was else "warning"
    return Notice(state, f"cluster/{name}", name, severity, "…", "queue", "n1", 1.0, 2.0, was)


def filled(*steps: tuple[State, str], limit: int = 100) -> Outbox:
    box = Outbox(limit)
    for state, name in steps:
        box.put(notice(state, name))
    return box


def told(box: Outbox, outcome: Outcome = Outcome.DELIVERED) -> list[tuple[str, str]]:
    """Drain the outbox and return the (state, alert) pairs."""
    rows = []
    while (current := box.begin()) is not None:
        rows.append((current.state, current.alert))
        box.end(outcome)
    return rows


def test_order_is_kept() -> None:
    box = filled(("raised", "a"), ("raised", "b"), ("raised", "c"))
    assert told(box) == [("raised", "a"), ("raised", "b"), ("raised", "c")]
    assert [n.alert for n in box.settled] == ["a", "b", "c"]


def test_alert_cleared_before_delivery_is_not_sent() -> None:
    box = filled(("raised", "a"), ("raised", "b"), ("cleared", "a"))
    assert told(box) == [("raised", "b")]
    assert sorted((n.alert, n.state) for n in box.settled) == [("a", "cleared"), ("a", "raised"), ("b", "raised")]


def test_clearing_of_a_delivered_alert_is_sent() -> None:
    box = filled(("raised", "a"))
    told(box)
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_clearing_of_an_alert_from_an_earlier_leader_is_sent() -> None:
    assert told(filled(("cleared", "a"))) == [("cleared", "a")]


def test_clearing_is_sent_after_the_raising_in_flight() -> None:
    box = filled(("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.end(Outcome.DELIVERED)
    assert told(box) == [("cleared", "a")]


def test_clearing_is_dropped_if_the_raising_in_flight_fails() -> None:
    box = filled(("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.end(Outcome.UNDELIVERED)
    assert told(box) == []
    box.put(notice("raised", "a"))
    box.put(notice("raised", "b"))
    assert told(box) == [("raised", "a"), ("raised", "b")]


def test_clearing_of_an_undelivered_alert_is_dropped_only_once() -> None:
    box = filled(("raised", "a"))
    assert told(box, Outcome.UNDELIVERED) == [("raised", "a")]
    box.put(notice("cleared", "a"))
    assert told(box) == []
    box.put(notice("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.end(Outcome.DELIVERED)
    assert told(box) == [("cleared", "a")]


def test_flapping_during_an_outage_sends_one_clearing() -> None:
    """The alert is cleared, raised and cleared again while the receiver is down."""
    box = filled(("raised", "a"))
    told(box)
    for state in ("cleared", "raised", "cleared"):
        box.put(notice(state, "a"))  # type: ignore[arg-type]
    assert told(box) == [("cleared", "a")]


def test_oldest_notices_are_dropped_and_counted_when_full() -> None:
    box = filled(*(("raised", f"a{n}") for n in range(5)), limit=3)  # type: ignore[arg-type]
    assert (box.dropped, len(box)) == (2, 3)
    box.put(notice("cleared", "a0"))  # its raising was never delivered
    assert told(box) == [("raised", "a2"), ("raised", "a3"), ("raised", "a4")]


@pytest.mark.parametrize("begun", [False, True])
def test_reminder_is_dropped_while_the_raising_is_pending(begun: bool) -> None:
    box = filled(("raised", "a"))
    if begun:
        box.begin()
    box.put(notice("standing", "a"))
    if begun:
        box.end(Outcome.DELIVERED)
    assert told(box) == ([] if begun else [("raised", "a")])


def test_clearing_replaces_a_pending_reminder() -> None:
    box = filled(("raised", "a"))
    told(box)
    box.put(notice("standing", "a"))
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_reminder_and_clearing_of_an_undelivered_alert_are_sent() -> None:
    box = filled(("raised", "a"))
    told(box, Outcome.UNDELIVERED)
    box.put(notice("standing", "a"))
    assert told(box) == [("standing", "a")]
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


@pytest.mark.parametrize("outcome", list(Outcome))
def test_clearing_of_an_escalated_alert_is_sent(outcome: Outcome) -> None:
    """The receiver got the warning, so it needs the clearing whether or not the escalation arrived."""
    box = filled(("raised", "a"))
    told(box)
    box.put(notice("raised", "a", was="warning"))
    assert told(box, outcome) == [("raised", "a")]
    box.put(notice("raised", "a", was="warning"))
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_alert_escalated_and_cleared_before_delivery_is_not_sent() -> None:
    box = filled(("raised", "a"))
    box.put(notice("raised", "a", was="warning"))
    box.put(notice("cleared", "a"))
    assert told(box) == []
    assert len(box.settled) == 3


def test_clearing_is_sent_after_a_failed_reminder() -> None:
    box = filled(("raised", "a"))
    told(box)
    box.put(notice("standing", "a"))
    told(box, Outcome.UNDELIVERED)
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_notice_that_is_put_back_is_sent_next() -> None:
    box = filled(("raised", "a"), ("raised", "b"))
    box.begin()
    box.put_back()
    assert len(box) == 2
    assert told(box) == [("raised", "a"), ("raised", "b")]


# -- postponed notices -------------------------------------------------------------------------------------------------


def put_off(box: Outbox, *, perhaps: bool = False) -> None:
    """Try each notice once while the receiver is down."""
    while box.begin() is not None:
        box.postpone(maybe_delivered=perhaps)


def test_postponed_notices_wait_for_resume_and_keep_their_order() -> None:
    box = filled(("raised", "a"), ("raised", "b"))
    put_off(box)
    assert (told(box), len(box), box.postponed, box.settled) == ([], 2, 2, [])
    box.resume(one=True)
    assert told(box) == [("raised", "a")]
    box.put(notice("raised", "c"))
    box.resume()
    assert told(box) == [("raised", "b"), ("raised", "c")]


def test_alert_cleared_while_postponed_is_not_sent() -> None:
    box = filled(("raised", "a"))
    put_off(box)
    box.put(notice("raised", "a", was="warning"))
    put_off(box)
    box.put(notice("cleared", "a"))
    box.resume()
    assert told(box) == [] and len(box.settled) == 3


def test_clearing_of_a_possibly_delivered_alert_is_sent() -> None:
    box = filled(("raised", "a"))
    put_off(box, perhaps=True)
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_postponed_clearing_is_sent_before_the_next_raising() -> None:
    box = filled(("cleared", "a"))
    put_off(box)
    box.put(notice("raised", "a"))
    assert told(box) == [("cleared", "a"), ("raised", "a")]


@pytest.mark.parametrize("perhaps", [False, True])
def test_clearing_during_a_failed_raising_is_sent_only_if_it_may_have_arrived(perhaps: bool) -> None:
    box = filled(("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.postpone(maybe_delivered=perhaps)
    box.resume()
    assert told(box) == ([("cleared", "a")] if perhaps else [])


def test_clearing_of_an_alert_delivered_by_an_interim_leader_is_sent() -> None:
    """This node loses leadership during a failing delivery. The next leader delivers the alert, then this node leads
    again."""
    box = filled(("raised", "a"))
    box.begin()
    box.void_cluster_alerts()
    box.end(Outcome.UNDELIVERED)
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_deposed_leader_drops_an_undelivered_raising_and_its_clearing() -> None:
    box = filled(("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.void_cluster_alerts()
    box.end(Outcome.UNDELIVERED)
    assert told(box) == []


def test_postponed_notices_are_dropped_first() -> None:
    box = filled(("raised", "a"), limit=3)
    put_off(box)
    for name in "bcd":
        box.put(notice("raised", name))
    box.resume()
    assert (box.dropped, told(box)) == (1, [("raised", "b"), ("raised", "c"), ("raised", "d")])


@given(st.lists(st.sampled_from(["a", "b", "told", "lost", "unheard", "recall", "recall one"]), max_size=30))
def test_receiver_eventually_has_the_true_state(steps: list[str]) -> None:
    """Two alerts are raised and cleared at random, while the receiver fails and its responses get lost."""
    box, stands, believed = Outbox(), dict.fromkeys("ab", False), dict.fromkeys("ab", False)
    for step in steps:
        if step in stands:
            stands[step] = not stands[step]
            box.put(notice("raised" if stands[step] else "cleared", step))
        elif step.startswith("recall"):
            box.resume(one=step != "recall")
        elif (current := box.begin()) is not None:
            if step != "lost":
                believed[current.alert] = current.state == "raised"
            if step == "told":
                box.end(Outcome.DELIVERED)
            else:
                box.postpone(maybe_delivered=step == "unheard")
    box.resume()
    believed |= {name: state == "raised" for state, name in told(box)}
    assert believed == stands and len(box) == 0
