"""The alerts that name why a fleet is idle."""

from __future__ import annotations

from typing import Any

import pytest

from coordination.daemon_types import DaemonState
from coordination.leader.monitoring.work_alerts import work_alerts
from coordination.reads.error_groups import FailedJob
from coordination.reads.reader import NodeMark
from coordination.scheduling.pending_reasons import nobody_asks
from coordination.unified_queue_populator import NOTHING_RUNS
from p2p.monitoring.alerting.detectors.idle_fleet import failing_kinds, stalled_populator, stopped_daemons


def test_stopped_daemon_is_reported_unless_it_may_be_restarting() -> None:
    daemons: Any = {
        "worker_pull": {"state": DaemonState.STOPPED, "since": 100},
        "job_reaper": {"state": DaemonState.STOPPED, "since": 109},
        "scheduler": {"state": DaemonState.RUNNING, "since": 100},
    }
    assert list(stopped_daemons("n1", daemons, 110_000)) == ["daemon_stopped:worker_pull"]


@pytest.mark.parametrize(
    ("details", "named"),
    [
        ({}, None),
        ({"problems": ["kind play: paused"]}, "kind play: paused"),
        ({"daemon": DaemonState.STOPPED}, "its message"),
        ({"daemon": DaemonState.STOPPED, "enabled": False, "problems": [NOTHING_RUNS]}, None),
        ({"enabled": False, "problems": [NOTHING_RUNS, "schedule a is skipped"]}, "schedule a is skipped"),
    ],
)
def test_populator_is_reported_unless_it_works_or_is_switched_off(details: dict[str, Any], named: str | None) -> None:
    working = {"enabled": True, "daemon": DaemonState.RUNNING, "problems": []}
    health: Any = {"message": "its message", "details": working | details}
    found = list(stalled_populator("n1", health, is_applied=False).values())
    assert (named in found[0]) if named else not found


def test_populator_that_is_switched_off_is_reported_if_an_applied_definition_needs_it() -> None:
    health: Any = {"details": {"enabled": False, "daemon": DaemonState.RUNNING, "problems": [NOTHING_RUNS]}}
    assert "--no-populate" in stalled_populator("n1", health, is_applied=True)["populator_stalled"]


def test_failing_kind_is_reported_despite_earlier_completions_and_those_of_other_kinds() -> None:
    failed = [FailedJob(f"j{n}", "train", f"n{n % 2}", "KeyError: 'lr'", 11 * 60_000) for n in range(5)]
    ends = [(10, "train", "completed", 500), (12, "play", "completed", 500)]
    (message,) = failing_kinds({"train", "play"}, failed, ends).values()
    assert all(part in message for part in ("last 5 jobs of kind train", "n0", "n1", "KeyError: 'lr'", "logs j0"))
    assert not failing_kinds({"train"}, failed[1:], ends)
    assert not failing_kinds({"train"}, failed, [(11, "train", "completed", 1), *ends])
    assert not failing_kinds({"play"}, failed, ends), "the jobs of a kind without a command are unrelated"


def test_fleet_whose_nodes_are_all_cordoned_has_no_worker() -> None:
    why = nobody_asks([NodeMark("n1", True, False, 0, 0, "")], 1, True)
    assert list(work_alerts([{"why": why, "jobs": 2, "next": "j1"}], [], workers=1)) == ["no_worker"]
