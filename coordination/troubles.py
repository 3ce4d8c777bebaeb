"""The order of troubles: of several alerts, which one a person is to read first. The dashboard, `p2pctl status`, `top`,
`alerts` and `doctor` all take it from here.

The more severe comes first. Of two that are equally severe it is the one that explains the other: without a leader
nothing can be said of the queue, and a dead node explains jobs without a sign of life. Of two of a kind the newer is
first.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

WORST_FIRST = ("critical", "warning", "info")
# The names of alerts without what follows a colon, and of the doctor's checks. What is not among them, as an alert of
# an operator, comes after these.
CAUSES_FIRST = (
    ("votes_lost", "quorum"),
    ("no_leader", "leader", "ready"),
    ("diverged", "cloned_disk", "voters"),
    ("disk_low", "disk"),
    ("node_refused", "clock_off", "clock", "token", "cluster"),
    ("node_dead", "alive"),
    ("node_cordoned", "workers"),
    ("other_code", "version"),
    ("node_lacks",),
    ("daemon_failed", "daemons"),
    ("gpu_error", "gpus"),
    ("fits_nowhere", "pending"),
    ("slow_placement",),
    ("silent_jobs", "stuck_jobs"),
    ("failure_rate",),
    ("time_since_completion", "queue_depth", "queue"),
)
_PLACES = {name: place for place, names in enumerate(CAUSES_FIRST) for name in names}
OVER = 1_000  # is added for an alert whose condition is over: it only waits to be cleared


def place(name: str) -> int:
    """The place of an alert, or of a check of the doctor, among those that are as severe."""
    return _PLACES.get(name.partition(":")[0], len(CAUSES_FIRST))


def rank(name: str, severity: str, *, over: bool = False) -> int:
    """Where an alert stands among others: 0 is the worst. A severity of a later release comes last."""
    severe = WORST_FIRST.index(severity) if severity in WORST_FIRST else len(WORST_FIRST)
    return 100 * severe + place(name) + OVER * over


def worst_first(alerts: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """All of them; those that are over come last. They are rows as the API shows them, also of an earlier release."""

    def order(row: Mapping[str, Any]) -> tuple[int, float]:
        return rank(str(row["alert"]), str(row["severity"]), over=bool(row.get("over"))), -float(row["since"])

    return sorted(alerts, key=order)


def lasting(alerts: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    """Those whose condition is not over, the worst first."""
    return [alert for alert in worst_first(alerts) if not alert.get("over")]
