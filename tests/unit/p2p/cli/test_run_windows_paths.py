"""Backslashes in the arguments of ``p2pctl run`` on Windows."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.cli.run.windows_paths import WindowsPaths


@pytest.fixture
def paths(tmp_path: Path) -> WindowsPaths:
    for folder in ("conf", "my data"):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / "a.yaml").touch()
    return WindowsPaths(tmp_path, ["set/images"])


@pytest.mark.parametrize(
    "word",
    [
        r"conf\a.yaml",
        r"conf\*.yaml",
        r"--out=runs\exp1",
        r".\runs\test",
        r"set\train",
        r"my data\new",
        r"files=[conf\a.yaml,conf\{name}]",
        r"cat conf\a.yaml | wc",
    ],
)
def test_path_gets_slashes(paths: WindowsPaths, word: str) -> None:
    assert paths.revised(word) == word.replace("\\", "/")


@pytest.mark.parametrize(
    "word", [r"\d+", r"layer\.\d+", r"conf\.yaml$", r"print('conf\n')", r"conf\=1", r"D:\data", r"\\host\share", "\\"]
)
def test_other_backslashes_stay(paths: WindowsPaths, word: str) -> None:
    assert (paths.revised(word), paths.ambiguous) == (word, {})


def test_path_gets_the_letter_case_of_the_disk(paths: WindowsPaths) -> None:
    assert paths.revised(r"conf\A.YAML") == "conf/a.yaml"


def test_possible_escape_sequence_stays_and_is_reported(paths: WindowsPaths) -> None:
    assert (paths.revised(r"runs\test"), list(paths.ambiguous)) == (r"runs\test", [r"runs\test"])
