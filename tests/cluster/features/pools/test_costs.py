"""The cost of pools on a real node, and the commands of the guides to costs and to rented machines."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.cluster.samples import of, samples
from tests.support import forked_shell
from tests.support.nodes import ROOT, NodeProcess, node_offering, wait_until
from tests.support.platforms.programs import needs
from tests.support.pools.scripted_pool import add_pool, run_on_pool
from tests.support.servers import cloud_mock
from tests.support.sources.documents import Page, run


@pytest.fixture
def node(tmp_path: Path) -> Iterator[NodeProcess]:
    with node_offering(tmp_path, {"cpus": 1, "memory_mb": 1_000, "gpus": []}) as started:
        yield started


def test_costs_of_jobs_and_idle_time_add_up_to_what_the_pool_has_spent(node: NodeProcess, tmp_path: Path) -> None:
    shell = {"P2P_URL": node.url, "PATH": forked_shell.search_path()}
    assert "no pool had a machine" in run("p2pctl nodes gpus --usage pool", tmp_path, **shell)
    add_pool(node, "rented", tmp_path / "machines", budget=10_000)
    job, machine = run_on_pool(node, user="ann", name="train", max_attempts=1)
    told = wait_until(lambda: of(found := samples(node), "p2p_pool_machines", state="ready") and found)
    assert (of(told, "p2p_pool_budget", pool="rented"), of(told, "p2p_pool_failing")) == (10_000, 0)
    assert of(told, "p2p_pool_spent") > 0
    assert node.request("POST", "/worker/fail", {"id": job, "attempt": 1, "worker": machine, "error": "x"})[0] == 200

    with Page("docs/operating/pools-clouds.md") as page:
        _, commands = page.take("bash")
    shown = run(commands, tmp_path, **shell)
    for row in (r"rented( +[\d.,]+){5}", r"ann( +[\d.,]+){3}", rf"{job}( +[\d.,]+){{3}} +ann +train"):
        assert re.search(f"^{row}$", shown, re.MULTILINE), shown

    before = node.request("GET", "/pools")[1]["pools"][0]["spent"]
    current = node.request("GET", "/costs")[1]["total"]["cost"]
    assert before <= current <= node.request("GET", "/pools")[1]["pools"][0]["spent"]
    assert node.request("DELETE", "/pools/rented?force=1")[0] == 200
    costs, finished = node.request("GET", "/costs?by=job")[1], node.job(job)
    [row], [idle] = costs["rows"], costs["idle"]
    assert row["cost"] == pytest.approx(finished["finished_at"] - finished["claimed_at"], abs=0.002)
    assert row["cost"] + idle["cost"] == pytest.approx(costs["total"]["cost"]) and not costs["warnings"]
    assert node.request("GET", "/costs?by=job&limit=0")[1]["others"]["cost"] == row["cost"]

    assert node.request("POST", "/work_queue/purge_failed", {"max_age_hours": 0})[0] == 200
    after = node.request("GET", "/costs?by=job")[1]
    assert (after["rows"], after["total"]) == ([], costs["total"])
    assert "lack 1 attempt" in after["warnings"][0]


@pytest.mark.campaign("variants")
def test_commands_of_the_recipes_add_pools_that_list_their_machines(tmp_path: Path) -> None:
    needs("jq")
    programs = {"skypilot": None, "vast": None, "runpod": needs("curl")}
    for service, real in programs.items():
        (tmp_path / service).mkdir()
        cloud_mock.install(tmp_path / service, service, real)
    mocks = {"PATH": ":".join([*(str(tmp_path / service) for service in programs), os.environ["PATH"]])}
    secrets = cloud_mock.SECRETS
    node = NodeProcess(tmp_path, ["--no-populate", "--no-worker"])
    node.environment = mocks
    runpod, _ = Page("docs/operating/pools-clouds.md").take("bash")
    vast = runpod.replace("runpod", "vast").replace("RUNPOD_API_KEY", "VAST_API_KEY")
    sky = runpod.replace("add runpod", "add sky --join-timeout 20m").replace("runpod", "skypilot")
    sky = sky.replace("RUNPOD_API_KEY", "SKYPILOT_API_SERVER_ENDPOINT")
    with node:
        run(runpod + vast + sky, ROOT, P2P_URL=node.url, PATH=forked_shell.search_path(), **secrets)

        def listed() -> list[str]:
            pools = node.request("GET", "/pools")[1]["pools"]
            assert not any(pool["error"] for pool in pools), pools
            return [pool["name"] for pool in pools if pool["listed_at"]]

        wait_until(lambda: listed() == ["runpod", "sky", "vast"])
