"""Simulated clusters under the faults that their seeds draw."""

from __future__ import annotations

import random

import pytest

from tests.simulation.seeds import SEEDS, run_seeds


def test_fixed_seeds_violate_no_invariant() -> None:
    run_seeds(range(SEEDS))


@pytest.mark.parametrize("part", [pytest.param(part, marks=pytest.mark.campaign("simulation")) for part in range(10)])
def test_random_seeds_violate_no_invariant(part: int) -> None:
    start = random.randrange(1 << 32)
    run_seeds(range(start, start + 50))
