"""A node opens the folder that any release has left, shows what that release showed, and finishes its work."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

from tests.support.nodes import NodeProcess
from tests.support.stored_releases import COMMITS, stored_content, unpack


@pytest.mark.parametrize("commit", COMMITS)
def test_folder_of_a_release_opens_whole_and_its_jobs_continue(commit: str, tmp_path: Path) -> None:
    recorded = unpack(commit, tmp_path)
    node = NodeProcess(tmp_path, ["--no-populate"])
    node.shift_clock(recorded["stopped_at"] - time.time())  # finished jobs are deleted after two weeks
    with node:
        assert stored_content(node, recorded["content"]["downloads"]) == recorded["content"]
        assert node.request("POST", "/nodes/n1/uncordon")[0] == 200
        for job, output in recorded["unfinished"].items():
            record = node.wait_for(job, "completed", "failed", "cancelled")
            assert record["state"] == "completed", record["error"]
            assert node.request("GET", f"/jobs/{job}/logs") == (200, output)
