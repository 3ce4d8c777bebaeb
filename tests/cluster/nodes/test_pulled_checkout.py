"""``git pull`` replaces the code under a node of the previous release, which starts programs from its checkout."""

from __future__ import annotations

import shutil
import signal
from pathlib import Path

import pytest

from tests.support.cli import p2pctl
from tests.support.nodes import NodeProcess, wait_until
from tests.support.platforms.builds import PREVIOUS_RELEASE, node_prefix
from tests.support.repository import ROOT

SCRIPT = """#!/bin/sh
#SBATCH --output={folder}/log
srun echo before
until [ -e {folder}/gate ]; do sleep 0.05; done
srun echo after
"""


def pull(checkout: Path) -> None:
    """Like git, leaves the folders that still contain bytecode."""
    for package in ("p2p", "coordination", "config"):
        for file in (checkout / package).rglob("*.py"):
            file.unlink()
        shutil.copytree(ROOT / package, checkout / package, dirs_exist_ok=True, ignore=shutil.ignore_patterns("*.pyc"))


@pytest.mark.campaign("variants")
def test_jobs_work_between_the_pull_and_the_restart_and_afterwards(tmp_path: Path) -> None:
    checkout, project, log = tmp_path / "checkout", tmp_path / "project", tmp_path / "log"
    project.mkdir()
    (project / "train.sh").write_text("test -e built")
    (tmp_path / "batch.sh").write_text(SCRIPT.format(folder=tmp_path))
    node = NodeProcess(tmp_path / "node", ["--no-populate"])
    node.prefix = node_prefix(PREVIOUS_RELEASE, checkout)
    with node:
        batch = p2pctl("sbatch", "--parsable", tmp_path / "batch.sh", via=node).out.strip()
        wait_until(lambda: log.exists() and "before" in log.read_text())

        pull(checkout)
        setup = "touch built; p2p-python -m venv --without-pip .venv"
        job = p2pctl("submit", "--working-dir", project, "--setup", setup, "--", "sh", "train.sh", via=node).id
        record = node.wait_for(job, "completed", "failed")
        assert (record["state"], record["error"]) == ("completed", None)
        assert p2pctl("jobs", "exec", batch, "--", "echo", "inside", via=node).out == "inside\n"

        node.kill(signal.SIGTERM)
        node.start()
        (tmp_path / "gate").touch()
        assert p2pctl("wait", batch, via=node).code == 0
        assert log.read_text() == "before\nafter\n"
