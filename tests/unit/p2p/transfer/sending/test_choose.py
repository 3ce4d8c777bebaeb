"""Which files of a folder are uploaded with a job, inside and outside a git repository."""

from __future__ import annotations

import errno
import os
import subprocess
from pathlib import Path

import pytest

from coordination.event_log import EventLog
from p2p.transfer.sending.choose import Chosen, choose
from p2p.transfer.tree import BadTree


@pytest.fixture(autouse=True)
def _own_git(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Isolate the tests from the user's git configuration."""
    monkeypatch.setenv("GIT_CONFIG_GLOBAL", os.devnull)
    monkeypatch.setenv("GIT_CONFIG_NOSYSTEM", "1")
    for name, value in (("NAME", "me"), ("EMAIL", "me@example.org")):
        monkeypatch.setenv(f"GIT_AUTHOR_{name}", value)
        monkeypatch.setenv(f"GIT_COMMITTER_{name}", value)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "folder").mkdir()
    return tmp_path / "folder"


def write(folder: Path, *paths: str, **texts: str) -> None:
    for path in paths:
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_bytes(os.fsencode(path))
    for name, text in texts.items():
        (folder / {"git": ".gitignore", "own": ".p2pignore"}[name]).write_text(text)


def git(folder: Path, *words: str) -> None:
    subprocess.run(["git", "-c", "protocol.file.allow=always", "-C", folder, *words], check=True, capture_output=True)


def names(chosen: Chosen) -> set[str]:
    """Return the chosen paths, except ignore files."""
    found = {os.fsdecode(path) for path in chosen.sizes}
    return {path for path in found if not path.endswith((".gitignore", ".p2pignore"))}


# -- in git ------------------------------------------------------------------------------------------------------------


def test_a_checkout_sends_what_git_would_take(folder: Path) -> None:
    odd = ["with blank", "line\nbreak", "日本語/ファイル", 'quote"d', "-f", "caf\udce9"]
    write(
        folder,
        "tracked",
        "deleted",
        "forced.log",
        "was a file",
        "new",
        "other.log",
        "logs/a",
        *odd,
        git="*.log\nlogs/\n",
    )
    git(folder, "init")
    git(folder, "add", "-f", "tracked", "deleted", "forced.log", "was a file")
    (folder / "deleted").unlink()
    (folder / "was a file").unlink()
    write(folder, "was a file/now a folder")
    (folder / "empty").mkdir()
    chosen = choose(folder)
    assert names(chosen) == {"tracked", "forced.log", "new", "empty", "was a file/now a folder", *odd}
    assert chosen.sizes[b"tracked"] == len("tracked")
    assert chosen.notes == []


def test_subfolder_of_a_checkout_uses_the_rules_of_the_whole_checkout(folder: Path) -> None:
    write(folder, "top", "part/code", "part/deep/x.log", "part/deep/y", git="*.log\n/part/secret\n")
    write(folder, "part/secret")
    git(folder, "init")
    assert names(choose(folder / "part")) == {"code", "deep/y"}


def test_submodules_and_nested_repositories_are_included(folder: Path, tmp_path: Path) -> None:
    other = tmp_path / "other"
    other.mkdir()
    write(other, "module", git="*.log")
    git(other, "init")
    git(other, "add", ".")
    git(other, "commit", "-m", "x")
    git(folder, "init")
    git(folder, "submodule", "add", str(other), "sub")
    write(folder, "code", "sub/new", "sub/a.log", "nested/code", "nested/a.tmp", "nested/deep/code", git="")
    (folder / "nested/.gitignore").write_text("*.tmp")
    git(folder / "nested", "init")
    assert names(choose(folder)) == {
        ".gitmodules", "code", "sub/module", "sub/new", "nested/code", "nested/deep/code",
    }  # fmt: skip
    git(folder, "commit", "-m", "x")
    git(folder, "submodule", "deinit", "-f", "sub")
    chosen = choose(folder)
    assert "sub/module" not in names(chosen)
    assert chosen.notes == ["sub/ is a submodule without its files: run git submodule update --init"]


def test_a_merge_with_conflicts_names_each_file_once(folder: Path) -> None:
    git(folder, "init", "-b", "main")
    for branch, text in (("main", "0"), ("one", "1"), ("two", "2")):
        if branch != "main":
            git(folder, "checkout", "-b", branch, "main")
        (folder / "file").write_text(text)
        git(folder, "add", ".")
        git(folder, "commit", "-m", branch)
    assert subprocess.run(["git", "-C", folder, "merge", "one"], capture_output=True, check=False).returncode == 1
    assert names(choose(folder)) == {"file"}


def test_git_ignored_folder_is_sent_if_requested_directly(folder: Path) -> None:
    write(folder, "code", "results/a", "results/b.tmp", git="results/\n")
    (folder / "results/.gitignore").write_text("*.tmp")
    git(folder, "init")
    chosen = choose(folder / "results")
    assert names(chosen) == {"a"}
    assert "git ignores this folder" in chosen.notes[0]


@pytest.mark.parametrize("fault", ["missing", "refuses", "broken"])
def test_ignore_files_are_used_with_a_note_if_git_fails(
    folder: Path, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    write(folder, "a.log", "part/code", "part/b.log", "part/secret", git="*.log\n/part/secret\n")
    git(folder, "init")
    if fault == "missing":
        monkeypatch.setenv("PATH", str(folder))
    elif fault == "refuses":
        monkeypatch.setenv("GIT_TEST_ASSUME_DIFFERENT_OWNER", "1")
    else:
        (folder / ".git/index").write_text("this is no index")
    chosen = choose(folder / "part")
    assert names(chosen) == {"code"}
    (note,) = chosen.notes
    words = {"missing": "cannot be run", "refuses": "dubious ownership", "broken": "index"}
    assert words[fault] in note
    assert "using the ignore files instead" in note


def test_git_variables_set_by_a_hook_are_ignored(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(folder, "inner/code", "inner/a.log")
    (folder / "inner/.gitignore").write_text("*.log")
    git(folder, "init")
    git(folder / "inner", "init")
    monkeypatch.setenv("GIT_DIR", str(folder / ".git"))
    monkeypatch.setenv("GIT_INDEX_FILE", str(folder / ".git/index"))
    assert names(choose(folder / "inner")) == {"code"}


# -- outside git -------------------------------------------------------------------------------------------------------

RULES = """\
# a comment
*.log
!keep.log
/top
build/
docs/*.html
**/deep/x
a/**/z
/only/*
!/only/this
*.pyc
trailing{blanks}
\\#sharp
\\!bang
!
[
back\\
""".format(blanks="   ")
FILES = [
    "a.log", "keep.log", "sub/b.log", "top", "sub/top", "build/x", "sub/build/x", "buildx", "docs/a.html",
    "docs/sub/a.html", "deep/x", "q/deep/x", "a/z", "a/b/c/z", "a/b/c/y", "only/that", "only/this/x", "only/this/x.pyc",
    "trailing", "#sharp", "!bang", "plain", "café/ü.log",
]  # fmt: skip


def test_ignore_files_mean_what_they_mean_to_git(folder: Path) -> None:
    write(folder, *FILES, "sub/inner/keep", "sub/inner/plain", git=RULES)
    (folder / "sub/.gitignore").write_text("inner/*\n!inner/plain\n!b.log\n")
    outside = names(choose(folder))
    git(folder, "init")
    assert outside == names(choose(folder))
    assert {"keep.log", "sub/b.log", "sub/inner/plain", "only/this/x"} < outside


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-32", "latin-1"])
def test_an_ignore_file_works_however_it_was_saved(folder: Path, encoding: str) -> None:
    write(folder, "a.log", "data/x", "code", "caf\udce9" if encoding == "latin-1" else "café")
    (folder / ".gitignore").write_bytes("*.log\r\ndata/\r\ncafé\r\n".encode(encoding))
    assert names(chosen := choose(folder)) == {"code"}
    assert ("as UTF-8" in "".join(chosen.warnings)) != encoding.startswith("utf-8")
    git(folder, "init")
    assert names(choose(folder)) == {"code"}


@pytest.mark.parametrize(
    "content",
    [
        "a.log\r\n.env\r\n".encode("utf-16-le"),
        b"a.log\n" + ".env\r\n".encode("utf-16-le"),
        "a.log\r\n".encode("utf-16") + b"old\n.env\n",
        b"\0\xd8\xff\na.log\n.env\n",
    ],
    ids=["no mark", "PowerShell appended", "PowerShell created", "binary"],
)
def test_gitignore_with_zero_bytes_excludes_its_patterns_with_a_warning(folder: Path, content: bytes) -> None:
    write(folder, "a.log", ".env", "code")
    (folder / ".gitignore").write_bytes(content)
    outside = choose(folder)
    git(folder, "init")
    for chosen in (outside, choose(folder)):
        assert names(chosen) == {"code"}
        assert "save it as UTF-8" in chosen.warnings[0]


def test_gitignore_with_zero_bytes_includes_nothing_that_git_ignores(folder: Path) -> None:
    write(folder, "sub/.env", "sub/code")
    (folder / ".gitignore").write_bytes(b"!.env\n" + "x\r\n".encode("utf-16-le"))
    (folder / "sub/.gitignore").write_text(".env\n")
    git(folder, "init")
    assert "sub/.env" not in names(choose(folder))


def test_p2pignore_in_an_ambiguous_encoding_is_rejected_by_name(folder: Path) -> None:
    write(folder, "café")
    (folder / ".p2pignore").write_bytes("café\n".encode("cp1252"))
    with pytest.raises(BadTree, match=r"'\.p2pignore' is not UTF-8.*save it as UTF-8"):
        choose(folder)


def test_caches_and_environments_are_never_uploaded(folder: Path) -> None:
    write(folder, "code", ".hg/x", "a/__pycache__/x.pyc", "env/pyvenv.cfg", "env/bin/python", "a/conda/conda-meta/x",
          "target/CACHEDIR.TAG", "target/x", ".mypy_cache/x", "node_modules/x/y.js")  # fmt: skip
    (folder / ".venv").symlink_to("/opt/venv")
    expected = {"code", "node_modules/x/y.js", "a"}
    assert names(choose(folder)) == expected
    git(folder, "init")
    assert names(choose(folder)) == expected


def test_node_data_folder_is_never_uploaded(folder: Path) -> None:
    write(folder, "code", "nodes/n1/node.lock", "nodes/n1/raft.db", "nodes/n1/jobs/x", "own/raft.db", "web/node.lock")
    git(folder, "init")
    chosen = choose(folder)
    assert names(chosen) == {"code", "nodes", "own/raft.db", "web/node.lock"}
    assert chosen.notes == ["'nodes/n1/' is the data folder of a node, and is not sent"]


def test_auxiliary_files_of_node_logs_are_never_uploaded(folder: Path) -> None:
    EventLog(folder / "logs").close()
    assert len(list((folder / "logs").iterdir())) == 4
    assert names(choose(folder)) == {"logs/coordination.log", "logs/work_queue.log"}


@pytest.mark.parametrize("in_git", [False, True])
def test_folder_without_uploaded_files_is_still_created(folder: Path, in_git: bool) -> None:
    write(folder, "logs/a.log", "code/x", "out/deep/a.log", git="*.log\n/gone/\n")
    (folder / "empty/inner").mkdir(parents=True)
    (folder / "gone").mkdir()
    for name in (":odd", "a*", "out/gone"):
        (folder / name).mkdir()
    if in_git:
        git(folder, "init")
    assert names(choose(folder)) == {"code/x", "logs", "out/deep", "empty/inner", ":odd", "a*", "out/gone"}


def test_empty_folders_of_a_nested_repository_follow_its_own_rules(folder: Path) -> None:
    write(folder, "inner/code", git="kept/\n")
    (folder / "inner/.gitignore").write_text("gone/\n")
    for name in ("kept", "gone"):
        (folder / "inner" / name).mkdir()
    git(folder, "init")
    git(folder / "inner", "init")
    chosen = choose(folder)
    assert names(chosen) == {"inner/code", "inner/kept"}
    assert [omission[:2] for omission in chosen.omitted] == [("inner/gone/", "inner/.gitignore:1:gone/")]


@pytest.mark.parametrize("limit", ["MAX_UNLISTED_FOLDERS", "MAX_UNLISTED_ENTRIES", "MAX_ASKED"])
def test_the_search_for_empty_folders_is_limited_and_says_so(
    folder: Path, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    write(folder, *(f"{name}/x.jpg" for name in "abcd"), git="*.jpg\n")
    git(folder, "init")
    monkeypatch.setattr(f"p2p.transfer.sending.choose.{limit}", 2)
    chosen = choose(folder)
    assert names(chosen) == {"a", "b"}
    assert chosen.notes == ["too many folders have no files to send; not created: 'c/' and 1 more"]
    assert [omission.pattern for omission in chosen.omitted] == ["a/x.jpg", "b/x.jpg"]


# -- .p2pignore --------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("in_git", [False, True])
def test_p2pignore_overrides_gitignore(folder: Path, in_git: bool) -> None:
    own = "*.csv\n!weights/best.pt\n!data/\ndata/raw\n/notes/\n!notes/today\n!.venv/\n!nowhere\n"
    write(folder, "a.csv", "code", "weights/best.pt", "weights/last.pt", "data/x", "data/y.csv", "data/raw/x",
          "notes/today", "notes/before", ".venv/x", git="weights/\ndata/\n", own=own)  # fmt: skip
    write(folder, "part/x", "part/y")
    (folder / "part/.p2pignore").write_text("y\n")
    if in_git:
        git(folder, "init")
        git(folder, "add", "a.csv")
    chosen = choose(folder)
    assert names(chosen) == {"code", "weights/best.pt", "data/x", "notes/today", "part/x"}
    assert chosen.notes == [
        f".p2pignore: {line} includes nothing: the path does not exist, or is never uploaded"
        for line in ("!.venv/", "!nowhere")
    ]


@pytest.mark.parametrize("in_git", [False, True])
def test_an_ignored_folder_is_searched_only_if_a_line_can_include_something_from_it(
    folder: Path, monkeypatch: pytest.MonkeyPatch, in_git: bool
) -> None:
    write(folder, "data/huge/x", "weights/a/best.pt", "weights/b/best.pt", git="data/\nweights/\n")
    write(folder, own="!/weights/a/*.pt\n")
    if in_git:
        git(folder, "init")
    searched, scandir = [], os.scandir
    monkeypatch.setattr(os, "scandir", lambda path: searched.append(path) or scandir(path))
    assert names(choose(folder)) == {"weights/a/best.pt"}
    assert searched == [folder, folder / "weights", folder / "weights/a"]


def test_a_folder_that_cannot_be_read_is_named(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write(folder, "code", "closed/x")
    scandir = os.scandir

    def refusing(path: Path) -> object:
        if path.name == "closed":
            raise PermissionError(errno.EACCES, "Permission denied")
        return scandir(path)

    monkeypatch.setattr(os, "scandir", refusing)  # the tests may run as root
    chosen = choose(folder)
    assert chosen.notes == ["'closed/' cannot be read, and is not sent: Permission denied"]
    assert names(chosen) == {"code"}
