"""Jobs find their inputs on a node that has the default, relative data folder."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from p2p import Client
from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import NEVER, NodeProcess

SUBMIT = ("submit", "--wait", "--max-attempts", "1", "--input", "m")


@pytest.fixture(scope="module")
def node(running_node: NodeProcess, tmp_path_factory: pytest.TempPathFactory) -> NodeProcess:
    folder = tmp_path_factory.mktemp("m")
    (folder / "f").write_text("weights")
    assert p2pctl("files", "put", folder, "m", via=running_node).code == DONE
    return running_node


@pytest.mark.parametrize("flags", [(), ("--no-cwd",), ("--working-dir", ".")], ids=" ".join)
def test_job_starts_in_a_folder_with_its_input(node: NodeProcess, tmp_path: Path, flags: tuple[str, ...]) -> None:
    (tmp_path / "train.py").touch()
    said = p2pctl(*SUBMIT, *flags, "--", "cat", "m/f", via=node, cwd=tmp_path)
    assert (said.code, said.out) == (DONE, "weights"), said.err


def test_explicit_cwd_is_kept_and_submit_prints_where_the_inputs_are(node: NodeProcess, tmp_path: Path) -> None:
    said = p2pctl(*SUBMIT, "--cwd", ".", "--", "sh", "-c", 'pwd; cat "$P2P_INPUT_DIR/m/f"', via=node, cwd=tmp_path)
    assert (said.code, said.out) == (DONE, f"{tmp_path}\nweights"), said.err
    assert "$P2P_INPUT_DIR" in said.err


def test_submit_warns_that_a_local_script_is_not_beside_the_inputs(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "train.sh").write_text("cat m/f")
    said = p2pctl(*SUBMIT, "--", "sh", "train.sh", via=node, cwd=tmp_path)
    assert "train.sh will not be there" in said.err and "--working-dir ." in said.err


def test_large_argument_of_a_function_reaches_its_job(node: NodeProcess) -> None:
    assert Client(node.url).submit(len, b"x" * 200_000).result(NEVER) == 200_000


@pytest.mark.parametrize("mode", ["auto", "overlay"])
def test_input_is_a_private_directory_merged_with_the_project(node: NodeProcess, tmp_path: Path, mode: str) -> None:
    (tmp_path / "m").mkdir()
    (tmp_path / "m/.gitkeep").touch()
    (tmp_path / "m/f").write_text("sample")
    flags = ("--working-dir", ".", "--env", f"P2P_INPUT_MODE={mode}")
    script = "find . -type f | sort; cat m/f; echo changed > m/f"
    for _ in range(2):
        said = p2pctl(*SUBMIT, *flags, "--", "sh", "-ec", script, via=node, cwd=tmp_path)
        assert (said.code, said.out) == (DONE, "./m/.gitkeep\n./m/f\nweights"), said.err
        assert "'m' replaced 'm/f'" in said.err


def test_unknown_input_mode_is_rejected(node: NodeProcess, tmp_path: Path) -> None:
    said = p2pctl(*SUBMIT, "--env", "P2P_INPUT_MODE=link", "--", "true", via=node, cwd=tmp_path)
    assert said.code != DONE and "auto, copy or overlay" in said.err


def test_job_warns_that_its_dependency_stored_a_newer_input(node: NodeProcess, tmp_path: Path) -> None:
    (tmp_path / "old").write_text("old")
    assert p2pctl("files", "put", tmp_path / "old", "stage", via=node).code == DONE
    producer = {"command": ["sh", "-c", "echo new > new; p2pctl files put new stage"]}
    consumer = {"command": ["cat", "stage"], "inputs": ["stage"], "depends_on": ["#0"]}
    array = consumer | {"array": "1-2"}
    (tmp_path / "jobs.json").write_text(json.dumps([producer | {"cwd": str(tmp_path)}, consumer, array]))
    ids = p2pctl("submit", "--file", "jobs.json", via=node, cwd=tmp_path).out.split()
    for id in ids[1], ids[2]:
        said = p2pctl("wait", id, via=node)
        assert said.code == DONE and "'stage' is stage@1" in said.err + said.out and "stage@2" in said.err + said.out
