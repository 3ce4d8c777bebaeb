"""Parsing of stored file names, and of arguments that may be job ids or a folder."""

from __future__ import annotations

from pathlib import Path

import pytest

from p2p.cli.commands.files import new_name, read_name
from p2p.cli.fetch.command import _sorted_out
from p2p.system.errors import CommandFailed, Usage

WHOLE = "1mabgbqr846s6z2b31tf5"


@pytest.mark.parametrize(
    ("text", "read"),
    [
        ("data/x", ("data/x", 0, False)),
        ("./data//x/", ("data/x", 0, False)),
        ("data/x@3", ("data/x", 3, False)),
        ("data/x/@v3", ("data/x", 3, False)),
        ("data/x@latest", ("data/x", 0, True)),
    ],
)
def test_name_and_version_are_parsed(text: str, read: tuple[str, int, bool]) -> None:
    assert read_name(text) == read


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("C:\\data\\x", "Windows path"),
        ("data\\x", "Windows path"),
        ("/home/me/x", "local path"),
        ("~/x", "local path"),
        ("../x", "local path"),
        ("my data", "is not a valid name"),
        ("データ", "is not a valid name"),
        ("data@new", "a version is a number"),
        ("./", "is not a valid name"),
    ],
)
def test_invalid_name_is_rejected_with_the_cause(text: str, cause: str) -> None:
    with pytest.raises(Usage, match=cause):
        read_name(text)


def test_new_files_get_their_version_from_the_cluster() -> None:
    assert new_name("data/x/") == "data/x"
    for text in ("data/x@3", "data/x@latest"):
        with pytest.raises(Usage, match="has a version"):
            new_name(text)


@pytest.mark.parametrize(
    ("words", "ids", "folder"),
    [
        (["1mab"], ["1mab+"], None),
        (["1mab", "results"], ["1mab+"], "results"),
        (["1mab", "1mac"], ["1mab+", "1mac+"], None),
        (["1mab", "./1mac"], ["1mab+"], "./1mac"),
        (["1mab", "."], ["1mab+"], "."),
        (["1mab", "there"], ["1mab+"], "there"),
        (["1mab", WHOLE], ["1mab+", WHOLE + "+"], None),
    ],
)
def test_last_argument_is_a_folder_if_no_job_has_that_id(
    words: list[str], ids: list[str], folder: str | None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("there", WHOLE):
        Path(name).mkdir()

    assert _sorted_out(words, find) == (ids, Path(folder) if folder else None)


def find(text: str) -> str:
    if not text.startswith("1ma"):
        raise CommandFailed("there is no such job", status=404)
    return text + "+"


@pytest.mark.parametrize("words", [["results"], ["results", "1mab"], ["1mab", "2mabgbqr846s6z2b31tf5"]])
def test_unknown_job_id_is_not_treated_as_a_folder(words: list[str]) -> None:
    with pytest.raises(CommandFailed, match="no such job"):
        _sorted_out(words, find)
