"""Test helpers that run seeds and injected bugs. P2P_CAMPAIGN=N runs N seeds."""

from __future__ import annotations

import os
from collections.abc import Iterable

from tests.simulation.bugs import planted
from tests.simulation.campaign import profile_for, stored_bugs
from tests.simulation.schedule import run_seed

SEEDS = int(os.environ.get("P2P_CAMPAIGN", "0")) or 30
TRIES = 60  # seeds to try after the stored one, in case the cores' timing has changed


def run_seeds(seeds: Iterable[int]) -> None:
    """Run seeds. A failure message includes the command that prints the transcript."""
    for seed in seeds:
        outcome = run_seed(seed)
        assert not outcome.violation, f"{outcome.violation}\n  scripts/simulate --show {seed}"


def catch(bug: str) -> int:
    """Return a seed that detects the bug, trying the stored one first."""
    stored = stored_bugs().get(bug, {}).get("seed", 0)
    with planted(bug):
        for seed in (stored, *range(TRIES)):
            if run_seed(seed, profile_for(bug, seed)).violation:
                return seed
    raise AssertionError(f"{bug}: not found by seed {stored} nor by the first {TRIES}; scripts/simulate --bugs --store")
