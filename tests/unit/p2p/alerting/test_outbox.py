"""What is still worth telling, in what order."""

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
    """Tells everything."""
    rows = []
    while (current := box.begin()) is not None:
        rows.append((current.state, current.alert))
        box.end(outcome)
    return rows


def test_order_is_kept() -> None:
    box = filled(("raised", "a"), ("raised", "b"), ("raised", "c"))
    assert told(box) == [("raised", "a"), ("raised", "b"), ("raised", "c")]
    assert [n.alert for n in box.settled] == ["a", "b", "c"]


def test_what_was_raised_and_cleared_untold_is_not_told_at_all() -> None:
    box = filled(("raised", "a"), ("raised", "b"), ("cleared", "a"))
    assert told(box) == [("raised", "b")]
    assert sorted((n.alert, n.state) for n in box.settled) == [("a", "cleared"), ("a", "raised"), ("b", "raised")]


def test_what_was_told_is_told_to_be_over() -> None:
    box = filled(("raised", "a"))
    told(box)
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_what_an_earlier_leader_told_is_told_to_be_over() -> None:
    assert told(filled(("cleared", "a"))) == [("cleared", "a")]


def test_clearing_follows_a_raising_that_is_being_told() -> None:
    box = filled(("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.end(Outcome.DELIVERED)
    assert told(box) == [("cleared", "a")]


def test_clearing_of_what_was_being_told_in_vain_is_dropped() -> None:
    box = filled(("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.end(Outcome.UNDELIVERED)
    assert told(box) == []
    box.put(notice("raised", "a"))
    box.put(notice("raised", "b"))
    assert told(box) == [("raised", "a"), ("raised", "b")]


def test_clearing_of_what_was_given_up_is_dropped_and_the_next_time_is_told() -> None:
    box = filled(("raised", "a"))
    assert told(box, Outcome.UNDELIVERED) == [("raised", "a")]
    box.put(notice("cleared", "a"))
    assert told(box) == []
    box.put(notice("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.end(Outcome.DELIVERED)
    assert told(box) == [("cleared", "a")]


def test_told_untold_and_back_again() -> None:
    """Cleared, raised and cleared again while the receiver was away: the first clearing is all there is to tell."""
    box = filled(("raised", "a"))
    told(box)
    for state in ("cleared", "raised", "cleared"):
        box.put(notice(state, "a"))  # type: ignore[arg-type]
    assert told(box) == [("cleared", "a")]


def test_the_oldest_give_way_and_are_counted() -> None:
    box = filled(*(("raised", f"a{n}") for n in range(5)), limit=3)  # type: ignore[arg-type]
    assert (box.dropped, len(box)) == (2, 3)
    box.put(notice("cleared", "a0"))  # the receiver never knew
    assert told(box) == [("raised", "a2"), ("raised", "a3"), ("raised", "a4")]


@pytest.mark.parametrize("begun", [False, True])
def test_a_repetition_is_no_second_word_on_what_waits(begun: bool) -> None:
    box = filled(("raised", "a"))
    if begun:
        box.begin()
    box.put(notice("standing", "a"))
    if begun:
        box.end(Outcome.DELIVERED)
    assert told(box) == ([] if begun else [("raised", "a")])


def test_a_repetition_that_waits_gives_way_to_the_clearing() -> None:
    box = filled(("raised", "a"))
    told(box)
    box.put(notice("standing", "a"))
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_a_repetition_tells_what_was_given_up_and_its_end() -> None:
    box = filled(("raised", "a"))
    told(box, Outcome.UNDELIVERED)
    box.put(notice("standing", "a"))
    assert told(box) == [("standing", "a")]
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


@pytest.mark.parametrize("outcome", list(Outcome))
def test_the_end_of_what_grew_worse_meanwhile_is_told(outcome: Outcome) -> None:
    """Told once as a warning: the receiver knows of it, whatever becomes of the word that it is critical."""
    box = filled(("raised", "a"))
    told(box)
    box.put(notice("raised", "a", was="warning"))
    assert told(box, outcome) == [("raised", "a")]
    box.put(notice("raised", "a", was="warning"))
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_what_grew_worse_and_ended_untold_is_not_told_at_all() -> None:
    box = filled(("raised", "a"))
    box.put(notice("raised", "a", was="warning"))
    box.put(notice("cleared", "a"))
    assert told(box) == []
    assert len(box.settled) == 3


def test_the_end_of_what_is_repeated_in_vain_is_told() -> None:
    box = filled(("raised", "a"))
    told(box)
    box.put(notice("standing", "a"))
    told(box, Outcome.UNDELIVERED)
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_what_is_put_back_is_the_next() -> None:
    box = filled(("raised", "a"), ("raised", "b"))
    box.begin()
    box.put_back()
    assert len(box) == 2
    assert told(box) == [("raised", "a"), ("raised", "b")]


# -- what is put off ---------------------------------------------------------------------------------------------------


def put_off(box: Outbox, *, perhaps: bool = False) -> None:
    """The receiver is away: each is tried once."""
    while box.begin() is not None:
        box.postpone(maybe_delivered=perhaps)


def test_what_is_put_off_waits_until_it_is_called_and_comes_in_its_order() -> None:
    box = filled(("raised", "a"), ("raised", "b"))
    put_off(box)
    assert (told(box), len(box), box.postponed, box.settled) == ([], 2, 2, [])
    box.resume(one=True)
    assert told(box) == [("raised", "a")]
    box.put(notice("raised", "c"))
    box.resume()
    assert told(box) == [("raised", "b"), ("raised", "c")]


def test_what_ends_while_it_is_put_off_is_not_told_at_all() -> None:
    box = filled(("raised", "a"))
    put_off(box)
    box.put(notice("raised", "a", was="warning"))
    put_off(box)
    box.put(notice("cleared", "a"))
    box.resume()
    assert told(box) == [] and len(box.settled) == 3


def test_the_end_of_what_may_have_been_heard_is_told() -> None:
    box = filled(("raised", "a"))
    put_off(box, perhaps=True)
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_an_end_that_is_put_off_goes_before_the_next_beginning() -> None:
    box = filled(("cleared", "a"))
    put_off(box)
    box.put(notice("raised", "a"))
    assert told(box) == [("cleared", "a"), ("raised", "a")]


@pytest.mark.parametrize("perhaps", [False, True])
def test_an_end_that_comes_while_its_beginning_is_tried_in_vain(perhaps: bool) -> None:
    box = filled(("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.postpone(maybe_delivered=perhaps)
    box.resume()
    assert told(box) == ([("cleared", "a")] if perhaps else [])


def test_the_end_of_what_another_leader_told_meanwhile_is_told() -> None:
    """It was being told, in vain, when this node was deposed; the next leader told it; now this one leads again."""
    box = filled(("raised", "a"))
    box.begin()
    box.void_cluster_alerts()
    box.end(Outcome.UNDELIVERED)
    box.put(notice("cleared", "a"))
    assert told(box) == [("cleared", "a")]


def test_of_what_began_and_ended_untold_under_a_leader_that_is_deposed_nothing_is_told() -> None:
    box = filled(("raised", "a"))
    box.begin()
    box.put(notice("cleared", "a"))
    box.void_cluster_alerts()
    box.end(Outcome.UNDELIVERED)
    assert told(box) == []


def test_what_is_put_off_gives_way_first() -> None:
    box = filled(("raised", "a"), limit=3)
    put_off(box)
    for name in "bcd":
        box.put(notice("raised", name))
    box.resume()
    assert (box.dropped, told(box)) == (1, [("raised", "b"), ("raised", "c"), ("raised", "d")])


@given(st.lists(st.sampled_from(["a", "b", "told", "lost", "unheard", "recall", "recall one"]), max_size=30))
def test_in_the_end_the_receiver_believes_what_is_true(steps: list[str]) -> None:
    """Two alerts come and go, and so does the receiver, whose answers may not arrive."""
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
