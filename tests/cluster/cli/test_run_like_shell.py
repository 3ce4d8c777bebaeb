"""``p2pctl run`` with the shell's standard input and the project's repository, on a real node."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.cli import USAGE, command, environment
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess
from tests.support.patience import HUNG
from tests.support.repository import ROOT
from tests.unit.p2p.transfer.sending.test_git_state import commit, git


@pytest.fixture
def project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "project").mkdir()
    return tmp_path / "project"


@pytest.mark.parametrize("program", [["wc", "-l"], [sys.executable, "-c", "exit(not open(0).read())"]])
def test_program_that_misses_piped_data_fails(running_node: NodeProcess, project: Path, program: list[str]) -> None:
    said = p2pctl("run", "--", *program, via=running_node, cwd=project, stdin="1\n")
    assert said.code and "--stdin" in said.err, said.err
    assert p2pctl("run", "--stdin", "--", *program, via=running_node, cwd=project, stdin="1\n").code == 0


def test_loop_around_run_keeps_its_lines(running_node: NodeProcess, project: Path) -> None:
    loop = ["sh", "-ec", 'while read -r word; do "$@" "$word"; done', "sh", *command(["run", "--", "echo"])]
    env = environment(running_node, PYTHONPATH=str(ROOT))
    done = subprocess.run(loop, input="a\nb\n", env=env, cwd=project, capture_output=True, text=True, timeout=HUNG)
    assert (done.returncode, done.stdout) == (0, "a\nb\n") and "--stdin" not in done.stderr, done.stderr


def test_pipe_with_a_slow_writer_counts_as_data(running_node: NodeProcess, project: Path) -> None:
    env = environment(running_node, PYTHONPATH=str(ROOT))
    pipes = {"stdin": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen(command(["run", "--", "wc", "-l"]), env=env, cwd=project, text=True, **pipes) as process:
        assert process.wait(HUNG) and "--stdin" in process.stderr.read()


@pytest.mark.parametrize("is_linked", [False, True])
def test_repository_is_sent_without_credentials_and_never_comes_back(
    running_node: NodeProcess, project: Path, is_linked: bool
) -> None:
    git(project, "init", "--initial-branch=main")
    commit(project, {"notes": "1"})
    git(project, "remote", "add", "origin", "https://user:hidden@example.com/a")
    git(project, "gc", "--quiet")
    git(project, "worktree", "add", "../linked")
    top = project.with_name("linked") if is_linked else project

    def run(script: str, *options: str):
        return p2pctl("run", *options, "--", "sh", "-ec", script, via=running_node, cwd=top)

    def repository() -> dict[Path, bytes]:
        return {path: path.read_bytes() for path in [top / ".git", *project.glob(".git/**/*")] if path.is_file()}

    script = "git fsck; git show HEAD:notes; git status --short -uno; git branch job; ! grep -r hidden .git"
    assert (refused := run(script)).code == USAGE and "!/.git/" in refused.err
    (top / ".p2pignore").write_text("!/.git/\n")
    before = repository()
    assert ((said := run(script)).code, said.out) == (0, "1"), said.err
    assert run("rm -r .git").code == run("git branch job; rm .git/HEAD", "--output", ".git").code == 0
    assert repository() == before
