"""A job that finishes, or an upload that arrives, while the only other node is away."""

from __future__ import annotations

from contextlib import contextmanager

import yaml

from tests.support.cli import p2pctl
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.patience import HUNG

WRITE = ["sh", "-c", 'echo "$P2P_JOB_ID" > "$P2P_OUTPUT_DIR/model"']


@contextmanager
def worker_without_its_peer(folder, replace_after_seconds):
    """n1 has one GPU and is the only voter, so the queue works without n2."""
    resources = folder / "resources.yaml"
    resources.write_text(
        yaml.safe_dump({"cpus": 8, "memory_mb": 8_000, "gpus": [{"model": "T4", "memory_mb": 16_000}]})
    )
    settings = {**QUICK, "files": {"replace_after_seconds": replace_after_seconds}}
    node_flags = {"n1": ("--resources", str(resources)), "n2": ("--no-worker", "--no-voter")}
    with ClusterProcesses(folder, 2, flags=("--no-populate",), settings=settings, each=node_flags) as cluster:
        cluster.start()
        wait_until(lambda: cluster["n1"].status()["peers"].get("n2", {}).get("state") == "alive")
        cluster["n2"].kill()
        yield cluster


def test_job_frees_its_gpu_and_completes_only_when_the_other_node_has_its_outputs(tmp_path):
    with worker_without_its_peer(tmp_path, replace_after_seconds=HUNG) as cluster:
        worker = cluster["n1"]
        first = worker.submit(command=WRITE, requires={"gpus": 1})
        worker.wait_for(first, "running")
        worker.wait_for(worker.submit(command=["true"], requires={"gpus": 1}), "completed")
        assert worker.job(first)["state"] == "running"
        cluster["n2"].start()
        assert worker.wait_for(first, "completed")["warnings"] == []
        worker.destroy()
        content = f"{first}\n".encode()
        assert any(
            file.read_bytes().count(content) for file in cluster["n2"].folder.rglob("files/**/*") if file.is_file()
        )


def test_job_after_a_bounded_wait_and_upload_warn_about_their_single_copy(tmp_path):
    with worker_without_its_peer(tmp_path, replace_after_seconds=0.5) as cluster:
        record = cluster["n1"].wait_for(cluster["n1"].submit(command=WRITE), "completed")
        assert {"nodes": ["n1"]} in [
            item["fields"] for item in record["warning_details"] if item["code"] == "few_copies"
        ]
        (tmp_path / "model").write_text("weights")
        assert "only n1 has it now" in p2pctl("files", "put", tmp_path / "model", "model", via=cluster["n1"]).err
