"""How ``fetch`` reaches the files that a job has written without declaring them."""

from __future__ import annotations

import re
import shlex
from pathlib import Path

import pytest

from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess


@pytest.fixture
def project(tmp_path: Path) -> Path:
    (folder := tmp_path / "project").mkdir()
    (folder / "train.py").write_text("print(1)\n")
    (folder / ".gitignore").write_text("out/\n")
    return folder


def run(node: NodeProcess, project: Path, script: str, *flags: str) -> str:
    options = ("--cpus", "0.1", "--working-dir", ".", "--retry-backoff", "0", *flags)
    job = p2pctl("submit", *options, "--", "sh", "-c", script, via=node, cwd=project).out.strip()
    p2pctl("wait", job, via=node)
    return job


def files_in(folder: Path) -> list[str]:
    return sorted(str(path.relative_to(folder)) for path in folder.rglob("*") if path.is_file())


def test_new_files_are_fetched_but_files_of_setup_are_not(running_node: NodeProcess, project: Path) -> None:
    script = "mkdir out; echo 1 > out/ckpt.pt; ln -s /etc/hostname out/link"
    job = run(running_node, project, script, "--setup", "echo built > library.so")
    said = p2pctl("fetch", job, "./got", via=running_node, cwd=project)
    assert (said.code, files_in(project / "got")) == (DONE, ["out/ckpt.pt"]), said.err
    assert "'out/link' is a link" in said.err


def test_printed_command_fetches_large_files_beside_other_outputs(running_node: NodeProcess, project: Path) -> None:
    job = run(running_node, project, "echo 1 > score; mkdir out; truncate -s 6M out/ckpt.pt", "--output", "score")
    said = p2pctl("fetch", job, "./got", via=running_node, cwd=project)
    assert (said.code, files_in(project / "got")) == (DONE, ["score"]), said.err
    command = re.search(r"p2pctl fetch --watch \$\(p2pctl (.*)\)", said.err)
    assert command is not None, said.err
    keeper = p2pctl(*shlex.split(command[1]), via=running_node, cwd=project).out.strip()
    assert p2pctl("fetch", "--watch", keeper, via=running_node, cwd=project).code == DONE
    assert files_in(project / keeper) == ["out/ckpt.pt"]
