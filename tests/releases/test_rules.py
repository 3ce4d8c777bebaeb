"""The rules that select an old test and that accept its failure."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.releases.results import Failure, Results
from tests.releases.selection import COMMITS, Definition, Suite

SOURCE = """
from p2p import Client
EXIT_CODE = 3
def test_exit(node):
    assert Client(node).code == EXIT_CODE
"""
PAGE = "```python\nfrom p2p import Client\n```\n"
LISTED = {COMMITS[0]: {"'gone' in": "The message was reworded."}}


def define(root: Path, source: str, page: str = PAGE) -> Definition:
    (root / "tests/cluster").mkdir(parents=True, exist_ok=True)
    (root / "tests/cluster/test_a.py").write_text(source)
    (root / "README.md").write_text(page)
    (definition,) = Suite(root).tests().values()
    return definition


@pytest.mark.parametrize(
    ("old", "new", "is_same"),
    [("test_exit", "test_code", True), ("EXIT_CODE", "CODE", True), ("3", "4", False), (".code", ".state", False)],
)
def test_only_a_renamed_test_is_unchanged(tmp_path: Path, old: str, new: str, is_same: bool) -> None:
    edited = define(tmp_path, SOURCE.replace(old, new))
    assert (edited.fingerprint == define(tmp_path, SOURCE).fingerprint) == is_same


def test_changed_example_changes_its_test(tmp_path: Path) -> None:
    source = SOURCE.replace("3", "'README.md'")
    assert define(tmp_path, source).fingerprint != define(tmp_path, source, PAGE * 2).fingerprint


def test_undocumented_import_is_not_black_box(tmp_path: Path) -> None:
    assert define(tmp_path, SOURCE).is_black_box
    assert not define(tmp_path, SOURCE, page="").is_black_box


def test_entry_does_not_hide_another_failure_of_its_test() -> None:
    wording = Failure("test_a", "'gone' in said.err", {}, "")
    code = Failure("test_a", "said.code == 1", {}, "")
    assert Results(COMMITS[0], {"test_a": "ran"}, [wording, code]).problems(LISTED) == [str(code)]


def test_entry_that_no_longer_fails_is_an_error() -> None:
    (problem,) = Results(COMMITS[0], {"test_a": "ran"}).problems(LISTED)
    assert "no longer fails" in problem
    assert Results(COMMITS[0], {"test_a": "not run"}).problems(LISTED) == []


@pytest.mark.parametrize("condition", ["submit('no such job').code == 1", "'no such job' not in text", ""])
def test_exit_code_unwanted_text_and_exception_are_not_wording(condition: str) -> None:
    assert Failure("test_a", condition, {}, "no such job").expected_texts() == []
