"""A cluster of the first release is upgraded box by box, and works all the while: voters of two builds apply the same
entries, whoever leads."""

from __future__ import annotations

import shlex
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.builds import unpack
from tests.nodes import ClusterProcesses, NodeProcess, wait_until

FIRST_RELEASE = "0afae84"
pytestmark = pytest.mark.campaign("crashes")


@pytest.fixture
def first_release(tmp_path: Path) -> str:
    """A program that stands before a node's command, and runs that build instead."""
    there = unpack(FIRST_RELEASE, tmp_path / "first-release")
    script, python = there / "run", shlex.quote(sys.executable)
    script.write_text(
        f'#!/bin/sh\nshift 2\nexport PYTHONPATH="{there}"\nexec {python} "{there}/scripts/p2p_orchestrator.py" "$@"\n'
    )
    script.chmod(0o755)
    return str(script)


@pytest.fixture
def cluster(first_release: str, tmp_path: Path) -> Iterator[ClusterProcesses]:
    made = ClusterProcesses(tmp_path, 3, flags=["--no-populate"], settings={"cluster": {"young_steady_seconds": 1.0}})
    for node in made.all:
        node.prefix = [first_release]
    try:
        for node in made.all:
            node.start(wait=False)
        made.wait_voters(3)
        yield made
    finally:
        made.destroy()


def upgrade(cluster: ClusterProcesses, node: NodeProcess) -> None:
    node.kill(signal.SIGTERM)
    node.prefix = []
    node.start(wait=False)
    cluster.wait_voters(3)


def lead(cluster: ClusterProcesses, node: NodeProcess) -> None:
    """Asks until it leads: on a busy machine it may lose the office right after it has got it."""

    def leads() -> bool:
        status, _ = node.request("POST", "/admin/leadership/transfer", {"to": node.node_id})
        return status == 200 and cluster.leads() is node

    wait_until(leads)


def works(cluster: ClusterProcesses) -> None:
    """Every order, through every node."""
    for node in cluster.all:
        node.wait_for(node.submit(command=["true"]), "completed")
        node.wait_for(node.submit(command=["false"], max_attempts=1), "failed")
        job = node.submit(command=["sleep", "600"])
        node.wait_for(job, "running")
        orders = [("release", 200), ("cancel", 200), ("cancel", 409), ("retry", 200), ("cancel", 200)]
        assert [(verb, node.request("POST", f"/jobs/{job}/{verb}", {})[0]) for verb, _ in orders] == orders


def test_a_cluster_is_upgraded_box_by_box(cluster: ClusterProcesses) -> None:
    first, second, third = cluster.all
    assert "lost_after_seconds" not in first.job(first.submit(command=["true"])), "it is no earlier build"
    upgrade(cluster, third)
    lead(cluster, third)
    works(cluster)
    has_one = {"command": ["sh", "-c", 'test -d "$P2P_JOB_DIR"'], "folder": False, "requires": {"node": first.node_id}}
    third.wait_for(third.submit(**has_one, max_attempts=1), "completed")
    statuses: list[int] = []

    def is_refused_by_the_first_release() -> bool:
        lead(cluster, first)
        status, body = third.request("POST", "/jobs", has_one)
        assert status == 422 or (status == 201 and cluster.leads() is not first), body  # `third` may have taken over
        statuses.append(status)
        return status == 422

    wait_until(is_refused_by_the_first_release)
    works(cluster)
    upgrade(cluster, second)
    upgrade(cluster, first)
    works(cluster)
    assert len(cluster.wait_equal()) == 29 + statuses.count(201)
