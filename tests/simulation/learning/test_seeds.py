"""The promises hold in generated fleets, and the simulator detects every injected bug of bugs.py."""

from __future__ import annotations

import re
from collections import Counter

import pytest

from tests.simulation.learning.bugs import BUGS, planted
from tests.simulation.learning.operators import ACTIONS
from tests.simulation.learning.scenario import DAY, HOUR, draw
from tests.simulation.learning.simulation import Simulation
from tests.simulation.world import Violation

LONG = pytest.mark.campaign("simulation")
TRIES = 40  # seeds to try after a bug's own, in case the product or the generator has changed
FAULTS = {
    *("leader crashed", "leader deposed", "unknown outcome, committed", "unknown outcome, lost", "replica restarted"),
    *("machine unreachable", "power cut", "late result rejected", "resumed", "resumed after its failure"),
    *("response lost", "snapshot restored", "older snapshot restored", "preempted"),
}
OUTCOMES = {
    *("failed by Claim", "cancelled by Claim", "cancelled by RollBack", "producer held", "deletion allowed"),
    *("version deleted by TrimSeries", "version deleted by PutFiles", "version deleted by DropFiles"),
    *("rolled back", "roll-back undone", "emptied on request", "reader rewound", "reader told of a gap"),
    *("files passed on", "state of a loop stored", "reused step published"),
    *("window moved", "save published", "repeated save ignored", "instance paused", "started afresh"),
    "save withheld, because it descends from a withdrawn version",
    "save withheld, because it did not start from the newest version",
    "withheld, because it has lost",
    "withheld, because its result is unclear",
    "withheld, because it descends from a withdrawn version",
    "withheld, because it descends from a dropped version",
    "withheld, because it did not start from the newest version",
    "withheld, because its versions were already used",
}


def run(seed: int, seconds: float = DAY / 2, *, is_full_size: bool = False) -> Counter[str]:
    try:
        return Simulation(draw(seed, seconds)._replace(is_full_size=is_full_size)).run()
    except Violation as violation:
        options = f"--start {seed} --seeds 1 --days {seconds / DAY}{' --full-size' * is_full_size}"
        violation.add_note(f"python -m tests.simulation.learning {options} --show")
        raise


@pytest.mark.parametrize("seed", range(2))
def test_fleet_learns_correctly_under_faults(seed):
    run(seed, 6 * HOUR)


@LONG
def test_fleet_learns_correctly_under_every_fault():
    seen = sum(map(run, range(100)), Counter())
    assert seen.keys() >= {*FAULTS, *ACTIONS, *OUTCOMES}


@LONG
@pytest.mark.parametrize("seed", range(2))
def test_fleet_of_the_guide_learns_correctly(seed):
    run(seed, is_full_size=True)


@LONG
def test_no_table_grows_in_a_week():
    assert run(0, 7 * DAY)["version deleted by ExpireVersions"]


def test_seed_always_produces_the_same_events():
    first, second = [], []
    for story in (first, second):
        Simulation(draw(3, HOUR), story).run()
    assert first == second


@LONG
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
