"""Generates docs/reference/alerts.md from the alert catalogue."""

from __future__ import annotations

from coordination.alert_catalogue import CATALOGUE, SEVERITIES, SHARED, AlertType
from p2p.reference.fields import table

HEAD = """# Alerts

This page is generated from `coordination/alert_catalogue.py` (`python -m p2p.reference`). The thresholds of the queue's
alerts are the defaults of the `health:` [settings](settings.md). [The guide](../how-to/alerts.md) explains how to
receive alerts and how to raise your own.
"""


def page() -> str:
    """Returns the page as Markdown."""
    return "\n".join([HEAD, *table(("alert", "severity", "raised by", "meaning", "remedy"), map(_row, CATALOGUE))])


def _row(entry: AlertType) -> list[str]:
    severity = entry.severity
    if entry.escalates_after_seconds is not None:
        severity += f", {SEVERITIES[SEVERITIES.index(severity) + 1]} after {entry.escalates_after_seconds / 60:g} min"
    return [f"`{entry.pattern}`", severity, "leader" if entry.source in SHARED else "node", entry.meaning, entry.remedy]
