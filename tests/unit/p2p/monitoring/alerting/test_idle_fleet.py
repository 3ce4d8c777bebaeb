"""The alerts that name why a fleet is idle."""

from __future__ import annotations

from typing import Any

from coordination.alert_catalogue import as_alerts
from coordination.daemon_types import DaemonState
from coordination.findings.checks import PendingJobs
from coordination.leader.monitoring.work_alerts import work_alerts
from coordination.reads.reader import NodeMark
from coordination.scheduling.pending_reasons import nobody_asks
from p2p.monitoring.alerting.detectors.idle_fleet import stopped_daemons


def test_stopped_daemon_is_reported_unless_it_may_be_restarting() -> None:
    daemons: Any = {
        "worker_pull": {"state": DaemonState.STOPPED, "since": 100},
        "job_reaper": {"state": DaemonState.STOPPED, "since": 109},
        "scheduler": {"state": DaemonState.RUNNING, "since": 100},
    }
    assert list(as_alerts(stopped_daemons("n1", daemons, 110_000))) == ["daemon_stopped:worker_pull"]


def test_fleet_whose_nodes_are_all_cordoned_has_no_worker() -> None:
    why = nobody_asks([NodeMark("n1", True, False, 0, 0, "")], 1, True)
    assert list(as_alerts(work_alerts([PendingJobs("j1", 2, why)], [], workers=1))) == ["no_worker"]
