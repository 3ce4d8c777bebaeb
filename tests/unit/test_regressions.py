"""Nobody takes away the test that finds an old fault without being told."""

from __future__ import annotations

import ast
from functools import cache
from pathlib import Path

import pytest

from tests.tools.planting import exam
from tests.tools.regressions import FAULTS

ROOT = Path(__file__).resolve().parent.parent.parent
MOST_LEFT_TO_CAMPAIGNS = 2
MEND = "mend tests/tools/regressions.py, and see that `python -m tests.tools.regressions` still finds it"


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
    """One of `pytestmark`'s list is one too."""
    return ast.unparse(mark).lstrip("[(").startswith("pytest.mark.campaign(")


def test_there_are_many_and_the_default_run_finds_nearly_all() -> None:
    assert len(FAULTS) >= 40
    assert sum(fault.only_in_a_campaign for fault in FAULTS.values()) <= MOST_LEFT_TO_CAMPAIGNS


@pytest.mark.parametrize("name", FAULTS)
def test_a_fault_of_old_can_come_back_and_the_test_that_finds_it_is_there(name: str) -> None:
    fault = FAULTS[name]
    assert (ROOT / fault.file).read_text(encoding="utf-8").count(fault.right) == 1, f"{fault.file} has changed: {MEND}"
    file, _, test = fault.test.partition("::")
    known = known_in(file)
    assert test in known, f"{fault.test} was the test that finds it, and is gone: {MEND}"
    if known[test]:
        assert fault.only_in_a_campaign, f"{fault.test} is left out of the default run: {MEND}"


@pytest.mark.campaign("faults")
def test_all_of_them_are_found() -> None:
    assert [(one.name, one.why) for one in exam(list(FAULTS), jobs=2) if not one.found] == []
