"""A node that is started inside a project, as in a checkout, keeps that project out of reach of its jobs."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.cli import DONE, Said
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess, wait_until

PROJECT_FILES = {
    "pyproject.toml": '[project]\nname = "the-node"\nversion = "0"\n',
    ".python-version": "3.99\n",
    "uv.toml": "this is not TOML\n",
    "conftest.py": "raise SystemExit('the conftest of the node')\n",
}
# Prints the project files in the current directory and above it, as any tool would find them.
SEARCH = f'while [ "$PWD" != / ]; do ls -d .git .venv {" ".join(PROJECT_FILES)}; cd -P ..; done 2>/dev/null; echo done'


def make_project(folder: Path) -> None:
    subprocess.run(["git", "init", "-q", folder], check=True)
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", folder / ".venv"], check=True)
    for name, text in PROJECT_FILES.items():
        (folder / name).write_text(text)


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[NodeProcess]:
    folder = tmp_path_factory.mktemp("checkout")
    make_project(folder)
    with NodeProcess(folder, ["--no-populate"]) as node:
        yield node


@pytest.fixture
def mine(tmp_path: Path) -> Path:
    (tmp_path / "train.py").write_text("import sys; print(sys.prefix)")
    return tmp_path


def run(node: NodeProcess, cwd: Path, *words: str) -> Said:
    return p2pctl("submit", "--wait", "--max-attempts", "1", *words, via=node, cwd=cwd)


@pytest.mark.parametrize(
    "words",
    [
        ("--no-cwd", "--", "sh", "-c", SEARCH),
        ("--working-dir", ".", "--", "sh", "-c", SEARCH),
        ("--working-dir", ".", "--setup", f"({SEARCH}) > found", "--", "cat", "found"),
        ("--input", "code", "--", "sh", "-c", f"cd -P code; {SEARCH}"),
    ],
    ids=["own folder", "working directory", "setup", "input"],
)
def test_searching_upwards_finds_nothing_of_the_project(node: NodeProcess, mine: Path, words: tuple[str, ...]) -> None:
    assert p2pctl("files", "put", mine, "code", via=node).code == DONE
    said = run(node, mine, *words)
    assert (said.code, said.out) == (DONE, "done\n"), said.err


def test_git_and_uv_do_not_use_the_project(node: NodeProcess, mine: Path) -> None:
    said = run(node, mine, "--working-dir", ".", "--", "sh", "-c", "git rev-parse --show-toplevel; uv run train.py")
    assert said.code == DONE and "not a git repository" in said.err, said.err
    assert str(node.folder) not in said.out


def test_documented_paths_lead_to_the_files(node: NodeProcess) -> None:
    job = node.submit(command=["echo", "hello"])
    node.wait_for(job, "completed")
    assert (node.folder / f"data/n1/jobs/{job}.1/stdout").read_text() == "hello\n"
    assert not (node.folder / "data/n1").is_symlink() and (node.folder / "data/n1/node.lock").is_file()


def test_job_keeps_running_while_its_folder_is_moved_out_of_the_project(tmp_path: Path) -> None:
    script = (
        'echo before; touch ready; until [ -e "$P2P_JOB_DIR/go" ]; do sleep 0.05; done; '
        'echo after; echo 1 > "$P2P_OUTPUT_DIR/kept"; echo 42 > result.json'
    )
    with NodeProcess(tmp_path / "checkout", ["--no-populate"]) as node:
        job = node.submit(command=["sh", "-c", script], max_attempts=1)
        folder = node.data / f"jobs/{job}.1"
        wait_until((folder / "ready").exists)
        node.kill()
        make_project(node.folder)
        node.start()
        assert not folder.resolve().is_relative_to(node.folder)
        (folder / "go").touch()
        assert node.wait_for(job, "completed", "failed")["result"] == 42
        assert node.request("GET", f"/jobs/{job}/logs") == (200, "before\nafter\n")
        assert node.request("GET", f"/jobs/{job}/files/kept") == (200, 1)
