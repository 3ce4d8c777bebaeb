"""Freeing space on real nodes: with ``files usage`` and ``rm``, as the alerts advise, and by a job's own host."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from p2p.filestore.storing.loans import LARGE_BYTES
from tests.support.inside import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until

SIZE = 3_000_000


def large_files(folder: Path) -> list[str]:
    paths = (
        Path(place, name) for part in ("jobs", "files") for place, _, names in os.walk(folder / part) for name in names
    )
    return [str(path) for path in paths if path.exists() and path.stat().st_size == SIZE]


def test_rm_frees_the_space_on_a_full_node_and_on_a_worker_behind_a_tunnel(tmp_path):
    settings = {**QUICK, "files": {"disk_share": 1.5 * SIZE / shutil.disk_usage(tmp_path).total}}
    (tmp_path / "data").write_bytes(os.urandom(SIZE))
    with ClusterProcesses(tmp_path, 1, flags=["--no-populate"], settings=settings) as cluster:
        worker = cluster.make("w", "--no-voter", "--advertise", "none", "--peers", cluster.peers())
        leader = cluster.start()["n1"]
        wait_until(lambda: "w" in leader.request("GET", "/nodes")[1]["nodes"])
        script = f"echo done; head -c {SIZE} /dev/urandom > outputs/model"
        job = leader.submit(command=["sh", "-c", script], requires={"cpus": 0, "node": "w"})
        waiting = leader.submit(command=["true"], not_before=4_000_000_000)
        leader.wait_for(job, "completed")
        wait_until(lambda: all(large_files(node.data) for node in cluster.all))
        assert "no room" in p2pctl("files", "put", tmp_path / "data", "data", via=leader).err
        assert p2pctl("files", "usage", via=leader).out.splitlines()[1].startswith(job)

        assert f"{waiting} has not finished" in p2pctl("jobs", "rm", job, waiting, via=leader).err
        assert leader.job(job)["outputs"]
        assert "freed 6 MB" in p2pctl("jobs", "rm", job, via=worker, P2P_USER="ada").out
        assert [large_files(node.data) for node in cluster.all] == [[], []]
        assert p2pctl("files", "put", tmp_path / "data", "data", "--copies", 1, via=leader).code == 0

        for words in (("job", job), ("fetch", job, tmp_path / "out"), ("logs", job)):
            said = p2pctl(*words, via=leader)
            assert "deleted on " in said.out + said.err and "requested by ada" in said.out + said.err
        assert "were deleted" in leader.request("GET", f"/jobs/{job}/files")[1]["detail"]


@pytest.mark.campaign("crashes")
def test_host_leaves_its_older_snapshot_to_a_node_that_it_reaches_through_a_relay(tmp_path):
    """The relay has no room for the copy."""
    with ClusterProcesses(tmp_path, 1, flags=["--no-populate"], settings=QUICK) as cluster:
        host, _ = (cluster.make(name, "--no-voter", "--advertise", "none", "--peers", cluster.peers()) for name in "ab")
        cluster["n1"].settings = {**QUICK, "files": {"disk_share": SIZE / shutil.disk_usage(tmp_path).total}}
        leader = cluster.start()["n1"]
        wait_until(lambda: len(leader.request("GET", "/nodes")[1]["nodes"]) == 3)
        script = f"while true; do head -c {LARGE_BYTES} /dev/urandom > outputs/model.ckpt; sleep 9; done"
        job = leader.submit(command=["sh", "-c", script], requires={"node": "a"})
        wait_until(lambda: "are left to other nodes" in host.log_text, seconds=300, every=1)
        p2pctl("fetch", job, tmp_path / "fetched", via=leader)
        assert [path.stat().st_size for path in tmp_path.glob("fetched/**/model.ckpt")] == [LARGE_BYTES]
