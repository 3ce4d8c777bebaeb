"""The alert catalogue is complete, and released alerts keep their names, sources and ranks."""

from __future__ import annotations

import re

import pytest

from coordination import alert_catalogue
from coordination.alert_catalogue import CATALOGUE, AlertName, AlertType, entry_of
from coordination.alerts import AlertBook
from coordination.events import EventBus
from coordination.troubles import place
from tests.support.repository import ROOT

SOURCES = {
    str(path.relative_to(ROOT)): path.read_text(encoding="utf-8")
    for package in ("p2p", "coordination")
    for path in (ROOT / package).rglob("*.py")
    if path.name != "alert_catalogue.py"
}
RELEASED = {  # by source
    "cluster": "votes_lost diverged cloned_disk",
    "leader": "no_leader",
    "disk": "disk_low",
    "members": "node_refused:n1 clock_off:n1",
    "node": "node_dead:n1 node_dead:*",
    "cordon": "node_cordoned:n1",
    "other_code": "other_code",
    "work": "node_lacks:n1 fits_nowhere no_worker hung_jobs silent_jobs",
    "queue": "stuck_jobs failure_rate time_since_completion queue_depth",
    "daemon": "daemon_failed:job_reaper",
    "gpu": "gpu_error gpu_leftovers gpu_unhealthy_GPU-1 gpu_memory_j1.1",
    "files": "files_few_copies",
    "file_store": "files_over_share",
    "pause": "stood_still",
    "tls": "tls_expires tls_files",
}


def files_with(pattern: str) -> set[str]:
    return {name for name, text in SOURCES.items() if re.search(pattern, text)}


@pytest.mark.parametrize(("source", "names"), RELEASED.items())
def test_released_alerts_keep_their_name_and_source(source: str, names: str) -> None:
    book = AlertBook(EventBus())
    for name in names.split():
        book.update(AlertName(name), "message", 0)
    assert book.names(source) == set(names.split())


def test_only_the_catalogue_creates_alert_names() -> None:
    """mypy requires an `AlertName` for `update` and `reconcile`. This test closes the two ways around that."""
    assert files_with(r"Alert(?<!class Alert)(?<!\wAlert)(Name|Type)\(") == set()
    assert files_with(r"(alerts|book)\.raise_alert\(") == {"coordination/operations.py"}


def test_undeclared_alert_is_rejected() -> None:
    with pytest.raises(AssertionError, match="disk_lo is not in the alert catalogue"):
        AlertBook(EventBus()).reconcile("disk", {AlertName("disk_lo"): "message"}, 0)


def test_every_entry_is_used() -> None:
    constants = [name for name, value in vars(alert_catalogue).items() if isinstance(value, AlertType)]
    code = "\n".join(SOURCES.values())
    assert [name for name in constants if f"{name}.name" not in code and f"{name}.about(" not in code] == []


def test_every_name_belongs_to_exactly_one_entry() -> None:
    assert [entry_of(entry.pattern) for entry in CATALOGUE] == list(CATALOGUE)


@pytest.mark.parametrize("entry", CATALOGUE, ids=lambda entry: entry.pattern)
def test_alert_has_the_severity_and_rank_of_its_entry(entry: AlertType) -> None:
    book = AlertBook(EventBus())
    for now_ms, escalated in ((0, False), (10**9, entry.escalates_after_seconds is not None)):
        book.reconcile(entry.source, {AlertName(entry.pattern): "message"}, now_ms)
        assert [row["severity"] != entry.severity for row in book.standing()] == [escalated]
    assert place(entry.pattern) == entry.rank
