"""Real nodes with the setting `pool`, started by hand: what they run, how they leave, and what remains of them."""

from __future__ import annotations

import os
import re
import signal
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.cluster.nodes.test_leaving import SMALL, output_of, produce
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, runner_and_jobs, wait_until
from tests.support.patience import HUNG

# The first attempt writes its pid to the file $1 and runs until it is stopped.
ONCE = '[ -e "$1" ] && exit; echo $$ > "$1.new"; mv "$1.new" "$1"; exec sleep 1000'
IN_POOL = {**SMALL, "labels": {"pool": "rented"}}


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ClusterProcesses]:
    settings = {**QUICK, "files": {"copies": 1}}
    with ClusterProcesses(tmp_path, 1, flags=["--no-populate"], settings=settings) as made:
        yield made.start(voters=1)


def rent(cluster: ClusterProcesses, name: str, /, **settings: Any) -> NodeProcess:
    """Starts an outbound-only node of the pool "rented"."""
    own = {**cluster.settings, "pool": "rented", "advertise": "none", **settings}
    node = cluster.make(name, "--peers", cluster["n1"].address, settings=own)
    node.start()
    return node


def start_long_job(via: NodeProcess, file: Path, **job: Any) -> tuple[str, int]:
    """Returns the id of a job that runs on a pool node, and its pid. The next attempt may run on n1."""
    assert via.request("POST", "/nodes/n1/cordon")[0] == 200
    job_id = via.submit(command=["/bin/sh", "-c", ONCE, "sh", str(file)], requires=SMALL, **job)
    wait_until(file.exists)
    assert via.request("POST", "/nodes/n1/uncordon")[0] == 200
    return job_id, int(file.read_text())


def exit_code(node: NodeProcess) -> int:
    """Waits until the node, its runner and its jobs have exited."""
    assert node.process is not None
    code = node.process.wait(HUNG)
    wait_until(lambda: not runner_and_jobs(node))
    return code


def test_reclaimed_pool_node_uses_no_attempt_and_leaves_its_files_on_an_own_node(cluster, tmp_path):
    home = cluster["n1"]
    first, second = (rent(cluster, name, work={"drain_on_sigterm": True}) for name in ("a1", "a2"))
    status, refusal = home.request("POST", "/admin/voters/add", {"node": "a1"})
    assert status == 409 and "never vote" in str(refusal)
    assert home.wait_for(home.submit(command=["true"], requires=SMALL), "completed")["worker"] == "n1"
    gang = home.submit(command=["/bin/sh", "-c", 'test -n "$MASTER_ADDR"'], nodes=2, requires=IN_POOL)
    assert home.wait_for(gang, "completed", "failed")["state"] == "completed"

    produced = produce(home, "a1", "precious")
    assert home.request("POST", "/nodes/a2/cordon")[0] == 200
    job, pid = start_long_job(home, tmp_path / "pid", max_attempts=1)
    for process in (pid, first.process.pid):  # as Slurm does
        os.kill(process, signal.SIGTERM)
    assert exit_code(first) == 0 and "leaving: safe to stop" in first.log_text
    assert second.kill(signal.SIGTERM) == 0

    record = home.wait_for(job, "completed", "failed")
    assert (record["state"], record["attempt"], record["failed_attempts"]) == ("completed", 2, 0)
    assert output_of(home, produced, tmp_path) == "precious"
    wait_until(lambda: all(row["state"] == "left" for row in home.status()["peers"].values() if row["pool"]))
    for command in ("status", "nodes", "cluster alerts", "cluster doctor"):
        shown = p2pctl(*command.split(), via=home).out
        assert not re.search(r"\ba[12]\b", shown), shown
    assert list(home.voters()) == ["n1"]


@pytest.mark.campaign("variants")
def test_node_takes_no_job_beyond_its_wall_time_and_leaves_before_the_end(cluster, tmp_path):
    home = cluster["n1"]
    ends_at = time.time() + HUNG + 3600
    node = rent(cluster, "a1", work={"ends_at": ends_at, "notice_seconds": 3600})
    too_long = home.submit(command=["true"], requires=IN_POOL, timeout_seconds=2 * HUNG)
    wait_until(lambda: "before its wall time ends" in home.job(too_long)["why_pending"])
    job, _ = start_long_job(home, tmp_path / "pid", grace_seconds=3600)

    # A restart makes the notice due, so that the test does not depend on how long the steps above have taken.
    node.kill()
    node.settings["work"]["ends_at"] = time.time() + 3600
    node.start(wait=False)
    assert exit_code(node) == 0 and "work.ends_at" in node.log_text
    record = home.wait_for(job, "completed", "failed")
    assert (record["state"], record["worker"], record["failed_attempts"]) == ("completed", "n1", 0)
    assert home.job(too_long)["attempt"] == 0


@pytest.mark.campaign("variants")
def test_node_that_has_lost_its_cluster_stops_its_jobs_and_exits(cluster, tmp_path):
    node = rent(cluster, "a1")
    _, pid = start_long_job(cluster["n1"], tmp_path / "pid")
    cluster["n1"].destroy()
    node.kill()  # the short limit applies only from here on, because a slow machine could exceed it earlier
    node.settings["cluster"] = {"lost_seconds": 1}
    node.start(wait=False)
    assert exit_code(node) == 3
    assert "stopped: no contact with the cluster" in node.log_text
    assert not psutil.pid_exists(pid)


@pytest.mark.campaign("variants")
def test_node_that_never_finds_its_cluster_exits(tmp_path):
    settings = {"pool": "rented", "advertise": "none", "cluster": {"lost_seconds": 1}}
    with ClusterProcesses(tmp_path, 1) as cluster:
        node = cluster.make("a1", "--peers", cluster["n1"].address, settings=settings)  # n1 is never started
        node.start(wait=False)
        assert exit_code(node) == 3
