"""The order in which alerts are shown, and the alerts about individual jobs."""

from __future__ import annotations

from typing import Any

from coordination.alert_catalogue import as_alerts
from coordination.alerts import AlertBook
from coordination.events import EventBus
from coordination.findings import pending
from coordination.findings.checks import PendingJobs
from coordination.leader.monitoring.work_alerts import work_alerts
from coordination.leader.term.leases import Lease, LeaseVerdict
from coordination.troubles import lasting, worst_first


def alert(name: str, severity: str = "critical", since: float = 0.0, **more: Any) -> dict[str, Any]:
    return {"alert": name, "severity": severity, "since": since, **more}


def test_alerts_are_sorted_by_severity_and_then_cause_first() -> None:
    in_order = [
        alert("no_leader"),
        alert("node_dead:n3", since=9.0),
        alert("node_dead:n2", since=5.0),
        alert("backup"),  # raised by an operator
        alert("clock_off:n3", "warning"),
        alert("queue_depth", "warning", since=9.0),
        alert("fits_nowhere", "info"),
        alert("no_leader", "loud"),  # a severity from a later release
        alert("votes_lost", over=True),
    ]
    assert worst_first(reversed(in_order)) == in_order
    assert lasting(reversed(in_order)) == in_order[:-1]


def test_alert_is_marked_over_before_it_is_cleared() -> None:
    now = 0.0
    book = AlertBook(EventBus(), calm_seconds=60.0, monotonic=lambda: now)
    book.reconcile("queue", {"queue_depth": "deep"}, 1)
    assert [row["over"] for row in book.standing()] == [False]
    book.reconcile("queue", {}, 2)
    assert [row["over"] for row in book.standing()] == [True]
    assert book.count_active() == 0
    book.reconcile("queue", {"queue_depth": "deep"}, 3)
    assert [row["over"] for row in book.standing()] == [False]
    assert book.count_active() == 1


def test_lasting_alert_escalates() -> None:
    book = AlertBook(EventBus())
    for at_ms, severity in ((0, "info"), (599_999, "info"), (600_000, "warning"), (10**9, "warning")):
        book.reconcile("work", {"silent_jobs": "x"}, at_ms)
        assert [row["severity"] for row in book.standing()] == [severity]


def test_job_alerts_include_the_command_to_run() -> None:
    details = ["needs 2 TB of memory; the largest node has 16000 MB on n1", "needs 8 GPUs; the most on one node is 4"]
    never = PendingJobs("j1", 2, pending.reason(pending.FITS_NOWHERE, "any words", details=details))
    assert as_alerts(work_alerts([never], [], workers=3)) == {
        "fits_nowhere": "2 jobs (such as j1) fit on no node: needs 2 TB of memory; the largest node has 16000 MB on "
        "n1. Add a suitable node, or cancel it and request less: p2pctl cancel j1"
    }
    no_worker, busy = (PendingJobs("j1", 2, pending.reason(code, "")) for code in (pending.NO_WORKER, pending.BUSY))
    assert set(as_alerts(work_alerts([no_worker], [], workers=0))) == {"no_worker"}
    assert as_alerts(work_alerts([busy], [], workers=3)) == {}
    lease = Lease(
        job="j2", attempt=1, worker="n1", kind="k", timeout_ms=0, claimed_ms=0, started_ms=0, renewed_at=0, alive_at=0
    )
    assert as_alerts(work_alerts([], [LeaseVerdict(lease, "no_sign_of_life", "no output for 3 h")], workers=3)) == {
        "silent_jobs": "job j2 on n1 is inactive: no output for 3 h. Look with p2pctl why j2; "
        "to stop it: p2pctl cancel j2"
    }
