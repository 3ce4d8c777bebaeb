"""The next host of a job fetches its files while the job's node is silent."""

from __future__ import annotations

import pytest

from tests.cluster.features.test_job_setup import send
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.servers.hub import Hub
from tests.support.servers.package_index import Index, make_wheel

PROGRAM = """
import os, pathlib, time, tiny_model
saved = pathlib.Path(os.environ["P2P_CHECKPOINT_DIR"], "weights.pt")
if saved.exists():
    pathlib.Path(os.environ["P2P_JOB_DIR"], "result.json").write_text(str(saved.stat().st_ino))
else:
    saved.write_bytes(os.urandom(20 << 20))
    time.sleep(600)
"""


def test_job_resumes_from_a_prefetched_snapshot_in_an_environment_that_only_its_lost_node_had_used(tmp_path):
    project, wheels = tmp_path / "project", tmp_path / "wheels"
    for folder in (project, wheels):
        folder.mkdir()
    make_wheel(wheels, "tiny_model")
    (project / "requirements.txt").write_text("tiny-model\n")
    (project / "train.py").write_text(PROGRAM)
    settings = {**QUICK, "queue": {"lease_seconds": 4, "heartbeat_seconds": 0.25}}
    cluster = ClusterProcesses(tmp_path, 1, flags=["--no-populate"], settings=settings, each={"n1": ["--no-worker"]})
    with cluster, Index(wheels) as index, pytest.MonkeyPatch.context() as patch:
        patch.setenv("UV_DEFAULT_INDEX", index.url)
        workers = [cluster.make(name, "--no-voter", "--peers", cluster.peers()) for name in "ab"]
        leader = cluster.start()["n1"]
        fields = {"working_dir": send(leader, project), "environment": "requirements.txt", "retry_backoff_seconds": 0}
        job = leader.submit(command=["python", "train.py"], lost_after_seconds=3600, **fields)
        lost = cluster[leader.wait_for(job, "running")["worker"]]
        (spare,) = (node for node in workers if node is not lost)
        wait_until(lambda: any(spare.data.glob("files/cache/*")))
        (wheels / "simple").rename(wheels / "gone")  # so that the environment cannot be built again

        lost.destroy()
        wait_until(lambda: "its files were prefetched" in spare.log_text)
        ready = {path.stat().st_ino for path in spare.data.glob("files/ready/*")}
        assert not any(spare.data.glob(f"jobs/{job}.*"))
        assert leader.request("POST", f"/jobs/{job}/release")[0] == 200
        assert leader.wait_for(job, "completed", "failed")["result"] in ready
        wait_until(lambda: not any(spare.data.glob("files/ready/*")))


@pytest.mark.campaign("libraries")
def test_model_that_only_the_lost_node_had_used_is_not_downloaded_again(tmp_path):
    settings = {**QUICK, "queue": {"lease_seconds": 4, "heartbeat_seconds": 0.25}}
    cluster = ClusterProcesses(tmp_path, 1, flags=["--no-populate"], settings=settings, each={"n1": ["--no-worker"]})
    with cluster, Hub() as hub:
        hub.push("org/model", {"model.safetensors": b"weights"})
        workers = [cluster.make(name, "--no-voter", "--peers", cluster.peers()) for name in "ab"]
        for node in cluster.all:
            node.environment = hub.variables
        leader = cluster.start()["n1"]
        script = 'cd "$P2P_CHECKPOINT_DIR"; [ -e saved ] || { echo 1 > saved; sleep 600; }'
        job = leader.submit(command=["sh", "-c", script], inputs=["hf://org/model"], retry_backoff_seconds=0)
        lost = cluster[leader.wait_for(job, "running")["worker"]]
        (spare,) = (node for node in workers if node is not lost)
        wait_until(lambda: any(spare.data.glob("files/cache/*")))
        lost.destroy()
        assert leader.wait_for(job, "completed", "failed")["state"] == "completed"
        assert hub.sent["org/model"] == len(b"weights")
