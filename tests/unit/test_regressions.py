"""Every fault in tests/tools/regressions.py still applies, and the test that detects it still exists."""

from __future__ import annotations

import ast
from functools import cache

import pytest

from tests.support.repository import ROOT
from tests.tools.planting import exam
from tests.tools.regressions import FAULTS

HOW_TO_FIX = (
    "update tests/tools/regressions.py, and check that `python -m tests.tools.regressions` still detects the fault"
)


@cache
def known_in(file: str) -> dict[str, bool]:
    """The tests of a file, and whether each belongs to a campaign."""
    path = ROOT / file
    body = ast.parse(path.read_text(encoding="utf-8")).body if path.exists() else []
    marks = {ast.unparse(node.targets[0]) for node in body if isinstance(node, ast.Assign) and _is_one(node.value)}
    tests = [node for node in body if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef)]
    return {
        test.name: "pytestmark" in marks or any(_is_one(by) or ast.unparse(by) in marks for by in test.decorator_list)
        for test in tests
    }


def _is_one(mark: ast.expr) -> bool:
    """Whether this is a campaign mark, or a list that starts with one."""
    return ast.unparse(mark).lstrip("[(").startswith("pytest.mark.campaign(")


@pytest.mark.parametrize("name", FAULTS)
def test_fault_still_applies_and_its_test_exists(name: str) -> None:
    fault = FAULTS[name]
    assert (ROOT / fault.file).read_text(encoding="utf-8").count(fault.right) == 1, (
        f"{fault.file} has changed: {HOW_TO_FIX}"
    )
    file, _, test = fault.test.partition("::")
    known = known_in(file)
    assert test in known, f"{fault.test} detected this fault and is missing: {HOW_TO_FIX}"
    assert not known[test], f"CI does not run {fault.test}: {HOW_TO_FIX}"


@pytest.mark.campaign("faults")
def test_all_of_them_are_found() -> None:
    assert [(one.name, one.why) for one in exam(list(FAULTS), jobs=2) if not one.found] == []
