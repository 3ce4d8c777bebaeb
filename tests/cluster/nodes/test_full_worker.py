"""A worker whose disk is full frees the space of its finished attempts."""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path

import pytest

from p2p.filestore.quota.ballast import Ballast
from tests.support.nodes import QUICK, ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms.mounts import mounted
from tests.support.platforms.small_disks import small_disk


@pytest.mark.campaign("variants")
def test_a_job_does_not_wait_for_space_that_its_node_can_free(tmp_path: Path) -> None:
    (data := tmp_path / "n2" / "data").mkdir(parents=True)
    settings = {**QUICK, "queue": {**QUICK.get("queue", {}), "min_free_disk_mb": 8}}
    with mounted(data, "-t", "tmpfs", "-o", "size=96m", "none") as why:
        if why:
            pytest.skip(f"needs a file system of its own: {why}")
        node_flags = {"n1": ["--no-worker"], "n2": ["--no-voter"]}
        with ClusterProcesses(tmp_path, 2, flags=["--no-populate"], settings=settings, each=node_flags) as cluster:
            leader = cluster.start("n1", "n2")["n1"]
            command = ["sh", "-c", "head -c 50000000 /dev/zero > $P2P_JOB_DIR/scratch; exit 1"]
            failed = leader.submit(command=command, max_attempts=1)
            leader.wait_for(failed, "failed")
            with suppress(OSError):  # the node writes too
                (data / "ballast").write_bytes(bytes(shutil.disk_usage(data).free))
            wait_until(lambda: not (cluster["n2"].data / "jobs" / f"{failed}.1" / "scratch").exists())
            leader.wait_for(leader.submit(command=["true"]), "completed")


@pytest.mark.parametrize(
    "script",
    ["cat /dev/zero > scratch", pytest.param("seq 9999 | xargs touch", marks=pytest.mark.campaign("crashes"))],
    ids=["blocks", "inodes"],
)
def test_job_that_fills_the_disk_of_a_single_node_fails_and_the_next_one_runs(tmp_path: Path, script: str) -> None:
    with (
        small_disk(tmp_path / "data", "size=32m,nr_inodes=999"),
        NodeProcess(tmp_path, ["--no-populate"], {"queue": {"min_free_disk_mb": 0}}) as node,
    ):
        wait_until(lambda: not Ballast(node.data / "files/quota-ballast").missing_bytes())
        job = node.submit(command=["sh", "-c", f"cd $P2P_JOB_DIR; {script}"], max_attempts=1)
        assert "the disk of n1 was full" in node.wait_for(job, "failed")["error"]
        if "touch" in script:  # a leader without inodes at its last health check rejects submissions until the next
            wait_until(lambda: node.request("POST", "/jobs", {"command": ["true"], "not_before": "+1h"})[0] != 507)
        job = node.submit(command=["true"], max_attempts=1)
        assert node.wait_for(job, "completed", "failed")["error"] is None
