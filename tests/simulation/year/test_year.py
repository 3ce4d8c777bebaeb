"""A fleet works without an operator, and each check detects its injected bug of bugs.py."""

from __future__ import annotations

import pytest

from coordination.space.amounts import Space
from tests.simulation.learning.bugs import planted
from tests.simulation.world import Violation
from tests.simulation.year.bugs import BUGS
from tests.simulation.year.simulation import Plan, Simulation
from tests.support.patience import allow_long_run

LONG = pytest.mark.campaign("year")
ALONE = Plan(months=1, has_hoarder=False)
DAYS = ALONE._replace(month_days=8, faults=("broken size, loop and schedule", "lost machine", "clock ahead"))
FULL_DAYS = Plan(months=1, month_days=6, faults=("lost machine",))
# The slowest planted leak adds 8 % in ten days. The fastest would fill smaller disks before the months are compared.
WEEKS = ALONE._replace(months=4, month_days=10, capacity=Space(1 << 40, 10_000_000), faults=("short outages",))
PLANS = {
    "keeps_due_time": ALONE._replace(month_days=4, faults=("clock ahead",)),
    **dict.fromkeys(("holds_nobody", "deletes_unfetched"), FULL_DAYS),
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


@LONG
def test_fleet_with_keep_continues_beside_a_user_who_fills_the_disks():
    ((_, seen, _),) = Simulation(FULL_DAYS).run()
    assert seen["submission rejected"] and seen["alert space_running_out"]


@LONG
def test_fleet_with_keep_runs_for_a_year_beside_full_disks_and_nothing_grows():
    allow_long_run(3 * 3600)  # a slow machine needs an hour of CPU time
    months = Simulation(Plan()).run()
    assert len(months) == 12 and all(month.seen["submission rejected"] for month in months)


@LONG
def test_plan_for_the_planted_growth_passes_without_a_bug():
    assert len(Simulation(WEEKS).run()) == WEEKS.months


@LONG
@pytest.mark.parametrize("bug", BUGS)
def test_planted_bug_is_found(bug):
    with planted(bug, BUGS), pytest.raises(Violation, match=BUGS[bug].violation):
        Simulation(PLANS.get(bug, DAYS)).run()
