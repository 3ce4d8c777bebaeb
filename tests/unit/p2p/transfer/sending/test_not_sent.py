"""Reports about the files that a working directory leaves behind."""

from __future__ import annotations

import json
import os
import random
from pathlib import Path

import pytest

from coordination.jobs.job import JobSpec
from p2p.transfer.sending import not_sent
from p2p.transfer.sending.choose import choose
from p2p.transfer.sending.not_sent import UnsentFiles
from p2p.transfer.sending.omitted import as_line, covers
from tests.unit.p2p.transfer.sending.test_choose import _own_git, git, names, write  # noqa: F401 - an autouse fixture

POINTER = f"version https://git-lfs.github.com/spec/v1\noid sha256:{'4d' * 32}\nsize 123456789\n"
in_and_outside_git = pytest.mark.parametrize("in_git", [False, True])


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "folder").mkdir()
    return tmp_path / "folder"


def sparse(path: Path, megabytes: int) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with path.open("wb") as file:
        file.truncate(megabytes * 1_000_000)


def report(top: Path, *, in_git: bool = False) -> UnsentFiles:
    if in_git:
        git(top, "init")
    return UnsentFiles(top, choose(top))


@pytest.fixture(autouse=True)
def _no_deadline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(not_sent, "MAX_SECONDS", float("inf"))


@in_and_outside_git
def test_large_ignored_files_are_named_but_not_environments_and_caches(folder: Path, in_git: bool) -> None:
    write(folder, "env/pyvenv.cfg", "target/CACHEDIR.TAG", "small.pt", own="chosen/\n")
    write(folder, git="data/\n*.pt\nenv/\ntarget/\nnode_modules/\n")
    for path in (
        "data/a/x",
        "data/y",
        "runs/best.pt",
        "env/lib/x",
        "target/x",
        "node_modules/x",
        "chosen/x",
        ".venv/x",
    ):
        sparse(folder / path, 20)
    assert report(folder, in_git=in_git).line() == (
        "ignored and not sent: data/ 40 MB, runs/best.pt 20 MB (to send, add !/data/ to .p2pignore)"
    )


def test_included_files_do_not_count_toward_the_size_of_their_directory(folder: Path) -> None:
    write(folder, git="weights/\n", own="!weights/best.pt\n")
    sparse(folder / "weights/best.pt", 30)
    assert report(folder).line() == ""
    sparse(folder / "weights/last.pt", 20)
    assert "the rest of weights/ 20 MB" in report(folder).line()


def test_only_a_part_of_a_huge_directory_is_measured(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(folder, git="data/\n")
    for number in range(30):
        sparse(folder / f"data/{number}", 5)
    monkeypatch.setattr(not_sent, "MAX_ENTRIES", 10)
    assert "data/ over 45 MB" in report(folder).line()


@pytest.mark.parametrize("text", [POINTER, POINTER.replace("\n", "\r\n"), POINTER.rstrip()])
def test_lfs_pointers_are_named(folder: Path, text: str) -> None:
    (folder / "model.bin").write_bytes(text.encode())
    (folder / "README").write_text(f"A pointer:\n{text}")
    found = report(folder)
    assert found.line() == "Git LFS pointers without their content: model.bin (run git lfs pull)"
    assert found.job_field() == {"git-lfs": ["model.bin"]}


@in_and_outside_git
def test_job_field_lists_ignored_paths_by_rule(folder: Path, in_git: bool) -> None:
    write(folder, ".env", "gen/api.py", "wandb/log", "sub/a.tmp", "notes", "env/pyvenv.cfg", ".venv/x", "caf\udce9.tmp")
    write(folder, *(f"data/{n % 2}/{n}.jpg" for n in range(9)), *(f"raw/{n}" for n in range(9)))
    write(folder, git="# comment\n.env\ngen/\nwandb/\n*.jpg\nraw/*\nenv/\n/*.tmp\n", own="notes\n")
    (folder / "sub/.gitignore").write_text("*.tmp\n")
    assert report(folder, in_git=in_git).job_field() == {
        ".gitignore:2:.env": [".env"],
        ".gitignore:3:gen/": ["gen/", "gen/*.py"],
        ".gitignore:4:wandb/": ["wandb/"],
        ".gitignore:5:*.jpg": ["data/**/*.jpg"],
        ".gitignore:6:raw/*": ["raw/*"],
        "sub/.gitignore:1:*.tmp": ["sub/a.tmp"],
        ".p2pignore:1:notes": ["notes"],
        "environment": [".venv/", "env/"],
    }


def test_rules_outside_the_directory_are_named_relative_to_it(folder: Path) -> None:
    write(folder, "part/code", "part/a.log", "part/private", git="*.log\n")
    git(folder, "init")
    (folder / ".git/info").mkdir(exist_ok=True)
    (folder / ".git/info/exclude").write_text("private\n")
    assert report(folder / "part").job_field() == {
        "../.gitignore:1:*.log": ["a.log"],
        "../.git/info/exclude:1:private": ["private"],
    }


def test_job_field_is_small_and_prefers_paths_near_the_top(folder: Path) -> None:
    write(folder, "z.log", *(f"größe-{n}/deep/x.log" for n in range(100)), git="*.log\n")
    field = report(folder).job_field()
    assert len(json.dumps(field, separators=(",", ":"))) <= not_sent.MAX_FIELD_BYTES
    assert field[".gitignore:1:*.log"][0] == "z.log"
    JobSpec.model_validate({"command": ["true"], "working_dir": "0" * 64, "not_sent": field})


@pytest.mark.parametrize("seed", range(10))
def test_every_ignored_file_is_covered_and_the_suggested_lines_send_it(folder: Path, seed: int) -> None:
    dice = random.Random(seed)
    directories, stems = ["", "data/", "data/a [1]/", "data/b/", "src/", "src/out/"], ["x", "take #", "a?", "!", "é "]
    extensions = [".pt", ".csv", "", " "]
    files = {f"{dice.choice(directories)}{dice.choice(stems)}{n}{dice.choice(extensions)}" for n in range(90)}
    write(folder, *files, git="\n".join(dice.sample(["*.pt", "*.csv", "out/", "data/b/*", "/data/", "x*"], 3)))
    if seed % 2:
        git(folder, "init")
    chosen = choose(folder)
    patterns = [omission.pattern for omission in chosen.omitted]
    ignored = {path for path in files if os.fsencode(path) not in chosen.sizes}
    assert ignored
    assert all(any(covers(pattern, path) for pattern in patterns) for path in ignored)
    write(folder, own="\n".join(map(as_line, patterns)))
    chosen = choose(folder)
    assert names(chosen) >= files
    assert chosen.warnings == []
