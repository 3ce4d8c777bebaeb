"""A pool whose nodes run in allocations of a real Slurm, and the guide to such pools."""

from __future__ import annotations

import contextlib
import os
import sys

import pytest

from tests.slurm.pool_site import running_site
from tests.support.cli import p2pctl
from tests.support.nodes import NodeProcess, node_offering, wait_until
from tests.support.sources.documents import Page, run

WALL_SECONDS, GRACE_SECONDS = 120, 30
# It logs an epoch each half second. It finishes only if it has resumed.
TRAINING = """\
mkdir -p out; epoch=$(cat out/log 2> /dev/null | wc -l); last=$((epoch > 0 ? epoch + 3 : -1))
while [ "$epoch" != "$last" ]; do
  epoch=$((epoch + 1)); echo "$epoch $P2P_NODE_ID" | tee -a out/log; sleep 0.5
done
"""
MEMBER = """\
until [ -e {gate} ]; do sleep 0.2; done
echo "$P2P_NODE_ID $(env | grep -c ^SLURM)" | tee "$P2P_OUTPUT_DIR/result"
"""


@pytest.fixture(scope="module")
def site():
    with running_site() as site:
        yield site


@pytest.fixture(scope="module")
def cache(tmp_path_factory):
    return tmp_path_factory.mktemp("cache")


@contextlib.contextmanager
def own_node_with_pool(site, folder, cache, *, ssh):
    (folder / "allocation.yaml").write_text("{cpus: 1, memory_mb: 2G}")
    options = site.options(folder, ssh=ssh) | {"grace_seconds": GRACE_SECONDS}
    words = ["--resources", folder / "allocation.yaml", "--max", 2, "--idle", "3s", "--wall-time", WALL_SECONDS]
    words += ["--node-option", f"python={sys.executable}", "--node-option", f"cache={cache}"]
    for key, values in options.items():
        words += [f"--option={key}={value}" for value in (values if isinstance(values, list) else [values])]
    with node_offering(folder, {"cpus": 1}) as node:
        if ssh:
            assert node.request("POST", "/secrets/SSH_KEY", {"value": site.key.read_text()})[0] == 200
            words += ["--secret", "SSH_KEY"]
        added = p2pctl("nodes", "pools", "add", "hpc", "--provider", "slurm", *words, via=node)
        assert added.code == 0, added.err
        yield node


def pool_of(node):
    return node.request("GET", "/pools")[1]["pools"][0]


@pytest.mark.campaign("slurm")
@pytest.mark.parametrize(("where", "end"), [("local", "wall_time"), ("ssh", "wall_time"), ("ssh", "scancel")])
def test_sweep_overflows_into_allocations_and_training_outlives_one(site, tmp_path, cache, where, end):
    with own_node_with_pool(site, tmp_path, cache, ssh=where == "ssh") as node:

        def submit(script, **job):
            return node.submit(command=["sh", "-c", script], requires={"cpus": 1}, max_attempts=1, **job)

        own = submit(MEMBER.format(gate=tmp_path / "own"))
        assert node.wait_for(own, "running")["worker"] == "n1"
        sweep = [submit(MEMBER.format(gate=tmp_path / "go")) for _ in range(4)]
        allocations = {node.wait_for(job, "running")["worker"] for job in sweep[:2]}
        assert set(site.run("squeue", "-h", "-o", "%j").split()) == allocations and len(allocations) == 2
        too_long = submit("true", timeout_seconds=WALL_SECONDS)
        training = submit(TRAINING, outputs=["out"])
        (tmp_path / "go").touch()
        ran_on = {job: node.wait_for(job, "completed")["worker"] for job in sweep}

        first = node.wait_for(training, "running")["worker"]
        if end == "scancel":
            wait_until(lambda: p2pctl("logs", training, via=node).out)
            site.run("scancel", f"--name={first}")
        record = node.wait_for(training, "completed", "failed", seconds=3 * WALL_SECONDS)
        assert record["state"] == "completed" and record["worker"] not in (first, "n1"), record
        assert node.job(too_long)["state"] == "pending"

        wait_until(lambda: not pool_of(node)["machines"])
        assert site.run("squeue", "-h") == "" and not list((tmp_path / "nodes").iterdir())
        assert not pool_of(node)["error"] and "pool_" not in p2pctl("cluster", "alerts", via=node).out
        for job, name in ran_on.items():
            assert p2pctl("fetch", job, tmp_path / job, via=node).code == 0
            assert (tmp_path / job / "result").read_text() == p2pctl("logs", job, via=node).out == f"{name} 0\n"
        assert p2pctl("fetch", training, tmp_path / "training", via=node).code == 0
        epochs, nodes = zip(*map(str.split, (tmp_path / "training/out/log").read_text().splitlines()), strict=True)
        assert list(map(int, epochs)) == list(range(1, len(epochs) + 1))
        assert set(nodes[:-3]) == {first} and set(nodes[-3:]) == {record["worker"]}
        (tmp_path / "own").touch()
        assert node.wait_for(too_long, "completed")["worker"] == "n1"


@pytest.mark.campaign("slurm")
def test_allocation_that_fails_is_an_alert_with_its_output(site, tmp_path, cache):
    with own_node_with_pool(site, tmp_path, cache, ssh=False) as node:
        assert p2pctl("nodes", "pools", "set", "hpc", "--option", "setup=module load nothing", via=node).code == 0
        node.submit(command=["true"], requires={"labels": {"pool": "hpc"}})
        wait_until(lambda: "module: command not found" in " ".join(p2pctl("cluster", "alerts", via=node).out.split()))
        assert p2pctl("nodes", "pools", "remove", "hpc", via=node).code == 0
        wait_until(lambda: not node.request("GET", "/pools")[1]["pools"])
        assert site.run("squeue", "-h") == ""


@pytest.mark.campaign("slurm")
def test_commands_of_the_guide_are_accepted(tmp_path):
    """Scripts replace ssh and squeue, because the guide's login host does not exist."""
    (programs := tmp_path / "bin").mkdir()
    for name, text in {"ssh": f'echo "$@" >> {tmp_path}/ssh; exec bash -s', "squeue": "true"}.items():
        (programs / name).write_text(f"#!/bin/sh\n{text}\n")
        (programs / name).chmod(0o755)
    (tmp_path / "campus_key").write_text("a made-up private key\n")
    node = NodeProcess(tmp_path, ["--no-populate", "--no-worker"])
    node.environment = {"PATH": f"{programs}:{os.environ['PATH']}", "HOME": str(tmp_path)}
    with Page("docs/operating/pools-slurm.md") as page, node:
        (tmp_path / "allocation.yaml").write_text(*page.take("yaml"))
        run("".join(page.take("bash")), tmp_path, P2P_URL=node.url)
        wait_until(lambda: (tmp_path / "ssh").exists() and "alice@login.example.edu" in (tmp_path / "ssh").read_text())
        assert not pool_of(node)["error"]
