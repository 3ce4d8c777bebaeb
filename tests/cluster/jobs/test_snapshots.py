"""Programs that are unaware of the cluster keep their files across attempts, on nodes without a shared disk."""

from __future__ import annotations

import subprocess
import sys
from urllib.parse import quote

import pytest

from p2p import Client
from tests.support.nodes import QUICK, ClusterProcesses, wait_until
from tests.support.sources.documents import activated

# Runs the Python statements that a test puts into its attempt's folder, one file at a time.
PUPPET = """
import os, pathlib, sys, time
from pathlib import Path
job = Path(os.environ["P2P_JOB_DIR"])
outputs, checkpoints = Path(os.environ["P2P_OUTPUT_DIR"]), Path(os.environ["P2P_CHECKPOINT_DIR"])
def write(path, text):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)
while True:
    if (job / "order").exists():
        exec((job / "order").read_text())
        (job / "order").unlink()
    time.sleep(0.02)
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    settings = {**QUICK, "queue": {"lease_seconds": 6, "heartbeat_seconds": 0.5}, "health": {"interval_seconds": 0.5}}
    folder = tmp_path_factory.mktemp("snapshots")
    with ClusterProcesses(folder, 3, flags=["--no-populate"], settings=settings) as cluster:
        yield cluster.start(voters=3)


def read(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


class Puppet:
    def __init__(self, cluster, id=None, **fields):
        self.cluster = cluster
        fields = {"max_attempts": 9, "retry_backoff_seconds": 0, "requires": {"cpus": 0.1}, **fields}
        self.id = id or self.node.submit(command=[sys.executable, "-c", PUPPET], **fields)

    @property
    def node(self):
        return next(node for node in self.cluster.all if node.running)

    @property
    def record(self):
        return self.node.job(self.id)

    def running(self, attempt, rank=0):
        """The node and the folder of an attempt, once its process has started."""

        def found():
            record = self.record
            member = (record.get("members") or [record])[rank]
            return (
                record["attempt"] >= attempt and member["state"] == "running" and (member["worker"], record["attempt"])
            )

        worker, attempt = wait_until(found)
        return self.cluster[worker], self.cluster[worker].data / "jobs" / f"{self.id}.{attempt}"

    def do(self, folder, statements, *, ends=False):
        (folder / "draft").write_text(statements)
        (folder / "draft").rename(folder / "order")
        if not ends:
            wait_until(lambda: not (folder / "order").exists())

    def file(self, path, query=""):
        """The file's current content from the API, or None."""
        status, _, body = self.node.exchange("GET", f"/jobs/{self.id}/files/{quote(path)}{query}")
        return (body.decode() if isinstance(body, bytes) else body) if status == 200 else None

    def wait_for_file(self, path, text, query=""):
        wait_until(lambda: self.file(path, query) == text)

    def complete(self, *folders):
        for folder in folders:
            self.do(folder, "sys.exit(0)", ends=True)
        return self.node.wait_for(self.id, "completed")


def test_retry_continues_from_the_declared_output_of_a_failed_attempt(cluster, tmp_path):
    (tmp_path / "project").mkdir()
    (tmp_path / "project/train.sh").write_text("""
        mkdir -p out
        first=$(($(cat out/epoch 2>/dev/null || echo 0) + 1))
        for epoch in $(seq "$first" 5); do
            echo "$epoch" > out/epoch
            echo "epoch $epoch" >> out/train.log
            if [ "$epoch" = 3 ]; then exit 1; fi
        done""")
    example = """
        job=$(p2pctl submit --working-dir project --output out --cpus 0.1 -- sh train.sh)
        p2pctl wait "$job"
        p2pctl fetch "$job" results"""
    subprocess.run(["bash", "-ec", example], cwd=tmp_path, env=activated(P2P_URL=cluster["n1"].url), check=True)
    assert (tmp_path / "results/out/train.log").read_text() == "".join(f"epoch {n}\n" for n in range(1, 6))


def test_attempt_that_cannot_load_the_newest_save_is_followed_by_one_from_the_save_before(cluster):
    job = Puppet(cluster, outputs=["out"])
    for attempt, content in enumerate(["good", "unreadable"], 1):
        job.do(job.running(attempt)[1], f"write('out/last.ckpt', {content!r}); sys.exit(1)", ends=True)
    _, folder = job.running(3)
    assert read(folder / "work") == {"out/last.ckpt": "unreadable"}
    job.do(folder, "sys.exit(1)", ends=True)
    _, folder = job.running(4)
    assert read(folder / "work") == {"out/last.ckpt": "good"}
    job.do(folder, "write('out/last.ckpt', 'better')")
    assert "older_snapshot" in [warning["code"] for warning in job.complete(folder)["warning_details"]]


@pytest.mark.quick
def test_a_declared_output_survives_its_machine_and_is_the_result(cluster):
    job = Puppet(cluster, outputs=["out", "best.pt"])
    doomed, folder = job.running(1)
    job.do(
        folder, "write('out/old.pt', 'v1'); write('best.pt', 'v1'); write('scratch', 'x'); log = open('out/log', 'w')"
    )
    job.do(folder, "os.symlink('/usr', 'out/data'); print('line', file=log, flush=True); write('out/model.pt', 'v1')")
    job.wait_for_file("out/model.pt", "v1")
    job.wait_for_file("out/log", "line\n")
    saved_at = (folder / "work/out/model.pt").stat().st_mtime_ns
    job.do(folder, "half = open('out/model.pt', 'w'); half.write('v'); half.flush()")
    doomed.destroy()
    _, folder = job.running(2)
    assert read(folder / "work") == {"out/old.pt": "v1", "out/model.pt": "v1", "best.pt": "v1", "out/log": "line\n"}
    assert (folder / "work/out/model.pt").stat().st_mtime_ns == saved_at
    job.do(folder, "os.remove('out/old.pt'); os.remove('out/data'); write('out/model.pt', 'v2')")
    record = job.complete(folder)
    assert (job.file("out/model.pt"), job.file("out/old.pt"), record["warnings"]) == ("v2", None, [])
    assert job.file("out/model.pt", "?attempt=1") == "v1"
    cluster.restore()


def test_the_output_directory_survives_a_release_but_not_a_start_from_the_beginning(cluster):
    job = Puppet(cluster)
    node, folder = job.running(1)
    job.do(folder, "write(outputs / 'best.pt', 'best')")
    assert node.request("POST", f"/jobs/{job.id}/release")[0] == 200
    _, folder = job.running(2)
    assert read(folder / "outputs") == {"best.pt": "best"}
    job.do(folder, "sys.exit(1)", ends=True)
    _, folder = job.running(3)
    assert read(folder / "outputs") == {}
    job.complete(folder)
    assert job.file("best.pt", "?attempt=1") == "best"


def test_a_crash_during_a_save_leaves_the_complete_one_before_it(cluster):
    job = Puppet(cluster)
    _, folder = job.running(1)
    job.do(folder, "write(checkpoints / 'step-1/model', 'm'); write(checkpoints / 'step-1/optimizer', 'o')")
    job.wait_for_file("step-1/optimizer", "o")
    job.do(folder, "write(checkpoints / 'step-2/model', 'm'); raise MemoryError", ends=True)
    _, folder = job.running(2)
    assert read(folder / "checkpoints") == {"step-1/model": "m", "step-1/optimizer": "o"}
    assert "step-2" in job.record["warnings"][0]
    job.do(folder, "write(checkpoints / 'final', 'f')")
    job.complete(folder)
    assert job.file("final") == "f"


def test_a_cancelled_job_leaves_its_files(cluster):
    job = Puppet(cluster, outputs=["out"])
    node, folder = job.running(1)
    job.do(folder, "write('out/model.pt', 'm')")
    assert node.request("POST", f"/jobs/{job.id}/cancel")[0] == 200
    wait_until(lambda: job.record["outputs"])
    assert (job.file("out/model.pt"), job.record["snapshot"]["final"]) == ("m", True)


def test_a_save_on_sigterm_counts_although_the_shell_around_it_is_killed(cluster):
    """The first attempt runs into its time limit. The next one completes if it finds the save."""
    saver = "trap 'sleep 0.1; echo saved > state; exit' TERM; sleep 1000 & wait"
    script = f'if [ -e state ]; then cp state "$P2P_OUTPUT_DIR"; else sh -c "{saver}"; fi; true'
    fields = {"outputs": ["state"], "timeout_seconds": 2, "max_attempts": 5, "retry_backoff_seconds": 0}
    job = cluster["n1"].submit(command=["bash", "-c", script], requires={"cpus": 0.1}, **fields)
    assert cluster["n1"].wait_for(job, "completed", "failed")["state"] == "completed"


def test_every_member_of_a_gang_is_restored_to_the_same_save(cluster, tmp_path):
    job = Puppet(cluster, outputs=["out"], nodes=2)
    folders = [job.running(1, rank)[1] for rank in range(2)]
    for rank, folder in enumerate(folders):
        job.do(folder, f"write('out/shard-{rank}.pt', 'v1'); write('out/host', 'of {rank}')")
    for rank in range(2):
        job.wait_for_file(f"out/shard-{rank}.pt", "v1", f"?rank={rank}")
    job.do(folders[1], "sys.exit(1)", ends=True)
    job.do(folders[0], "write('out/shard-0.pt', 'v2')", ends=True)
    folders = [job.running(2, rank)[1] for rank in range(2)]
    for rank, folder in enumerate(folders):
        assert read(folder / "work/out") == {"shard-0.pt": "v1", "shard-1.pt": "v1", "host": f"of {rank}"}
    for rank, folder in enumerate(folders):
        job.do(folder, f"write('out/shard-{rank}.pt', 'v2'); write('out/host', 'again')")
    record = job.complete(*folders)
    assert [job.file("out/shard-1.pt", f"?rank={rank}") for rank in range(2)] == [None, "v2"]
    assert "differ between ranks: 'out/host'" in record["warnings"][0]
    assert job.file("out/shard-1.pt", "?attempt=1&rank=1&snapshot=1") == "v1"
    Client(job.node.url).fetch(job.id, tmp_path, attempt=1)
    assert read(tmp_path)["attempt-1/out/shard-1.pt"] == "v1"
