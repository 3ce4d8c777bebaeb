"""Restarts from another folder, and with other limits (docs/reference/restarts.md)."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys

import pytest

from p2p.cli import doctor
from p2p.cli.doctor import asking
from tests.support.inside import p2pctl
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.patience import HUNG
from tests.support.platforms.builds import PREVIOUS_RELEASE, unpack

CAMPAIGN = pytest.mark.campaign("crashes")


def start(node, checkout, folder):
    command = [sys.executable, checkout / "scripts/p2p_orchestrator.py", "--port", str(node.port), "--no-worker"]
    with (node.folder / "p2p.log").open("ab") as log:
        node.process = subprocess.Popen([*command, "--no-populate"], cwd=folder, stdout=log, stderr=log)
    node.wait_ready()


@pytest.mark.parametrize("release", [None, pytest.param(PREVIOUS_RELEASE, marks=CAMPAIGN)])
def test_killed_node_returns_to_its_checkout_from_the_home(tmp_path, release):
    """The other build runs from outside the checkout, so it leaves data without a record of its start."""
    checkout, home, link = tmp_path / "checkout", tmp_path / "home", tmp_path / "link"
    for name in ("scripts", "p2p", "coordination", "config"):
        shutil.copytree(ROOT / name, checkout / name)
    (checkout / "config/cluster.yaml").write_text("node_id: n1")
    (checkout / "config/jobs.yaml").write_text(
        "kinds: {}"
    )  # the previous release may be unable to read the shipped one
    home.mkdir()
    link.symlink_to(checkout)
    node = NodeProcess(checkout)
    try:
        start(node, unpack(release, tmp_path / "old") if release else checkout, checkout)
        job = node.submit(command=["true"])
        wait_until((node.data / ("members.json" if release else "last_start.json")).exists)
        node.kill()
        first_log = node.log_text
        start(node, link, home)
        assert node.job(job)["state"] == "pending"
        second_log = node.log_text.removeprefix(first_log)
        assert f"starting in {checkout}" in second_log and "is a new cluster" not in second_log
        assert release or first_log.count("is a new cluster") == 1
        stop = [sys.executable, "-m", "p2p", "node", "stop", "--port", str(node.port)]
        subprocess.run(stop, cwd=home, env=os.environ | {"PYTHONPATH": str(link)}, check=True)
        assert not node.running and not list(home.iterdir())
    finally:
        node.destroy()


def after(line):
    """A prefix that runs a shell line first, and leaves the node no right to raise a hard limit."""
    unprivileged = ["setpriv", "--inh-caps=-sys_resource", "--bounding-set=-sys_resource"] * (not os.getuid())
    return [*unprivileged, "sh", "-c", f'{line}; exec "$@"', "sh"]


@pytest.mark.campaign("variants")
def test_new_jobs_get_raised_limits_and_the_doctors_remedy_applies_the_rest(tmp_path, monkeypatch):
    monkeypatch.setattr(doctor, "MACHINE_SECONDS", HUNG)
    for name in ("CONNECT_SECONDS", "ANSWER_SECONDS", "WHOLE_SECONDS"):
        monkeypatch.setattr(asking, name, HUNG)

    def seen_by_a_job():
        node.wait_for(node.submit(command=["sh", "-c", f"(ulimit -n; umask) > {tmp_path}/seen"]), "completed")
        return (tmp_path / "seen").read_text().split()

    def finding(level):
        findings = json.loads(p2pctl("cluster", "doctor", "--url", node.url, "--json").out)["findings"]
        return next((row for row in findings if (row["check"], row["level"]) == ("job_limits", level)), None)

    os.mkfifo(gate := tmp_path / "gate")
    (resources := tmp_path / "resources.yaml").write_text("cpus: 4")
    flags = ["--no-populate", "--resources", str(resources)]
    with NodeProcess(tmp_path, flags, prefix=after("ulimit -n 800; ulimit -Sn 500; umask 077")) as node:
        node.wait_for(survivor := node.submit(command=["cat", str(gate)]), "running")
        node.kill(signal.SIGTERM)
        node.prefix = after("ulimit -n 1000; umask 002")
        node.start()
        assert seen_by_a_job() == ["800", "0002"]
        warning = wait_until(lambda: finding("warning"))
        assert warning["says"].endswith("new jobs get nofile limit 800 instead of 1000")
        gate.write_text("")
        for command in warning["fix"].partition(": ")[2].split(" && "):
            assert p2pctl(*command.split()[1:], "--url", node.url).code == 0
        assert seen_by_a_job() == ["1000", "0002"] and node.job(survivor)["state"] == "completed"
        wait_until(lambda: finding("ok"))
