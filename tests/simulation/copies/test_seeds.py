"""The invariants hold in generated scenarios, and the simulator detects every injected bug of bugs.py."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from tests.simulation.copies.bugs import BUGS, planted
from tests.simulation.copies.scenario import DAY, FAULTS, HOUR, draw
from tests.simulation.copies.simulation import Simulation
from tests.simulation.world import Violation

LONG = pytest.mark.campaign("simulation")
TRIES = 200  # seeds to try after a bug's own, in case the decisions have changed


def run(seed: int, seconds: float = 6 * HOUR, **changes: float) -> Counter[str]:
    try:
        return Simulation(draw(seed, seconds)._replace(**changes)).run()
    except Violation as violation:
        violation.add_note(f"python -m tests.simulation.copies --start {seed} --seeds 1 --days {seconds / DAY} --show")
        raise


def test_acknowledged_trees_are_safe_or_reported():
    for seed in range(12):
        run(seed, 1.5 * HOUR)


@LONG
def test_acknowledged_trees_are_safe_or_reported_under_every_fault():
    seen = sum(map(run, range(1_000)), Counter())
    outcomes = {"completes with a warning", "alert: few copies", "alert: in one place", "deleted as surplus"}
    assert seen.keys() >= {*FAULTS, *outcomes, "acknowledged snapshot", "recovered from"}


@LONG
@pytest.mark.parametrize("seed", range(4))
def test_acknowledged_trees_are_safe_or_reported_for_a_month(seed):
    run(seed, 30 * DAY, fault_seconds=6 * HOUR)


def test_seed_always_produces_the_same_events():
    first, second = [], []
    for story in (first, second):
        Simulation(draw(3, HOUR), story).run()
    assert first == second


@pytest.mark.parametrize("bug", BUGS)
def test_planted_bug_is_found(bug):
    with planted(bug):
        for seed in (BUGS[bug].seed, *range(TRIES)):
            try:
                run(seed)
            except Violation as violation:
                if re.search(BUGS[bug].violation, str(violation)):
                    return
    pytest.fail(f"not found by the first {TRIES} seeds")
