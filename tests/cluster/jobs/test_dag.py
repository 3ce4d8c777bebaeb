"""Job dependencies on a real node: each job starts after all of its dependencies have finished.

The campaign runs thousands of jobs. ``P2P_DAG_JOBS=10000`` runs the most that one request allows.
"""

from __future__ import annotations

import os
import time
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.support.nodes import NodeProcess, node_offering, queue_of, wait_until

JOBS = int(os.environ.get("P2P_DAG_JOBS", "2500"))


def layered(n: int, seed: int) -> list[dict[str, Any]]:
    """A wide random graph, about ten levels deep. Each job depends on up to three jobs from an earlier level, and every
    hundredth job on up to a hundred."""
    random, width = Random(seed), n // 12
    jobs: list[dict[str, Any]] = []
    for k in range(n):
        recent = range(max(0, k - 2 * width), max(0, k - width))
        most = 100 if k % 100 == 99 else 3
        deps = random.sample(recent, min(len(recent), random.randint(0, most)))
        jobs.append({"command": ["true"], "requires": {"cpus": 0.02}, "depends_on": [f"#{dep}" for dep in deps]})
    return jobs


@pytest.mark.parametrize("n", [60, pytest.param(JOBS, marks=pytest.mark.campaign("properties"))])
def test_a_graph_runs_in_an_order_that_respects_every_edge(tmp_path: Path, n: int) -> None:
    with node_offering(tmp_path, {"cpus": 8, "memory_mb": 8_000}) as node:
        run_graph(node, layered(n, seed=42))


def run_graph(node: NodeProcess, jobs: list[dict[str, Any]]) -> None:
    began = time.monotonic()
    status, told = node.request("POST", "/jobs", {"jobs": jobs})
    assert status == 201, told
    submitted = time.monotonic() - began

    def over() -> bool:
        by_state = node.request("GET", "/work_queue_status")[1]["by_state"]
        assert by_state["failed"] == by_state["cancelled"] == 0
        return bool(by_state["completed"] == len(jobs))

    wait_until(over, seconds=60 + len(jobs) / 20)
    took = time.monotonic() - began
    print(f"{len(jobs)} jobs: submitted in {submitted:.1f} s, run in {took:.1f} s, {len(jobs) / took:,.0f} a second")
    records = queue_of(node)
    assert len(records) == len(jobs)
    edges = 0
    for record, job in zip((records[id] for id in told["ids"]), jobs, strict=True):
        assert record["attempt"] == 1
        assert record["depends_on"] == [told["ids"][int(dep[1:])] for dep in job["depends_on"]]
        for dep in record["depends_on"]:
            edges += 1
            assert records[dep]["finished_at"] <= record["claimed_at"], f"{record['id']} started before {dep} finished"
    assert edges > len(jobs) / 2
