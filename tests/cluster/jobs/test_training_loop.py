"""The example's training loop produces the same networks whether or not machines die."""

from __future__ import annotations

import os
import random
from pathlib import Path
from typing import Any

import pytest
import yaml

from examples.learner import plan
from tests.support.nodes import QUICK, ClusterProcesses, wait_until

ROUNDS = int(os.environ.get("P2P_CRASH_ROUNDS", "20"))


@pytest.fixture
def cluster(tmp_path: Path) -> ClusterProcesses:
    (tmp_path / "resources.yaml").write_text(yaml.safe_dump({"cpus": 1, "memory_mb": 2_000}))
    settings = {**QUICK, "queue": {"lease_seconds": 3, "heartbeat_seconds": 0.5}}
    return ClusterProcesses(
        tmp_path, 3, flags=["--no-populate", "--resources", str(tmp_path / "resources.yaml")], settings=settings
    )


def submit(cluster: ClusterProcesses) -> list[str]:
    planned = plan.jobs(game="hex5", seed=3, turns=4, players=3, games=90, simulations=16)
    status, told = cluster.leader().request("POST", "/jobs", planned)
    assert (status, set(told["created"])) == (201, {True}), told
    return list(told["ids"])


def results(cluster: ClusterProcesses, ids: list[str]) -> list[dict[str, Any]]:
    """The result of each iteration, without its duration."""
    records = [cluster.leader().wait_for(id, "completed", "failed", "cancelled") for id in ids[1::2]]
    assert [record["state"] for record in records] == ["completed"] * 4, [record["error"] for record in records]
    return [{name: value for name, value in record["result"].items() if name != "seconds"} for record in records]


def under_way(cluster: ClusterProcesses, last: str) -> str | None:
    """`yes` if a job is running, `over` once the last one has finished, otherwise None."""
    leader = cluster.leader()
    if leader.job(last)["finished_at"] is not None:
        return "over"
    return "yes" if leader.request("GET", "/jobs?state=running")[1].get("jobs") else None


@pytest.mark.campaign("crashes")
def test_loop_produces_the_same_networks_when_machines_die(cluster: ClusterProcesses) -> None:
    with cluster:
        cluster.start(voters=3)
        undisturbed = results(cluster, submit(cluster))
        assert [turn["games"] for turn in undisturbed] == [90, 180, 270, 360]
        dice, kills = random.Random(1), 0
        while kills < ROUNDS:
            ids = submit(cluster)
            while kills < ROUNDS and wait_until(lambda ids=ids: under_way(cluster, ids[-1])) != "over":
                victim = dice.choice(cluster.all)
                if dice.random() < 0.5:
                    victim.kill()  # its jobs keep running
                else:
                    victim.destroy()
                kills += 1
                victim.start()
                cluster.wait_voters(3)
            assert results(cluster, ids) == undisturbed
