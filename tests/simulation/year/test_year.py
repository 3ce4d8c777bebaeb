"""A fleet works without an operator, and each check detects its injected bug of bugs.py."""

from __future__ import annotations

import pytest

from coordination.space.amounts import Space
from tests.simulation.learning.bugs import planted
from tests.simulation.world import Violation
from tests.simulation.year.bugs import BUGS
from tests.simulation.year.fleet import disk_for
from tests.simulation.year.simulation import Plan, Simulation

LONG = pytest.mark.campaign("year")
DAYS = Plan(months=1, month_days=8, faults=("broken size, loop and schedule", "lost machine", "clock ahead"))
PLAIN_DAYS = Plan(months=1, month_days=5, has_keep=False, capacity=disk_for(4, "inodes"), faults=("new leaders",))
# The slowest planted leak adds 8 % in ten days. The fastest would fill smaller disks before the months are compared.
WEEKS = Plan(months=4, month_days=10, capacity=Space(1 << 40, 10_000_000), faults=("short outages",))
PLANS = {
    "keeps_due_time": Plan(months=1, month_days=4, faults=("clock ahead",)),
    "warns_when_full": PLAIN_DAYS,
    "needs_no_warning": PLAIN_DAYS._replace(capacity=disk_for(1, "inodes")),
    **{name: WEEKS for name, bug in BUGS.items() if bug.violation.startswith("^growth")},
}


@pytest.mark.system
def test_work_resumes_after_faults_and_undone_work_has_an_alert():
    simulation = Simulation(DAYS)
    ((_, seen, _),) = simulation.run()
    assert seen.keys() >= {"alert kind_failing", "alert schedule_failing", "alert loop_failing"}
    incidents = {
        (incident["subject"], incident["ended_at"] is not None) for incident in simulation.history["incidents"]
    }
    assert incidents >= {("kind_failing:selfplay", True), ("kind selfplay", True), ("schedule_failing:nightly", True)}


@pytest.mark.system
def test_plain_outputs_are_deleted_after_their_warning_before_the_disks_fill():
    ((_, seen, _),) = Simulation(PLAIN_DAYS).run()
    assert seen["result deleted"]


@LONG
def test_fleet_with_keep_runs_for_a_year_and_nothing_grows():
    assert len(Simulation(Plan()).run()) == 12


@LONG
@pytest.mark.parametrize(("resource", "months"), [("bytes", 12), ("inodes", 2)])
def test_fleet_without_keep_never_stops_on_disks_that_hold_a_week(resource, months):
    found = Simulation(Plan(months=months, has_keep=False, capacity=disk_for(7, resource))).run()
    assert all(month.seen["result deleted"] for month in found)


@LONG
def test_plan_for_the_planted_growth_passes_without_a_bug():
    assert len(Simulation(WEEKS).run()) == WEEKS.months


@LONG
@pytest.mark.parametrize("bug", BUGS)
def test_planted_bug_is_found(bug):
    with planted(bug, BUGS), pytest.raises(Violation, match=BUGS[bug].violation):
        Simulation(PLANS.get(bug, DAYS)).run()
