"""The decisions about pools hold under faults, and the simulator notices when a safeguard is removed."""

from __future__ import annotations

from collections import Counter

import pytest

from coordination.pools import decision, lifecycle, limits, names
from coordination.pools.records import MachineState
from tests.simulation.pools.cloud import Violation
from tests.simulation.pools.leader import Leader
from tests.simulation.pools.world import FAULTS, World


@pytest.mark.parametrize("seeds", [40, pytest.param(10_000, marks=pytest.mark.campaign("simulation"))])
def test_no_machine_is_requested_twice_leaked_or_beyond_the_maximum(seeds):
    seen = sum((World(seed).run() for seed in range(seeds)), Counter())
    assert seen.keys() >= FAULTS.keys() and seen["machines"] > seeds


class CallsBeforeCommit(Leader):
    def commit(self, before, decided):
        self.act(before, decided)
        super().commit(before, decided)
        return False


def forgets_releasing(pool, machines, now_ms, headroom=limits.headroom):
    return headroom(pool, [machine for machine in machines if machine.state is not MachineState.RELEASING], now_ms)


BUGS = {  # what is replaced, and the violation that follows
    "no time to settle": ((lifecycle, "settle_ms", lambda pool: -round(pool.up_seconds * 1000)), "exceeds the maximum"),
    "releasing machines do not count": ((limits, "headroom", forgets_releasing), "exceeds the maximum"),
    "orphans are ignored": ((decision._Turn, "adopt_orphans", lambda turn: None), "leaked"),
    "the label is ignored": ((names, "is_ours", lambda name, *_: name[-1].isdigit()), "belongs to someone else"),
    "no drain": ((lifecycle, "leave", lifecycle.release), "with its jobs or files"),
    "a request ignores an admin's change": (
        (decision._Turn, "_is_written", lambda turn, pool: pool != turn._facts.pools[pool.name]),
        "paused pool|exceeds the maximum",
    ),
}


@pytest.mark.campaign("simulation")
@pytest.mark.parametrize("bug", BUGS)
def test_a_planted_bug_is_found(bug, monkeypatch):
    replacement, violation = BUGS[bug]
    monkeypatch.setattr(*replacement)
    with pytest.raises(Violation, match=violation):
        for seed in range(1_000):
            World(seed).run()


def test_a_call_before_the_commit_is_found():
    with pytest.raises(Violation, match=r"requested twice|exceeds the maximum"):
        for seed in range(1_000):
            World(seed, CallsBeforeCommit).run()
