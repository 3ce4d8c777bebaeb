"""Alerts about stopped daemons, which leave a fleet idle. Pure.

The thresholds of `coordination.health` miss them, because an empty queue is healthy.
"""

from __future__ import annotations

from collections.abc import Mapping

from coordination.alert_catalogue import DAEMON_STOPPED, alert_finding
from coordination.daemon_manager import DaemonRecord
from coordination.daemon_types import DaemonState, DaemonType
from coordination.findings.finding import Finding

STOPPED_SECONDS = 5.0  # daemons also stop briefly for a restart, and while their node shuts down
EFFECTS = {
    DaemonType.WORKER_PULL: "that node claims no jobs",
    DaemonType.JOB_REAPER: "lost and stuck jobs are not retried while that node leads",
    DaemonType.QUEUE_MAINTENANCE: "retries and delayed jobs do not start while that node leads",
    DaemonType.SCHEDULER: "schedules do not run while that node leads",
}


def stopped_daemons(node: str, daemons: Mapping[str, DaemonRecord], now_ms: int) -> list[Finding]:
    """The alerts about this node's daemons that jobs depend on. The populator has its own."""
    found = []
    for name, effect in EFFECTS.items():
        daemon = daemons.get(name)
        if daemon and daemon["state"] is DaemonState.STOPPED and 0 < daemon["since"] <= now_ms / 1000 - STOPPED_SECONDS:
            says = f"daemon {name} is stopped on {node}, so {effect}"
            fix = f"run there: p2pctl nodes daemons start {name}"
            found.append(alert_finding(DAEMON_STOPPED.about(name), says, fix))
    return found
