"""Which pending notifications the outbox delivers, and in what order."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from p2p.monitoring.alerting.delivery.notice import AlertNotice, State
from p2p.monitoring.alerting.delivery.outbox import NoticeOutbox, NoticeOutcome


def notice(state: State, name: str, was: str = "") -> AlertNotice:
    severity = "critical" if was else "warning"
    return AlertNotice(state, f"cluster/{name}", name, severity, "…", "queue", "n1", 1.0, 2.0, was)


def filled(*steps: tuple[State, str], limit: int = 100) -> NoticeOutbox:
    outbox = NoticeOutbox(limit)
    for state, name in steps:
        outbox.put(notice(state, name))
    return outbox


def drain(outbox: NoticeOutbox, outcome: NoticeOutcome = NoticeOutcome.DELIVERED) -> list[tuple[str, str]]:
    """Drain the outbox and return the (state, alert) pairs."""
    rows = []
    while (current := outbox.begin()) is not None:
        rows.append((current.state, current.alert))
        outbox.end(outcome)
    return rows


def test_order_is_kept() -> None:
    outbox = filled(("raised", "a"), ("raised", "b"), ("raised", "c"))
    assert drain(outbox) == [("raised", "a"), ("raised", "b"), ("raised", "c")]
    assert [n.alert for n in outbox.settled] == ["a", "b", "c"]


def test_alert_cleared_before_delivery_is_not_sent() -> None:
    outbox = filled(("raised", "a"), ("raised", "b"), ("cleared", "a"))
    assert drain(outbox) == [("raised", "b")]
    assert sorted((n.alert, n.state) for n in outbox.settled) == [("a", "cleared"), ("a", "raised"), ("b", "raised")]


def test_clearing_of_a_delivered_alert_is_sent() -> None:
    outbox = filled(("raised", "a"))
    drain(outbox)
    outbox.put(notice("cleared", "a"))
    assert drain(outbox) == [("cleared", "a")]


def test_clearing_of_an_alert_from_an_earlier_leader_is_sent() -> None:
    assert drain(filled(("cleared", "a"))) == [("cleared", "a")]


def test_clearing_is_sent_after_the_raising_in_flight() -> None:
    outbox = filled(("raised", "a"))
    outbox.begin()
    outbox.put(notice("cleared", "a"))
    outbox.end(NoticeOutcome.DELIVERED)
    assert drain(outbox) == [("cleared", "a")]


def test_clearing_is_dropped_if_the_raising_in_flight_fails() -> None:
    outbox = filled(("raised", "a"))
    outbox.begin()
    outbox.put(notice("cleared", "a"))
    outbox.end(NoticeOutcome.UNDELIVERED)
    assert drain(outbox) == []
    outbox.put(notice("raised", "a"))
    outbox.put(notice("raised", "b"))
    assert drain(outbox) == [("raised", "a"), ("raised", "b")]


def test_clearing_of_an_undelivered_alert_is_dropped_only_once() -> None:
    outbox = filled(("raised", "a"))
    assert drain(outbox, NoticeOutcome.UNDELIVERED) == [("raised", "a")]
    outbox.put(notice("cleared", "a"))
    assert drain(outbox) == []
    outbox.put(notice("raised", "a"))
    outbox.begin()
    outbox.put(notice("cleared", "a"))
    outbox.end(NoticeOutcome.DELIVERED)
    assert drain(outbox) == [("cleared", "a")]


def test_flapping_during_an_outage_sends_one_clearing() -> None:
    """The alert is cleared, raised and cleared again while the receiver is down."""
    outbox = filled(("raised", "a"))
    drain(outbox)
    for state in ("cleared", "raised", "cleared"):
        outbox.put(notice(state, "a"))  # type: ignore[arg-type]
    assert drain(outbox) == [("cleared", "a")]


def test_oldest_notices_are_dropped_and_counted_when_full() -> None:
    outbox = filled(*(("raised", f"a{n}") for n in range(5)), limit=3)  # type: ignore[arg-type]
    assert (outbox.dropped, len(outbox)) == (2, 3)
    outbox.put(notice("cleared", "a0"))  # its raising was never delivered
    assert drain(outbox) == [("raised", "a2"), ("raised", "a3"), ("raised", "a4")]


@pytest.mark.parametrize("begun", [False, True])
def test_reminder_is_dropped_while_the_raising_is_pending(begun: bool) -> None:
    outbox = filled(("raised", "a"))
    if begun:
        outbox.begin()
    outbox.put(notice("standing", "a"))
    if begun:
        outbox.end(NoticeOutcome.DELIVERED)
    assert drain(outbox) == ([] if begun else [("raised", "a")])


def test_clearing_replaces_a_pending_reminder() -> None:
    outbox = filled(("raised", "a"))
    drain(outbox)
    outbox.put(notice("standing", "a"))
    outbox.put(notice("cleared", "a"))
    assert drain(outbox) == [("cleared", "a")]


def test_reminder_and_clearing_of_an_undelivered_alert_are_sent() -> None:
    outbox = filled(("raised", "a"))
    drain(outbox, NoticeOutcome.UNDELIVERED)
    outbox.put(notice("standing", "a"))
    assert drain(outbox) == [("standing", "a")]
    outbox.put(notice("cleared", "a"))
    assert drain(outbox) == [("cleared", "a")]


@pytest.mark.parametrize("outcome", list(NoticeOutcome))
def test_clearing_of_an_escalated_alert_is_sent(outcome: NoticeOutcome) -> None:
    """The receiver got the warning, so it needs the clearing whether or not the escalation arrived."""
    outbox = filled(("raised", "a"))
    drain(outbox)
    outbox.put(notice("raised", "a", was="warning"))
    assert drain(outbox, outcome) == [("raised", "a")]
    outbox.put(notice("raised", "a", was="warning"))
    outbox.put(notice("cleared", "a"))
    assert drain(outbox) == [("cleared", "a")]


def test_alert_escalated_and_cleared_before_delivery_is_not_sent() -> None:
    outbox = filled(("raised", "a"))
    outbox.put(notice("raised", "a", was="warning"))
    outbox.put(notice("cleared", "a"))
    assert drain(outbox) == []
    assert len(outbox.settled) == 3


def test_clearing_is_sent_after_a_failed_reminder() -> None:
    outbox = filled(("raised", "a"))
    drain(outbox)
    outbox.put(notice("standing", "a"))
    drain(outbox, NoticeOutcome.UNDELIVERED)
    outbox.put(notice("cleared", "a"))
    assert drain(outbox) == [("cleared", "a")]


def test_notice_that_is_put_back_is_sent_next() -> None:
    outbox = filled(("raised", "a"), ("raised", "b"))
    outbox.begin()
    outbox.put_back()
    assert len(outbox) == 2
    assert drain(outbox) == [("raised", "a"), ("raised", "b")]


# -- postponed notices -------------------------------------------------------------------------------------------------


def postpone_all(outbox: NoticeOutbox, *, perhaps: bool = False) -> None:
    """Try each notice once while the receiver is down."""
    while outbox.begin() is not None:
        outbox.postpone(maybe_delivered=perhaps)


def test_postponed_notices_wait_for_resume_and_keep_their_order() -> None:
    outbox = filled(("raised", "a"), ("raised", "b"))
    postpone_all(outbox)
    assert (drain(outbox), len(outbox), outbox.postponed, outbox.settled) == ([], 2, 2, [])
    outbox.resume(just_one=True)
    assert drain(outbox) == [("raised", "a")]
    outbox.put(notice("raised", "c"))
    outbox.resume()
    assert drain(outbox) == [("raised", "b"), ("raised", "c")]


def test_alert_cleared_while_postponed_is_not_sent() -> None:
    outbox = filled(("raised", "a"))
    postpone_all(outbox)
    outbox.put(notice("raised", "a", was="warning"))
    postpone_all(outbox)
    outbox.put(notice("cleared", "a"))
    outbox.resume()
    assert drain(outbox) == [] and len(outbox.settled) == 3


def test_clearing_of_a_possibly_delivered_alert_is_sent() -> None:
    outbox = filled(("raised", "a"))
    postpone_all(outbox, perhaps=True)
    outbox.put(notice("cleared", "a"))
    assert drain(outbox) == [("cleared", "a")]


def test_postponed_clearing_is_sent_before_the_next_raising() -> None:
    outbox = filled(("cleared", "a"))
    postpone_all(outbox)
    outbox.put(notice("raised", "a"))
    assert drain(outbox) == [("cleared", "a"), ("raised", "a")]


@pytest.mark.parametrize("perhaps", [False, True])
def test_clearing_during_a_failed_raising_is_sent_only_if_it_may_have_arrived(perhaps: bool) -> None:
    outbox = filled(("raised", "a"))
    outbox.begin()
    outbox.put(notice("cleared", "a"))
    outbox.postpone(maybe_delivered=perhaps)
    outbox.resume()
    assert drain(outbox) == ([("cleared", "a")] if perhaps else [])


def test_clearing_of_an_alert_delivered_by_an_interim_leader_is_sent() -> None:
    """This node loses leadership during a failing delivery. The next leader delivers the alert, then this node leads
    again."""
    outbox = filled(("raised", "a"))
    outbox.begin()
    outbox.void_cluster_alerts()
    outbox.end(NoticeOutcome.UNDELIVERED)
    outbox.put(notice("cleared", "a"))
    assert drain(outbox) == [("cleared", "a")]


def test_deposed_leader_drops_an_undelivered_raising_and_its_clearing() -> None:
    outbox = filled(("raised", "a"))
    outbox.begin()
    outbox.put(notice("cleared", "a"))
    outbox.void_cluster_alerts()
    outbox.end(NoticeOutcome.UNDELIVERED)
    assert drain(outbox) == []


def test_postponed_notices_are_dropped_first() -> None:
    outbox = filled(("raised", "a"), limit=3)
    postpone_all(outbox)
    for name in "bcd":
        outbox.put(notice("raised", name))
    outbox.resume()
    assert (outbox.dropped, drain(outbox)) == (1, [("raised", "b"), ("raised", "c"), ("raised", "d")])


@given(st.lists(st.sampled_from(["a", "b", "told", "lost", "unheard", "recall", "recall one"]), max_size=30))
def test_receiver_eventually_has_the_true_state(steps: list[str]) -> None:
    """Two alerts are raised and cleared at random, while the receiver fails and its responses get lost."""
    outbox, stands, believed = NoticeOutbox(), dict.fromkeys("ab", False), dict.fromkeys("ab", False)
    for step in steps:
        if step in stands:
            stands[step] = not stands[step]
            outbox.put(notice("raised" if stands[step] else "cleared", step))
        elif step.startswith("recall"):
            outbox.resume(just_one=step != "recall")
        elif (current := outbox.begin()) is not None:
            if step != "lost":
                believed[current.alert] = current.state == "raised"
            if step == "told":
                outbox.end(NoticeOutcome.DELIVERED)
            else:
                outbox.postpone(maybe_delivered=step == "unheard")
    outbox.resume()
    believed |= {name: state == "raised" for state, name in drain(outbox)}
    assert believed == stands and len(outbox) == 0
