"""A node's Python, host name, jobs.yaml and ``TMPDIR`` are not what they should be (docs/reference/restarts.md)."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.support.cli import DONE
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT, ClusterProcesses, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.sources.documents import Page

SCRIPT = "scripts/p2p_orchestrator.py"


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """It has no ``.venv``. Beside it, ``bin/python3`` has no packages."""
    for name in ("scripts", "p2p", "coordination", "config"):
        shutil.copytree(ROOT / name, tmp_path / "p2p" / name)
    (tmp_path / "p2p/logs").mkdir()
    subprocess.run([sys.executable, "-m", "venv", "--without-pip", tmp_path], check=True)
    return tmp_path / "p2p"


@pytest.mark.campaign("variants")
def test_guides_line_for_a_reboot_switches_to_the_checkouts_python(checkout):
    (line,) = re.findall(r"^@reboot sleep \d+; (.*)", Page("docs/operating/self-play.md").text, re.MULTILINE)
    (checkout / ".venv").symlink_to(sys.prefix)
    node = NodeProcess(checkout)
    (checkout / "config/cluster.yaml").write_text(f"{{node_id: n1, port: {node.port}}}")
    line = line.replace("nohup", "exec nohup").replace(SCRIPT, f"{SCRIPT} --no-worker --no-populate")
    cron = {"HOME": str(checkout.parent), "PATH": f"{checkout.parent}/bin:{os.defpath}"}
    node.process = subprocess.Popen(["sh", "-c", line], env=cron)
    try:
        node.wait_ready()
        assert int((node.data / "node.lock").read_text()) == node.process.pid
        words = psutil.Process(node.process.pid).cmdline()
        assert words == [f"{checkout}/.venv/bin/python", SCRIPT, "--no-worker", "--no-populate"]
    finally:
        node.destroy()


@pytest.mark.parametrize("has_empty_venv", [False, True])
def test_start_without_packages_says_in_one_line_to_run_setup(checkout, has_empty_venv):
    if has_empty_venv:
        (checkout / ".venv").symlink_to(checkout.parent)
    command = [checkout.parent / "bin/python3", checkout / SCRIPT]
    done = subprocess.run(command, env={}, capture_output=True, text=True, timeout=HUNG)
    (line,) = done.stderr.splitlines()
    assert done.returncode == 1 and "No module named" in line and line.endswith(f"run {checkout}/scripts/setup")


def test_node_beside_the_data_of_another_host_name_stops_instead_of_founding(tmp_path):
    with NodeProcess(tmp_path, ["--no-worker", "--no-populate"], node_id="old-name") as node:
        wait_until((node.data / "members.json").exists)
        node.kill()
        flags = ["--port", str(node.port), "--peers", node.address, "--no-worker"]
        done = subprocess.run(
            [sys.executable, ROOT / SCRIPT, *flags], cwd=tmp_path, env={}, capture_output=True, text=True, timeout=HUNG
        )
    assert done.returncode == 1 and "founded cluster" not in done.stderr
    assert "--node-id old-name" in done.stderr.partition("cannot start: ")[2]


@pytest.mark.campaign("variants")
def test_invalid_file_stops_a_start_only_without_an_applied_definition(tmp_path):
    (file := tmp_path / "jobs.yaml").write_text("kinds: {}")
    (applied := tmp_path / "applied.yaml").write_text("kinds: {play: {command: ['true']}}")
    with ClusterProcesses(tmp_path, 2, flags=["--no-worker", "--jobs-file", str(file)]) as cluster:
        first, second = cluster["n1"], cluster["n2"]
        second.flags.append("--no-voter")
        cluster.start()
        second.kill()
        file.write_text("kinds: [")
        second.start(wait=False)
        assert second.process.wait(HUNG) == 1

        assert p2pctl("jobs", "apply", str(applied), via=first).code == DONE
        first.kill()
        first.start()  # finds the definition in its data
        second.start()  # has missed it, and asks its peer
        assert second.job(second.submit(kind="play"))["state"] == "pending"


@pytest.mark.campaign("variants")
def test_apply_and_jobs_work_after_the_nodes_tmpdir_is_removed(tmp_path):
    (named := tmp_path / "session/tmp").mkdir(parents=True)
    (tmp_path / "jobs.yaml").write_text("kinds: {hello: {command: [echo, hello]}}")
    node = NodeProcess(tmp_path / "n1", ["--no-populate"])
    node.environment = {"TMPDIR": str(named)}
    send = f"curl -fsS {node.url}/definition -H 'Content-Type: application/octet-stream' --data-binary @-"

    def apply():
        subprocess.run(f"tar cz jobs.yaml | {send}", shell=True, cwd=tmp_path, check=True)

    def run_mktemp():
        job = node.submit(command=["sh", "-c", 'file=$(mktemp) && rm "$file"'], max_attempts=1)
        assert node.wait_for(job, "completed", "failed")["exit_code"] == 0

    with node:
        for removed, use in ((named, apply), (named, run_mktemp), (named.parent, run_mktemp)):
            shutil.rmtree(removed)
            use()
        apply()
