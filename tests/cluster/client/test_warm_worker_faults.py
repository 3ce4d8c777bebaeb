"""No call of an executor is lost when workers and nodes fail."""

from __future__ import annotations

import os
import signal
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from pathlib import Path
from typing import Any

import pytest
import yaml

from p2p import Client
from p2p.client.warm import worker_job
from tests.support.nodes import NEVER, QUICK, ClusterProcesses, NodeProcess, wait_until

HIDDEN = "n4"  # the only worker; it accepts no connections


@pytest.fixture(scope="module")
def voters_and_worker(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ClusterProcesses]:
    folder = tmp_path_factory.mktemp("cluster")
    (folder / "resources.yaml").write_text(yaml.safe_dump({"cpus": 8}))
    settings = {**QUICK, "queue": {"lease_seconds": 600, "heartbeat_seconds": 1}}
    settings["placement"] = {"preempt_after_seconds": 0.5}
    with ClusterProcesses(folder, 3, settings=settings) as cluster:
        cluster.flags = ["--no-populate", "--peers", cluster.peers()]
        cluster.make(HIDDEN, "--advertise", "none", "--resources", str(folder / "resources.yaml"))
        yield cluster.start("n1", "n2", "n3", voters=3).start(HIDDEN)


@pytest.fixture
def cluster(voters_and_worker: ClusterProcesses) -> Iterator[ClusterProcesses]:
    yield voters_and_worker
    voters_and_worker.restore()
    # A worker that has lost its program would keep its cores for a minute.
    client_of(*voters_and_worker.all[:3]).connection.post("/work_queue/clear", {"include_running": True})


def client_of(*nodes: NodeProcess, **fields: Any) -> Client:
    return Client([node.url for node in nodes], working_dir=None, **fields)


class Gated:
    """A call that records the pid of its supervisor each time it starts, and returns when the gate opens."""

    def __init__(self, folder: Path) -> None:
        self._starts, self._gate = folder / "starts", folder / "gate"

    def function(self) -> Callable[[], str]:
        starts, gate = self._starts, self._gate

        def call() -> str:
            with starts.open("a") as file:
                print(os.getppid(), file=file)
            while not gate.exists():
                time.sleep(0.2)
            return "done"

        return call

    def starts(self) -> list[int]:
        return [*map(int, self._starts.read_text().split())] if self._starts.exists() else []

    def finish(self, call: Future[str]) -> int:
        """Returns how often the call has started."""
        self._gate.touch()
        assert call.result(NEVER) == "done"
        return len(self.starts())


@pytest.mark.parametrize(
    "victim",  # a frozen node is only noticed after long timeouts
    ["leader", "entry", "own", pytest.param("frozen entry", marks=pytest.mark.campaign("crashes"))],
)
def test_call_runs_once_although_a_node_dies(cluster: ClusterProcesses, tmp_path: Path, victim: str) -> None:
    leader = cluster.leader()
    entry, other = (node for node in cluster.all if node not in (leader, cluster[HIDDEN]))
    gated = Gated(tmp_path)
    with client_of(entry, other, max_attempts=1).executor(1) as pool:
        call, later = pool.submit(gated.function()), pool.submit(abs, -1)
        wait_until(gated.starts)
        if victim == "frozen entry":
            entry.freeze()
        else:
            {"leader": leader, "entry": entry, "own": cluster[HIDDEN]}[victim].kill()
        if victim == "own":
            (tmp_path / "gate").touch()  # the result is ready while the node is down
            cluster[HIDDEN].start()
        assert (gated.finish(call), later.result(NEVER)) == (1, 1)


def test_call_runs_again_after_kill_9_of_its_worker(cluster: ClusterProcesses, tmp_path: Path) -> None:
    gated = Gated(tmp_path)
    with client_of(cluster["n1"]).executor(1) as pool:
        call = pool.submit(gated.function())
        os.killpg(os.getpgid(wait_until(gated.starts)[0]), signal.SIGKILL)
        assert gated.finish(call) == 2


def test_death_of_an_idle_worker_costs_no_attempt(cluster: ClusterProcesses) -> None:
    with client_of(cluster["n1"], max_attempts=1).executor(1) as pool:
        first = pool.submit(os.getppid)
        os.kill(first.result(NEVER), signal.SIGKILL)
        cluster["n1"].wait_for(first.job, "failed")
        assert pool.submit(abs, -1).result(NEVER) == 1


@pytest.mark.parametrize("cause", ["preemption", "drain"])
def test_preemption_and_drain_cost_no_attempt(cluster: ClusterProcesses, tmp_path: Path, cause: str) -> None:
    gated, client = Gated(tmp_path), client_of(cluster["n1"], max_attempts=1, cpus=8)
    with client.executor(priority=0) as pool:
        call = pool.submit(gated.function())
        wait_until(gated.starts)
        if cause == "preemption":
            client.submit(["true"], priority=100).result(2 * NEVER)
        else:
            client.connection.post(f"/nodes/{HIDDEN}/drain", {"deadline_seconds": 0})
            wait_until(lambda: not call.running())
            client.connection.post(f"/nodes/{HIDDEN}/undrain", {})
        assert gated.finish(call) == 2


def test_call_resumes_from_its_checkpoint(cluster: ClusterProcesses) -> None:
    def resume() -> str:
        saved = Path(os.environ["P2P_JOB_DIR"], "checkpoint.json")
        if not saved.exists():
            saved.write_text("1")
            os._exit(9)
        return saved.read_text()

    with client_of(cluster["n1"], retry_backoff_seconds=0).executor() as pool:
        assert pool.submit(resume).result(NEVER) == "1"


@pytest.mark.campaign("crashes")
def test_seventy_workers_share_one_tunnel(cluster: ClusterProcesses, tmp_path: Path) -> None:
    gated = Gated(tmp_path)
    with client_of(cluster["n2"], cpus=0.1).executor(70) as pool:
        calls = [pool.submit(gated.function()) for _ in range(70)]
        wait_until(lambda: len(gated.starts()) == 70, seconds=3 * NEVER)
        assert {gated.finish(call) for call in calls} == {70}


@pytest.mark.campaign("variants")
def test_calls_run_as_jobs_if_workers_cannot_be_reached(
    cluster: ClusterProcesses, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(worker_job, "GONE_SECONDS", 0.1)
    monkeypatch.setattr(worker_job.WorkerJob, "connect", lambda *_: None)
    with client_of(cluster["n1"], lost_after_seconds=1).executor(initializer=os.putenv, initargs=("SET", "1")) as pool:
        assert list(pool.map(os.system, ['exit "$SET"'] * 3, timeout=NEVER)) == [256] * 3
    assert "without warm workers" in caplog.text
