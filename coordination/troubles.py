"""Sorts alerts by urgency for the dashboard and for `p2pctl status`, `top`, `alerts` and `doctor`.

Alerts are sorted by severity, then by their rank in `coordination.alert_catalogue`, then newest first.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from coordination import alert_catalogue as alerts

_CHECKS = {  # the checks of `p2pctl cluster doctor` rank with the corresponding alerts
    "quorum": alerts.VOTES_LOST, "leader": alerts.NO_LEADER, "ready": alerts.NO_LEADER, "voters": alerts.DIVERGED,
    "disk": alerts.DISK_LOW, "clock": alerts.CLOCK_OFF, "token": alerts.NODE_REFUSED, "cluster": alerts.NODE_REFUSED,
    "alive": alerts.NODE_DEAD, "workers": alerts.NODE_CORDONED, "version": alerts.OTHER_CODE, "gpus": alerts.GPU_ERROR,
    "daemons": alerts.DAEMON_FAILED, "pending": alerts.FITS_NOWHERE, "queue": alerts.QUEUE_DEPTH,
    "configuration": alerts.VOTERS_DIFFER,
}  # fmt: skip
_ENTRIES = {entry.name.rstrip(":"): entry for entry in alerts.CATALOGUE} | _CHECKS
WORST_FIRST = alerts.SEVERITIES[::-1]
OVER = 1_000  # added to the rank of an alert whose condition is over and that only waits to be cleared


def place(name: str) -> int:
    """Returns the rank of an alert or a doctor's check among those of equal severity. Unknown names come last."""
    entry = _ENTRIES.get(name.partition(":")[0])
    return entry.rank if entry else alerts.UNRANKED


def rank(name: str, severity: str, *, over: bool = False) -> int:
    """Returns the overall rank of an alert, where 0 is the most urgent. An unknown severity comes last."""
    severe = WORST_FIRST.index(severity) if severity in WORST_FIRST else len(WORST_FIRST)
    return 100 * severe + place(name) + OVER * over


def worst_first(rows: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Sorts alerts as the API returns them."""

    def order(row: Mapping[str, Any]) -> tuple[int, float]:
        return rank(str(row["alert"]), str(row["severity"]), over=bool(row.get("over"))), -float(row["since"])

    return sorted(rows, key=order)


def lasting(rows: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Returns the alerts whose condition is not over, the most urgent first."""
    return [row for row in worst_first(rows) if not row.get("over")]
