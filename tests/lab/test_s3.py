"""The archive in a real S3-compatible server. The nodes are local processes: these tests need no lab machines."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from p2p.filestore.backup.archive import chunk_key
from p2p.transfer.content import digest_of
from tests.lab.seaweedfs import BUCKET, SeaweedFS
from tests.support.cli import DONE, REFUSED, SECONDS, Said, command, environment, p2pctl
from tests.support.nodes import QUICK, ROOT, ClusterProcesses, NodeProcess, wait_until

pytestmark = pytest.mark.campaign("workloads")

PAGE = 1_000  # keys in one response of S3


@pytest.fixture(scope="module")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SeaweedFS]:
    server = SeaweedFS(tmp_path_factory.mktemp("seaweedfs"))
    try:
        server.start()
        yield server
    finally:
        server.stop()


def with_s3(s3: SeaweedFS, *words: object, via: NodeProcess | None = None) -> Said:
    env = environment(via, **s3.environment)
    return Said(subprocess.run(command(words), env=env, cwd=ROOT, capture_output=True, text=True, timeout=SECONDS))


def run_job(node: NodeProcess, script: str) -> dict[str, Any]:
    return node.wait_for(node.submit(command=["sh", "-c", f"cd $P2P_OUTPUT_DIR; {script}"]), "completed")


def wait_archived(node: NodeProcess) -> None:
    def is_current() -> bool:
        status = node.request("GET", "/admin/archive")[1]
        return (status.get("behind_seconds"), status.get("missing"), status.get("error")) == (0, 0, None)

    wait_until(is_current)


def alerts(node: NodeProcess) -> set[str]:
    return {alert["alert"] for alert in node.request("GET", "/alerts")[1]["alerts"]}


def fetched(node: NodeProcess, job: dict[str, Any], folder: Path) -> dict[str, bytes]:
    done = p2pctl("fetch", job["id"], folder / job["id"], via=node)
    assert done.code == DONE, done.err
    files = (path for path in (folder / job["id"]).iterdir() if not path.name.startswith("."))
    return {path.name: digest_of(path.read_bytes()) for path in files}


def test_outputs_survive_an_outage_and_the_loss_of_all_nodes(s3: SeaweedFS, tmp_path: Path) -> None:
    url = f"s3://{BUCKET}/cluster"
    settings = {**QUICK, "archive": {"url": url, "interval_seconds": 1}, "alerts": {"calm_seconds": 0}}
    with ClusterProcesses(tmp_path / "old", flags=["--no-populate"], settings=settings) as old:
        for node in old.all:
            node.environment = s3.environment
        node = old.start(voters=3)["n2"]
        many = run_job(node, "for i in $(seq 50); do echo $i > $i; done")
        jobs = [many, run_job(node, "head -c 9000000 /dev/urandom > weights")]
        wait_archived(node)

        s3.stop()
        jobs.append(run_job(node, "echo during the outage > result"))
        wait_until(lambda: "archive_failing" in alerts(node))
        assert "behind" in p2pctl("status", via=node).out
        s3.start()
        wait_archived(node)
        wait_until(lambda: "archive_failing" not in alerts(node))
        digests = [fetched(node, job, tmp_path / "before") for job in jobs]

    new = NodeProcess(tmp_path / "new", ["--no-populate"], settings, node_id="n9")
    new.environment = s3.environment
    assert with_s3(s3, "cluster", "restore", url, "--data-dir", new.data, "--take-over").code == DONE
    with new:
        assert [new.job(job["id"])["outputs"][0]["root"] for job in jobs] == [job["outputs"][0]["root"] for job in jobs]
        assert [fetched(new, job, tmp_path / "after") for job in jobs] == digests
        wait_archived(new)

    key = chunk_key(digest_of(b"during the outage\n"))
    s3.run(f"s3.pipe_file('{url}/{key}', b'DURING THE OUTAGE!')")
    cache = NodeProcess(tmp_path / "cache", ["--no-populate"], settings)
    cache.environment = s3.environment
    assert with_s3(s3, "cluster", "restore", url, "--data-dir", cache.data, "--take-over", "--queue-only").code == DONE
    with cache:
        assert fetched(cache, jobs[1], tmp_path / "streamed") == digests[1]
        assert f"{key} is corrupt" in p2pctl("fetch", jobs[2]["id"], tmp_path / "corrupt", via=cache).err


def test_listing_and_pruning_read_every_page(s3: SeaweedFS, tmp_path: Path) -> None:
    url = f"s3://{BUCKET}/pages"
    with NodeProcess(tmp_path / "node", ["--no-populate"]) as node:
        job = run_job(node, "echo kept > result")
        assert with_s3(s3, "cluster", "backup", url, "--json", via=node).json["number"] == 1
        s3.create(f"pages/trees/{number:064x}" for number in range(PAGE + 100))  # listed before every real root
        assert int(s3.run(f"print(len(s3.find('{url}/trees')))")) > PAGE
        assert with_s3(s3, "cluster", "backup", url, "--keep", 1, via=node).code == DONE
    assert int(s3.run(f"print(len(s3.find('{url}/trees')))")) < 10
    assert with_s3(s3, "cluster", "restore", url, "--data-dir", tmp_path / "whole").code == DONE

    key = chunk_key(digest_of(b"kept\n"))
    s3.run(f"s3.pipe_file('{url}/{key}', b'KEPT!')")
    done = with_s3(s3, "cluster", "restore", url, "--data-dir", tmp_path / "damaged")
    assert done.code == REFUSED
    assert f"NOT RESTORED: outputs of job {job['id']}: {key} is corrupt" in done.out
