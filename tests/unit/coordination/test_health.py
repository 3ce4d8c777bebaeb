"""Health thresholds, each at its boundary, and alerts that are raised once and cleared once."""

from __future__ import annotations

from typing import Any

import pytest

from config.settings import HealthSettings
from coordination.alerts import AlertBook, emit_alert
from coordination.errors import InvalidInput
from coordination.events import Event, EventBus
from coordination.events import EventType as E
from coordination.health import QueueHealthInputs, from_a_copy, judge, queue_health

CALM: dict[str, Any] = {
    "pending": 0, "stuck": 0, "completed_hour": 0, "failed_hour": 0,
    "since_completion": None, "since_pending": None, "depth_over_for": 0.0,
}  # fmt: skip


@pytest.mark.parametrize(
    ("figures", "breach"),
    [
        ({"pending": 1000, "depth_over_for": 9999.0}, None),
        ({"pending": 1001, "depth_over_for": 3599.9}, None),
        ({"pending": 1001, "depth_over_for": 3600.0}, "queue_depth"),
        ({"stuck": 10}, None),
        ({"stuck": 11}, "stuck_jobs"),
        ({"completed_hour": 0, "failed_hour": 9}, None),
        ({"completed_hour": 0, "failed_hour": 10}, "failure_rate"),
        ({"completed_hour": 5, "failed_hour": 5}, None),
        ({"completed_hour": 5, "failed_hour": 6}, "failure_rate"),
        ({"pending": 1, "since_completion": 1800.0, "since_pending": 9999.0}, None),
        ({"pending": 1, "since_completion": 1800.1, "since_pending": 9999.0}, "time_since_completion"),
        ({"pending": 1, "since_completion": 9999.0, "since_pending": 1800.0}, None),
        ({"pending": 1, "since_completion": None, "since_pending": 1800.1}, "time_since_completion"),
        ({"pending": 0, "since_completion": 99_999.0}, None),
    ],
)
def test_threshold(figures: dict[str, Any], breach: str | None) -> None:
    seen = QueueHealthInputs(**{**CALM, **figures})
    health = queue_health(judge(seen, HealthSettings()), seen)
    breaches = health["details"]["breaches"]
    assert list(breaches) == ([breach] if breach else [])
    assert health["is_healthy"] is (breach is None)
    assert health["message"] == (breaches[breach] if breach else "healthy")


@pytest.mark.parametrize(
    ("standing", "figures", "stands"),
    [
        ("queue_depth", {"pending": 1001}, True),
        ("queue_depth", {"pending": 1000}, False),
        ("stuck_jobs", {"in_progress": 11, "watched_for": 3599.9}, True),
        ("stuck_jobs", {"in_progress": 10, "watched_for": 1.0}, False),
        ("stuck_jobs", {"in_progress": 11, "watched_for": 3600.0}, False),
        ("time_since_completion", {"pending": 1, "since_completion": 1800.1, "since_pending": 1.0}, True),
        ("time_since_completion", {"pending": 1, "since_completion": 1800.0, "since_pending": 1.0}, False),
        ("time_since_completion", {"pending": 1, "since_pending": 1.0}, True),
        ("time_since_completion", {"pending": 0}, False),
        ("failure_rate", {"completed_hour": 5, "failed_hour": 5}, False),
    ],
)
def test_inherited_breach_is_cleared_only_when_it_is_seen_to_be_over(
    standing: str, figures: dict[str, Any], stands: bool
) -> None:
    """A new leader's timers start from zero, so none of these would be a breach without `standing`."""
    seen = QueueHealthInputs(**{**CALM, **figures})
    assert judge(seen, HealthSettings()) == []
    assert [finding.code for finding in judge(seen, HealthSettings(), {standing})] == ([standing] if stands else [])


def test_verdict_as_json() -> None:
    figures = QueueHealthInputs(**{**CALM, "completed_hour": 1, "failed_hour": 2, "stuck": 11, "pending": 3})
    body = queue_health(judge(figures, HealthSettings()), figures)
    assert body["is_healthy"] is False
    assert body["message"] == "11 jobs are inactive, more than 10: p2pctl jobs stuck"
    details = body["details"]
    assert (details["queue_depth"], details["stuck_jobs"], details["failure_rate"]) == (3, 11, 0.6667)


@pytest.fixture
def told() -> list[Event]:
    return []


@pytest.fixture
def book(told: list[Event]) -> AlertBook:
    bus = EventBus()
    bus.subscribe(lambda batch: told.extend(event for _, event in batch))
    return AlertBook(bus)


def test_lasting_breach_is_raised_once_and_cleared_once(book: AlertBook, told: list[Event]) -> None:
    for minute in range(5):
        book.reconcile("queue", {"stuck_jobs": f"{11 + minute} jobs"}, minute)
    assert [(event.type, event.fields["alert"]) for event in told] == [(E.ALERT_RAISED, "stuck_jobs")]
    (standing,) = book.standing()
    assert (standing["message"], standing["since"]) == ("15 jobs", 0.0)
    assert set(standing) == {"alert", "severity", "message", "source", "since", "over", "rank"}
    for minute in range(5, 8):
        book.reconcile("queue", {}, minute)
    assert [event.type for event in told] == [E.ALERT_RAISED, E.ALERT_CLEARED]
    assert told[-1].at_ms == 5
    book.reconcile("queue", {"stuck_jobs": "again"}, 9)
    assert told[-1].type is E.ALERT_RAISED


def test_cleared_event_does_not_repeat_the_problem_or_its_remedy(book: AlertBook, told: list[Event]) -> None:
    book.raise_alert("node_dead:n1", "node n1 is dead: it does not respond. Start it again: p2pctl node start", 0)
    book.clear_alert("node_dead:n1", 33_000)
    assert told[-1].fields["message"] == "no longer active, after 33 s (it had said 'node n1 is dead')"


def test_sources_do_not_clear_each_others_alerts(book: AlertBook) -> None:
    book.reconcile("queue", {"queue_depth": "…"}, 1)
    book.reconcile("disk", {}, 2)
    book.raise_alert("by hand", "…", 3)
    book.reconcile("queue", {}, 4)
    assert [alert["alert"] for alert in book.standing()] == ["by hand"]


def test_manual_alert_is_raised_and_cleared_once(book: AlertBook, told: list[Event]) -> None:
    assert book.raise_alert("a", "one", 1, severity="critical")
    assert not book.raise_alert("a", "two", 2)
    assert book.clear_alert("a", 3)
    assert not book.clear_alert("a", 4)
    assert [event.type for event in told] == [E.ALERT_RAISED, E.ALERT_CLEARED]
    assert told[0].fields["severity"] == "critical"


def test_alerts_are_bounded_and_an_evicted_one_is_reported(book: AlertBook, told: list[Event]) -> None:
    """The message must explain the eviction, because the problem is not resolved."""
    for n in range(AlertBook.MAX_STANDING + 1):
        book.raise_alert(f"a{n}", "slow", n, severity="critical" if n < 3 else "warning")
    assert len(book.standing()) == AlertBook.MAX_STANDING
    (gone,) = [event.fields for event in told if event.type is E.ALERT_CLEARED]
    assert gone["alert"] == "a3", "the oldest of the least severe"
    assert gone["message"] == "dropped, because more than 1000 alerts are active: slow"


def test_escalating_an_alert_evicts_no_other(book: AlertBook) -> None:
    for n in range(AlertBook.MAX_STANDING):
        book.raise_alert(f"a{n}", "slow", n)
    assert book.raise_alert("a5", "down", 9_999, severity="critical")
    assert [alert["message"] for alert in book.standing() if alert["message"] != "slow"] == ["down"]


def test_escalation_is_reported_once_even_if_the_severity_oscillates(book: AlertBook, told: list[Event]) -> None:
    assert book.raise_alert("a", "slow", 1_000)
    for minute in range(2, 9):
        severity = "critical" if minute % 2 else "warning"
        assert book.raise_alert("a", f"{minute}", minute * 60_000, severity=severity) is (minute == 3)
    assert book.clear_alert("a", 600_000)
    seen = [(e.type, e.at_ms, e.fields["severity"], e.fields.get("was"), e.fields["since"]) for e in told]
    assert seen == [
        (E.ALERT_RAISED, 1_000, "warning", None, 1.0),
        (E.ALERT_RAISED, 180_000, "critical", "warning", 1.0),
        (E.ALERT_CLEARED, 600_000, "critical", None, 1.0),
    ]


def test_escalation_during_the_calm_period_is_reported(told: list[Event]) -> None:
    book, time = damped(told)
    book.reconcile("file_store", {"files_over_share": "low"}, 0)
    for time.now, severity in ((10.0, "critical"), (20.0, "warning"), (30.0, "critical")):
        book.reconcile("file_store", {"files_over_share": "…"}, 0, severity=severity)
        book.reconcile("file_store", {}, 0)
    assert [event.fields["severity"] for event in told] == ["warning", "critical"]
    assert [row["severity"] for row in book.standing()] == ["critical"]


@pytest.mark.parametrize("told_before", [True, False])
def test_new_leader_reports_an_escalation_that_was_not_notified(told: list[Event], told_before: bool) -> None:
    last = AlertBook(EventBus(), node="n1")
    last.raise_alert("a", "…", 1_000, severity="info")
    if told_before:
        last.mark_notified("a", 1.0, "info")
    last.raise_alert("a", "…", 2_000, severity="warning")
    last.mark_notified("a", 1.0, "info")  # a late notification of the original severity, not of the escalation
    last.raise_alert("a", "…", 3_000, severity="critical")
    bus = EventBus()
    bus.subscribe(lambda batch: told.extend(event for _, event in batch))
    book = AlertBook(bus, node="n2")
    book.replace_shadow(last.shared())
    book.on_leadership_gained(9_000)
    ((type, at_ms, fields, *_),) = told
    assert (type, at_ms, fields["severity"], fields["leader"]) == (E.ALERT_RAISED, 9_000, "critical", "n2")
    assert fields.get("was") == ("info" if told_before else None)
    book.mark_notified("a", 1.0, "critical")


class Time:
    now = 0.0

    def __call__(self) -> float:
        return self.now


def damped(told: list[Event]) -> tuple[AlertBook, Time]:
    bus, time = EventBus(), Time()
    bus.subscribe(lambda batch: told.extend(event for _, event in batch))
    return AlertBook(bus, calm_seconds=60, monotonic=time), time


def test_alert_is_cleared_only_after_the_calm_period(told: list[Event]) -> None:
    book, time = damped(told)
    book.reconcile("queue", {"queue_depth": "…"}, 0)
    for time.now in (1, 60, 60.9):
        book.reconcile("queue", {}, 0)
        assert book.standing()
    book.reconcile("queue", {"queue_depth": "…"}, 0)  # the condition is back
    for time.now in (70, 129.9):
        book.reconcile("queue", {}, 0)
        assert book.standing()
    time.now = 130
    book.reconcile("queue", {}, 0)
    assert [event.type for event in told] == [E.ALERT_RAISED, E.ALERT_CLEARED]


@pytest.mark.parametrize("period", [20, 130, 300, 900])
def test_flapping_condition_causes_few_events(told: list[Event], period: int) -> None:
    """The condition holds half of the time, and is checked every 10 s for a day."""
    book, time = damped(told)
    for second in range(0, 86_400, 10):
        time.now = float(second)
        book.reconcile("queue", {"queue_depth": "…"} if second % period < period // 2 else {}, second * 1000)
    assert 1 <= len(told) <= 24 * 2 * 4, "more than four alerts an hour"
    assert E.ALERT_RAISED in {event.type for event in told}


def test_manual_alert_is_cleared_immediately(told: list[Event]) -> None:
    book, _ = damped(told)
    book.raise_alert("a", "…", 1)
    assert book.clear_alert("a", 2)


def handed_over(told: list[Event], *, was_told: bool) -> AlertBook:
    """Return the alert book of a new leader, which has copied the previous leader's active alerts."""
    last = AlertBook(EventBus())
    last.reconcile("queue", {"stuck_jobs": "11 jobs"}, 1_000)
    last.reconcile("disk", {"disk_low": "5 MB"}, 1_000)
    last.raise_alert("by hand", "…", 2_000, severity="critical")
    if was_told:
        for alert in last.standing():
            last.mark_notified(alert["alert"], alert["since"], alert["severity"])
    bus = EventBus()
    bus.subscribe(lambda batch: told.extend(event for _, event in batch))
    book = AlertBook(bus)
    book.replace_shadow(last.shared())
    assert book.standing() == []
    book.on_leadership_gained(9_000)
    assert [(alert["alert"], alert["since"]) for alert in book.standing()] == [("stuck_jobs", 1.0), ("by hand", 2.0)]
    return book


def test_new_leader_repeats_no_notified_alert_but_reports_its_clearing(told: list[Event]) -> None:
    book = handed_over(told, was_told=True)
    book.reconcile("queue", {"stuck_jobs": "12 jobs"}, 10_000)
    assert not book.raise_alert("by hand", "again", 10_000)
    assert told == []
    book.reconcile("queue", {}, 11_000)
    assert book.clear_alert("by hand", 12_000)
    assert [(event.type, event.fields["alert"], event.fields["since"]) for event in told] == [
        (E.ALERT_CLEARED, "stuck_jobs", 1.0),
        (E.ALERT_CLEARED, "by hand", 2.0),
    ]


def test_new_leader_raises_alerts_that_were_not_notified(told: list[Event]) -> None:
    handed_over(told, was_told=False)
    assert [(event.type, event.fields["alert"], event.fields["since"]) for event in told] == [
        (E.ALERT_RAISED, "stuck_jobs", 1.0),
        (E.ALERT_RAISED, "by hand", 2.0),
    ]


def test_deposed_leader_hides_leader_alerts_but_remembers_them(book: AlertBook, told: list[Event]) -> None:
    book.reconcile("queue", {"queue_depth": "…"}, 1)
    book.reconcile("disk", {"disk_low": "…"}, 1)
    for name, severity in (("queue_depth", "warning"), ("disk_low", "critical")):
        book.mark_notified(name, 0.001, severity)
    told.clear()
    book.on_leadership_lost()
    assert [alert["alert"] for alert in book.standing()] == ["disk_low"]
    assert not book.clear_alert("queue_depth", 2)
    book.on_leadership_gained(3)
    assert [alert["alert"] for alert in book.standing()] == ["disk_low", "queue_depth"]
    book.on_leadership_lost()
    book.replace_shadow([])  # the next leader has cleared it
    book.on_leadership_gained(4)
    assert [alert["alert"] for alert in book.standing()] == ["disk_low"]
    assert told == []


def test_malformed_alerts_from_the_leader_are_ignored(book: AlertBook) -> None:
    sound = {"alert": "a", "severity": "info", "message": "…", "source": "queue", "since": 1.0, "told": True}
    book.replace_shadow(
        [
            sound,
            {**sound, "severity": "loud"},
            {**sound, "source": "disk"},
            {**sound, "since": "x"},
            {**sound, "more": 1},
            {"alert": "b"},
            7,
            None,
        ]
    )
    book.on_leadership_gained(1)
    assert [alert["alert"] for alert in book.standing()] == ["a"]


def test_alert_that_only_an_earlier_release_clears_is_not_restored() -> None:
    book = AlertBook(EventBus())
    book.restore(
        [{"alert": "outputs_deleted", "severity": "warning", "message": "…", "source": "pruning", "since": 1}], 9
    )
    book.on_leadership_gained(10)
    assert book.standing() == []


def test_alerts_are_restored_after_a_restart(told: list[Event]) -> None:
    before = AlertBook(EventBus())
    before.reconcile("disk", {"disk_low": "…"}, 1_000)
    before.reconcile("gpu", {"gpu_error": "…"}, 1_000)
    before.reconcile("queue", {"stuck_jobs": "…"}, 1_000)
    before.mark_notified("disk_low", 1.0, "critical")
    before.mark_notified("gpu_error", 5.0, "warning")  # refers to another occurrence of the alert
    bus = EventBus()
    bus.subscribe(lambda batch: told.extend(event for _, event in batch))
    book = AlertBook(bus)
    book.restore(before.as_json(), 9_000)
    assert [alert["alert"] for alert in book.standing()] == ["disk_low", "gpu_error"]
    assert [(event.type, event.fields["alert"]) for event in told] == [(E.ALERT_RAISED, "gpu_error")]
    book.reconcile("disk", {}, 10_000)
    assert (told[-1].type, told[-1].fields["alert"]) == (E.ALERT_CLEARED, "disk_low")
    book.on_leadership_gained(11_000)
    assert "stuck_jobs" in book.names("queue")


def test_emit_alert_escapes_and_truncates_the_message(monkeypatch: pytest.MonkeyPatch) -> None:
    sent: list[dict[str, Any]] = []

    class Backend:
        def call(self, operation: str, **arguments: Any) -> Any:
            sent.append(arguments)

    monkeypatch.setattr("coordination.live.backend", Backend)
    emit_alert("a", "it broke", severity="info", job="j1", error="Traceback\n  line\t2", count=3)
    emit_alert("b", "x" * 5_000)
    assert sent[0] == {
        "name": "a",
        "message": 'it broke job=j1 error="Traceback\\n  line\\t2" count=3',
        "severity": "info",
    }
    assert len(sent[1]["message"]) == 2_000
    with pytest.raises(InvalidInput, match="must be one of info, warning, critical"):
        emit_alert("c", severity="loud")


@pytest.mark.parametrize(
    ("age", "said"),
    [
        (5.1, "no leader is reachable; this data is 5 s old"),
        (None, "no leader is reachable; the state of the queue is unknown"),
    ],
)
def test_stale_copy_is_never_reported_as_healthy(age: float | None, said: str) -> None:
    well = queue_health([], QueueHealthInputs(**CALM))
    told = from_a_copy(well, age)
    assert (told["is_healthy"], told["message"]) == (False, said)
    assert told["details"] == {**well["details"], "breaches": {"no_leader": said}}


def test_fresh_copy_is_trusted_and_a_stale_one_keeps_its_breaches() -> None:
    well = queue_health([], QueueHealthInputs(**CALM))
    assert from_a_copy(well, 5.0) == well
    ill = {
        **well,
        "is_healthy": False,
        "message": "9 jobs stuck",
        "details": {**well["details"], "breaches": {"stuck": "9"}},
    }
    assert from_a_copy(ill, 60.0)["message"] == "no leader is reachable; this data is 60 s old: 9 jobs stuck"
    assert set(from_a_copy(ill, 60.0)["details"]["breaches"]) == {"no_leader", "stuck"}
