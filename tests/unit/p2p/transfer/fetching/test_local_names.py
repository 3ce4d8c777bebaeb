"""Paths that macOS or Windows cannot store are renamed, and the user is warned."""

from __future__ import annotations

import stat
from collections.abc import Iterable
from pathlib import PureWindowsPath

import pytest

from p2p.system import portable
from p2p.transfer.fetching.local_names import adapt
from p2p.transfer.tree import Entry


@pytest.fixture(autouse=True)
def on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(portable, "LINUX", False)
    monkeypatch.setattr(portable, "WINDOWS", True)


def file(path: bytes) -> Entry:
    return Entry(path, stat.S_IFREG | 0o644, 0, b"")


def local(*paths: bytes, fetched: Iterable[bytes] = ()) -> list[bytes]:
    members, warnings = adapt({0: [*map(file, paths)]}, fetched)
    found = [entry.path for entry in members[0]]
    assert bool(warnings) == (found != list(paths))
    return found


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        (b"runs/12:30/log?.txt", b"runs/12%3A30/log%3F.txt"),
        (b"..\\..\\up", b"..%5C..%5Cup"),
        (b"C:x", b"C%3Ax"),
        (b".. /x.", b"..%20/x%2E"),
        (b"nul.txt", b"%6Eul.txt"),
        (b"COM1", b"%43OM1"),
        (b"caf\xe9\n", b"caf%E9%0A"),
        ("config/100%/null é.json".encode(), "config/100%/null é.json".encode()),
        (b"", b""),
    ],
)
def test_forbidden_characters_are_encoded(path: bytes, expected: bytes) -> None:
    assert local(path) == [expected]
    on_windows = PureWindowsPath(expected.decode())
    assert not on_windows.anchor and ".." not in on_windows.parts


def test_names_that_collide_get_a_number() -> None:
    assert local(b"A.txt", b"a.txt", b"a~2.txt") == [b"A.txt", b"a~2.txt", b"a~2~2.txt"]
    assert local(b"D/x", b"d/x", b"d/y") == [b"D/x", b"d~2/x", b"d~2/y"]
    assert local(b"a%3A", b"a:") == [b"a%3A", b"a%3A~2"]
    assert local("e\u0301".encode(), "é".encode())[1] == "é~2".encode()


def test_new_name_does_not_take_the_place_of_a_fetched_file() -> None:
    assert local(b"A", b"a", fetched=[b"a"]) == [b"A~2", b"a"]
    assert local(b"A", b"a", fetched=[b"A~2", b"a"]) == [b"A~2", b"a"]


def test_ranks_share_their_local_names() -> None:
    members, _ = adapt({0: [file(b"a")], 1: [file(b"A"), file(b"a")]}, ())
    assert [entry.path for entry in members[1]] == [b"A~2", b"a"]


def test_links_are_skipped_only_on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    members = {0: [Entry(b"last", stat.S_IFLNK | 0o777, 0, b"epoch-3")]}
    assert adapt(members, ()) == ({0: []}, ["symbolic links are not created on Windows: 'last' -> 'epoch-3'"])
    monkeypatch.setattr(portable, "WINDOWS", False)
    assert adapt(members, ()) == (members, [])
