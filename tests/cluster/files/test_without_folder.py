"""Jobs with ``folder: false`` leave nothing on their node, and requests for their output explain why there is none."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.support.inside import p2pctl
from tests.support.nodes import NodeProcess


def folders_of(node: NodeProcess, job: str) -> list[Path]:
    return list((node.data / "jobs").glob(f"{job}*"))


def test_job_runs_in_the_home_directory_and_leaves_no_folder(running_node: NodeProcess, tmp_path: Path) -> None:
    line = f'echo out && echo err >&2 && ! read line && echo "$PWD $(pwd -P)" > {tmp_path}/where'
    job = running_node.submit(command=["sh", "-c", line], folder=False)
    record = running_node.wait_for(job, "completed", "failed")
    assert (record["state"], record["exit_code"], record["folder"]) == ("completed", 0, False)
    assert (tmp_path / "where").read_text() == f"{Path.home()} {Path.home().resolve()}\n"
    assert not folders_of(running_node, job)


def test_jobs_have_a_folder_by_default(running_node: NodeProcess) -> None:
    job = running_node.submit(command=["true"])
    assert running_node.wait_for(job, "completed")["folder"] is True
    assert {path.name for path in folders_of(running_node, job)[0].iterdir()} >= {"stdout", "outputs", "checkpoints"}


def test_array_members_run_in_the_submission_directory(running_node: NodeProcess, tmp_path: Path) -> None:
    words = ("submit", "--no-folder", "--wait", "--array", "1-20", "--", "touch", "{array_index}")
    said = p2pctl(*words, via=running_node, cwd=tmp_path)
    assert said.code == 0, said.err
    assert {path.name for path in tmp_path.iterdir()} == {*map(str, range(1, 21))}


def test_failure_has_its_exit_code_and_a_hint_to_use_a_folder(running_node: NodeProcess) -> None:
    words = ("submit", "--no-folder", "--wait", "--max-attempts", "1", "--", "sh", "-c", "echo oh >&2; exit 3")
    said = p2pctl(*words, via=running_node)
    assert (said.code, said.out) == (3, "")
    assert "exit code 3; submit it with a folder to see what it prints" in said.err
    assert "has no logs" not in said.err


def test_log_request_explains_why_there_are_no_logs(running_node: NodeProcess) -> None:
    job = running_node.submit(command=["echo", "lost"], folder=False)
    running_node.wait_for(job, "completed")
    status, problem = running_node.request("GET", f"/jobs/{job}/logs")
    assert (status, problem["detail"]) == (404, f"job {job} has no logs: it was submitted without a folder")
    assert "submitted without a folder" in p2pctl("logs", job, via=running_node).err


def test_outputs_are_kept_if_the_job_creates_its_own_folder(running_node: NodeProcess) -> None:
    line = 'mkdir -p "$P2P_OUTPUT_DIR" && echo x > "$P2P_OUTPUT_DIR/left" && echo 7 > "$P2P_JOB_DIR/result.json"'
    job = running_node.submit(command=["sh", "-c", line], folder=False)
    assert running_node.wait_for(job, "completed")["result"] == 7
    assert running_node.request("GET", f"/jobs/{job}/files/left") == (200, "x\n")


def test_time_limit_applies_and_a_missing_program_is_named(running_node: NodeProcess) -> None:
    slow = running_node.submit(command=["sleep", "1000"], folder=False, timeout_seconds=0.2, max_attempts=1)
    missing = running_node.submit(command=["no-such-program"], folder=False, max_attempts=1)
    assert running_node.wait_for(slow, "failed")["reason"] == "timeout"
    assert "cannot run 'no-such-program'" in running_node.wait_for(missing, "failed")["error"]
    assert not folders_of(running_node, slow) + folders_of(running_node, missing)


@pytest.mark.parametrize("needs", [{"stdin": ""}, {"working_dir": "0" * 64}, {"inputs": ["data"]}], ids=repr)
def test_fields_that_need_a_folder_are_rejected(running_node: NodeProcess, needs: dict[str, Any]) -> None:
    status, problem = running_node.request("POST", "/jobs", {"command": ["true"], "folder": False, **needs})
    assert (status, problem["field"]) == (422, "folder")


def test_p2pctl_names_the_flag(running_node: NodeProcess) -> None:
    said = p2pctl("submit", "--no-folder", "--stdin", "--", "cat", via=running_node, stdin="x")
    assert said.code != 0 and said.err.startswith("p2pctl: --no-folder: ")
