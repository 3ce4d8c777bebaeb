"""The simulator must detect every injected bug of bugs.py."""

from __future__ import annotations

import pytest

from tests.simulation.bugs import BUGS
from tests.simulation.campaign import profile_for
from tests.simulation.schedule import run_seed
from tests.simulation.seeds import catch

COMMON = sorted(bug for bug in BUGS if not BUGS[bug].rare)


@pytest.mark.parametrize("bug", COMMON)
def test_planted_bug_is_found(bug: str) -> None:
    catch(bug)


@pytest.mark.campaign("simulation")
@pytest.mark.parametrize("bug", COMMON)
def test_detecting_seed_passes_without_the_bug(bug: str) -> None:
    seed = catch(bug)
    clean = run_seed(seed, profile_for(bug, seed))
    assert not clean.violation, f"seed {seed} fails without the bug too: {clean.violation}"
