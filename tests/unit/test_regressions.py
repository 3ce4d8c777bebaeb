"""Every fault in tests/tools/regressions.py still applies, and the test that detects it still exists."""

from __future__ import annotations

import pytest

from tests.support.repository import ROOT
from tests.support.sources.ci_tests import runs_in_ci
from tests.tools.planting import exam
from tests.tools.regressions import FAULTS

pytestmark = pytest.mark.campaign("faults")  # so that a refactoring need not update the list

BATCH = 25  # so that neither a run without faults nor a test comes near its time limit
HOW_TO_FIX = (
    "update tests/tools/regressions.py, and check that `python -m tests.tools.regressions` still detects the fault"
)


@pytest.mark.parametrize("name", FAULTS)
def test_fault_still_applies_and_its_test_exists(name: str) -> None:
    fault = FAULTS[name]
    assert (ROOT / fault.file).read_text(encoding="utf-8").count(fault.right) == 1, (
        f"{fault.file} has changed: {HOW_TO_FIX}"
    )
    assert runs_in_ci(fault.test), f"{fault.test} detected this fault, and CI does not run it: {HOW_TO_FIX}"


@pytest.mark.parametrize("first", range(0, len(FAULTS), BATCH))
def test_all_of_them_are_found(first: int) -> None:
    names = list(FAULTS)[first : first + BATCH]
    assert [(result.name, result.why) for result in exam(names, jobs=2) if not result.found] == []
