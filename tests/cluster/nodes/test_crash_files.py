"""kill -9 of random nodes while jobs write outputs and a user uploads named files. Every completed job and every name
keeps all of its files.

Three nodes without a shared disk run the jobs. One at a time is killed and restarted, whether it is leading, sending
files or receiving them. For a long run::

    P2P_CRASH_ROUNDS=200 python -m pytest -s tests/cluster/nodes/test_crash_files.py
"""

from __future__ import annotations

import json
import os
import random
import time
from dataclasses import replace
from pathlib import Path

import pytest
import yaml

from coordination.http.link import address
from p2p.transfer.fetching.landing import WantedTrees, land
from tests.support.cli import DONE, begin
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, wait_until
from tests.support.patience import HUNG

ROUNDS = int(os.environ.get("P2P_CRASH_ROUNDS", "8"))
SEED = int(os.environ.get("P2P_CRASH_SEED", "1"))
# Each job's outputs are unique, and an incomplete copy is detectable.
LEAVES = 'cd "$P2P_OUTPUT_DIR" && head -c $0 /dev/urandom > data && sha256sum data > sums && echo $P2P_JOB_ID | tee id'
SIZES = (2_000, 2_000, 300_000)  # the small outputs are pushed in bundles, and the large one is downloaded


@pytest.mark.parametrize("rounds", [2, pytest.param(ROUNDS, marks=pytest.mark.campaign("crashes"))])
def test_completed_jobs_and_names_keep_their_files_across_kills(tmp_path: Path, rounds: int) -> None:
    resources = tmp_path / "resources.yaml"
    resources.write_text(yaml.safe_dump({"cpus": 2, "memory_mb": 4_000, "gpus": []}))
    dice, jobs, named = random.Random(SEED), dict[str, int](), 1
    flags = ("--no-populate", "--resources", str(resources))
    with ClusterProcesses(tmp_path, flags=flags, settings=QUICK) as cluster:
        cluster.start(voters=3)
        (tmp_path / "first.pt").write_bytes(dice.randbytes(3_000_000))  # a kill may fail any of the other uploads
        assert p2pctl("files", "put", tmp_path / "first.pt", "models/first", via=cluster["n1"]).code == DONE
        for number in range(rounds):
            for node in dice.sample(cluster.all, 2):
                for size in SIZES:
                    command = ["sh", "-c", LEAVES, str(size)]
                    jobs[node.submit(command=command, requires={"cpus": 0.25}, max_attempts=100)] = size
            weights = tmp_path / f"{number}.pt"
            weights.write_bytes(dice.randbytes(3_000_000))
            put = begin("files", "put", weights, f"models/{number}", via=dice.choice(cluster.all))
            time.sleep(dice.random() * 2)  # randomises the time of the kill
            victim = dice.choice(cluster.all)
            victim.kill()
            time.sleep(dice.random() * 0.5)
            victim.start()
            put.communicate(timeout=HUNG)
            named += put.returncode == DONE
        cluster.wait_voters(3)
        records = [cluster.leader().wait_for(job, "completed") for job in jobs]
        for record in records:
            (left,) = (left for left in record["outputs"] if left["ok"])
            others = [node for node in cluster.all if node.node_id != record["worker"]]
            landed = fetched(dice.choice(others), left["root"], tmp_path / "home" / record["id"])
            assert (landed / "id").read_text().strip() == record["id"]
            assert (landed / "data").stat().st_size == jobs[record["id"]]
        status, listed = cluster.leader().request("GET", "/files")
        assert status == 200
        names = [row["name"] for row in listed["files"]]
        assert len(names) >= named
        for name in names:
            landed = tmp_path / "home" / name
            said = p2pctl("files", "get", name, landed, via=dice.choice(cluster.all))
            assert said.code == DONE, said.err
            assert landed.read_bytes() == (tmp_path / f"{name.removeprefix('models/')}.pt").read_bytes()
        roots = [record["outputs"][0]["root"] for record in records]
        wait_until(lambda: all(copies(cluster, root) >= 2 for root in roots), every=0.5)
        cluster.wait_equal()
    attempts = sum(record["attempt"] for record in records)
    print(json.dumps({"kills": rounds, "seed": SEED, "jobs": len(jobs), "attempts": attempts, "names": len(names)}))


def fetched(via: NodeProcess, root: str, into: Path) -> Path:
    """Download a tree through a node that did not run the job, verifying each part."""
    land(replace(address(via.node_id, via.address, token=None, tls=None), headers={}), WantedTrees({0: root}, into))
    return into


def copies(cluster: ClusterProcesses, root: str) -> int:
    """The number of nodes that store the tree."""
    return sum(any((node.data / "files/trees").glob(f"{root}.*")) for node in cluster.all)
