"""Copying a project's ignored files from its folder on the node."""

from __future__ import annotations

import subprocess
import threading
from pathlib import Path

import pytest

from coordination.jobs.values.ignored_files import IgnoredFiles, unpacked
from p2p.worker.workspace import ignored_copies

FILES = ["a.npy", "b.txt", "set/x/c.npy", "set/x/d.txt", "set/env/pyvenv.cfg", "set/earlier/e.npy", "set/input/f.npy"]


def copy(tmp_path: Path, *patterns: str) -> tuple[list[str], list[str]]:
    source, work = tmp_path / "project", tmp_path / "work"
    for name in FILES:
        (source / name).parent.mkdir(parents=True, exist_ok=True)
        (source / name).write_text("1")
    (source / "link").symlink_to("set/x")
    work.mkdir()
    ignored = IgnoredFiles(str(source), list(patterns), ["set/earlier"])
    warnings = ignored_copies.IgnoredFileCopier(ignored, work, ["set/input"], threading.Event()).copy()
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


def test_credentials_are_not_copied(tmp_path: Path) -> None:
    (tmp_path / "project/set/x").mkdir(parents=True)
    (tmp_path / "project/set/x/.netrc").write_text("password")
    files, (warning,) = copy(tmp_path, "set/")
    assert files == ["set/x/c.npy", "set/x/d.txt"] and "set/x/.netrc" in warning


def shell(folder: Path, script: str) -> str:
    return subprocess.run(["sh", "-ec", script], cwd=folder, check=True, stdout=subprocess.PIPE, text=True).stdout


@pytest.mark.parametrize("project", ["main", "linked"])
@pytest.mark.parametrize("hashes", ["sha1", "sha256"])
def test_git_in_a_job_reads_the_users_repository_and_cannot_change_it(
    tmp_path: Path, project: str, hashes: str
) -> None:
    setup = f"""
        mkdir work; git init -q --object-format={hashes} user/main; cd user/main
        git config user.name me; git config user.email me@example.org
        echo 1 > code; git add code; git commit -qm first; git tag v1; git worktree add -q ../linked
        git config core.worktree "$PWD"; echo edited | tee code ../linked/code ../../work/code"""
    shell(tmp_path, setup)
    source = tmp_path / "user" / project
    work = tmp_path / "work"
    assert ignored_copies.IgnoredFileCopier(IgnoredFiles(str(source), [], []), work, [], threading.Event()).copy() == []
    state = "git describe --tags --dirty; git status -sb; git log; git diff; git config user.name"
    assert shell(work, state) == shell(source, state)

    contents = "find user -type f -exec cksum {} + | sort"
    before = shell(tmp_path, contents)
    shell(work, "git init; git stash; git checkout -b job; rm code; git commit -am job; git gc --prune=now")
    shell(work, "git config user.name job; rm -rf .git/")
    assert shell(tmp_path, contents) == before
