"""Copying a project's ignored files from its folder on the node."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

from coordination.jobs.values.ignored_files import IgnoredFiles, unpacked
from p2p.worker import ignored_copies

FILES = ["a.npy", "b.txt", "set/x/c.npy", "set/x/d.txt", "set/env/pyvenv.cfg", "set/earlier/e.npy", "set/input/f.npy"]


def copy(tmp_path: Path, *patterns: str) -> tuple[list[str], list[str]]:
    source, work = tmp_path / "project", tmp_path / "work"
    for name in FILES:
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_text("1")
    (source / "link").symlink_to("set/x")
    work.mkdir()
    ignored = IgnoredFiles(str(source), list(patterns), ["set/earlier"])
    warnings = ignored_copies.Copier(ignored, work, ["set/input"], threading.Event()).copy()
    return sorted(str(path.relative_to(work)) for path in work.rglob("*") if path.is_file()), warnings


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [
        ("*.npy", ["a.npy"]),
        ("set/**/*.npy", ["set/x/c.npy"]),
        ("set/", ["set/x/c.npy", "set/x/d.txt"]),
        ("link", ["link/c.npy", "link/d.txt"]),
        ("set/earlier/e.npy", []),
        ("gone/", []),
    ],
)
def test_only_the_users_own_files_are_copied(tmp_path: Path, pattern: str, expected: list[str]) -> None:
    assert copy(tmp_path, pattern) == (expected, [])


@pytest.mark.parametrize("limit", ["MAX_BYTES", "MAX_PATHS"])
def test_pattern_beyond_a_limit_is_left_out_whole(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: str) -> None:
    monkeypatch.setattr(ignored_copies, limit, 1)
    files, (warning,) = copy(tmp_path, "set/", "b.txt")
    assert files == ["b.txt"] and "'set/' was not copied" in warning


@pytest.mark.parametrize("pattern", ["../a", "/a", ""])
def test_pattern_outside_the_project_is_rejected(pattern: str) -> None:
    with pytest.raises(ValueError, match="inside"):
        unpacked(IgnoredFiles("/project", [pattern], []).packed())
