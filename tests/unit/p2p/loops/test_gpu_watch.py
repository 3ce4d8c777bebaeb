"""The GPU watch loop: its alerts and capacity reports, and which processes it kills."""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from coordination.alerts import AlertBook
from coordination.events import EventBus
from coordination.leader.term.rounds import WorkerCapacity
from coordination.scheduling.fit import Offer
from p2p.loops import gpu_watch
from p2p.loops.gpu_watch import GpuWatchLoop
from p2p.runner.protocol import ActivitySample, AttemptReport
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.attempt.phases import Phase
from p2p.worker.gpu.accounting import identify
from p2p.worker.gpu.devices import Fault, GpuMemoryHolder, GpuReading, NodeGpuReading, ProcessInfo
from p2p.worker.lifecycle.results import result_of
from p2p.worker.to_leader import activity
from p2p.worker.to_leader.activity import activity_of, gpu_use_of
from p2p.worker.to_leader.heartbeats import _warning_of
from tests.support.patience import HUNG
from tests.unit.p2p.loops.test_worker_pull import pull_loop

GPU = GpuReading(uuid="G1", model="NVIDIA A40", memory_mb=46_000, utilization=0.0)


class FakeDispatcher:
    def __init__(self) -> None:
        self.told: list[WorkerCapacity] = []

    def update_capacity(self, room: WorkerCapacity) -> None:
        self.told.append(room)


class Runner:
    connected = True

    def __init__(self) -> None:
        self.stopped: list[tuple[str, str]] = []

    async def stop(self, job: str, attempt: int, *, reason: str, grace_seconds: float, signal: int = 0) -> None:
        self.stopped.append((job, reason))

    async def kill(self, job: str, attempt: int, *, reason: str, error: str) -> None:
        self.stopped.append((job, reason))


class GpuNode:
    """A worker that is in sync with its runner, and its GPU watch loop."""

    def __init__(self, folder: Path, policy: Any = "warn") -> None:
        self.bus, self.dispatcher, self.runner = EventBus(), FakeDispatcher(), Runner()
        self.alerts = AlertBook(self.bus)
        self.reading = NodeGpuReading(gpus=(GPU,))
        self.place = Allocations("n1", Offer(node="n1", cpus=8), folder, 4, gpus=lambda: self.reading)
        self.worker = pull_loop(self.dispatcher, self.place, self.runner, heartbeat_seconds=5)
        self.worker._synced = True
        self.loop = GpuWatchLoop(
            self.worker, lambda: self.reading, self.alerts, lambda: 1_000, policy=policy, interval_seconds=3_600
        )

    def job(self, name: str, **requires: Any) -> LocalJob:
        asked = {"gpus": 1, "gpu_memory_mb": 10_000, **requires}
        job = self.place.add({"id": name, "attempt": 1, "requires": asked, "gpus": ["G1"], "grace_seconds": 1})
        job.phase = Phase.RUNNING
        return job

    def hold(self, *holders: GpuMemoryHolder) -> None:
        self.reading = NodeGpuReading(gpus=(replace(GPU, holders=holders),))

    @property
    def standing(self) -> dict[str, str]:
        return {alert["alert"]: alert["message"] for alert in self.alerts.standing()}


def of(job: LocalJob, pid: int, memory_mb: int) -> GpuMemoryHolder:
    return GpuMemoryHolder(pid, memory_mb, None, ProcessInfo(1, pid, "python", job.id, job.attempt, str(job.folder)))


@pytest.fixture
def node(tmp_path: Path) -> GpuNode:
    return GpuNode(tmp_path)


async def test_unhealthy_gpu_raises_one_alert_that_clears_on_recovery(node: GpuNode) -> None:
    node.reading = NodeGpuReading(gpus=(replace(GPU, why="Xid 79: it has fallen off the bus"),))
    for _ in range(3):
        await node.loop.run_once()
    assert node.standing == {
        "gpu_unhealthy_G1": "GPU G1 (NVIDIA A40) is not offered: Xid 79: it has fallen off the bus"
    }
    node.reading = NodeGpuReading(gpus=(GPU,))
    await node.loop.run_once()
    assert [event.type for _, event in node.bus.tail()] == ["ALERT_RAISED", "ALERT_CLEARED"]


async def test_hung_nvml_raises_one_alert_for_all_gpus(node: GpuNode) -> None:
    node.reading = NodeGpuReading(gpus=(GPU,)).all_unhealthy("NVML has not responded for over 10 s")
    await node.loop.run_once()
    assert list(node.standing) == ["gpu_error"]


async def test_error_of_a_cuda_library_raises_an_alert(node: GpuNode) -> None:
    node.reading = NodeGpuReading(gpus=(GPU,), cuda_warning="cuInit failed with error 803")
    await node.loop.run_once()
    assert list(node.standing) == ["gpu_cuda"] and "error 803" in node.standing["gpu_cuda"]


async def test_loop_reports_nothing_before_the_first_sample(node: GpuNode) -> None:
    node.reading = NodeGpuReading(sampled=False)
    await node.loop.run_once()
    assert (node.standing, node.dispatcher.told) == ({}, [])


async def test_leader_is_notified_when_free_capacity_changes(node: GpuNode) -> None:
    for _ in range(3):
        await node.loop.run_once()
    assert [room.free.gpus[0].memory_free_mb for room in node.dispatcher.told] == [46_000]
    node.reading = NodeGpuReading(gpus=(replace(GPU, used_mb=100, utilization=40.0),))
    await node.loop.run_once()
    assert len(node.dispatcher.told) == 1, "small changes are not reported"
    node.reading = NodeGpuReading(gpus=(replace(GPU, used_mb=20_000),))
    await node.loop.run_once()
    assert [room.free.gpus[0].memory_free_mb for room in node.dispatcher.told] == [46_000, 26_000]
    node.reading = NodeGpuReading(gpus=(replace(GPU, used_mb=20_000, why="Xid 79"),))
    await node.loop.run_once()
    assert not node.dispatcher.told[-1].free.gpus[0].healthy


async def test_gpu_memory_alert_is_active_while_a_job_exceeds_its_grant(node: GpuNode) -> None:
    job = node.job("greedy", gpu_share=0.5)
    node.hold(of(job, 7, 12_000))
    await node.loop.run_once()
    assert "it used 12000 MB of GPU G1, and was granted 10000 MB" in node.standing["gpu_memory_greedy.1"]
    assert node.runner.stopped == []
    node.hold(of(job, 7, 9_000))
    await node.loop.run_once()
    assert node.standing == {}


async def test_kill_policy_stops_the_attempt_once_with_the_reason(tmp_path: Path) -> None:
    node = GpuNode(tmp_path, policy="kill")
    job = node.job("greedy", gpu_share=0.5)
    node.job("modest", gpu_share=0.5)
    node.hold(of(job, 7, 12_000))
    for _ in range(3):
        await node.loop.run_once()
    assert node.runner.stopped == [("greedy", "gpu_memory")]
    report = AttemptReport(job="greedy", attempt=1, state="exited", started_ms=1, signal=15, reason="gpu_memory",
                           error="gpu_memory: killed by SIGTERM")  # fmt: skip
    done = result_of(node.place, report, job)
    assert done.error is not None
    assert done.error.startswith("gpu_memory: killed by SIGTERM: it used 12000 MB of GPU G1")
    assert (done.ok, done.cause, done.retryable) == (False, "gpu_memory", True)
    by_itself = report._replace(reason="exit", exit_code=0, signal=None, error=None)
    assert result_of(node.place, by_itself, job).error is None


# -- leftover processes of finished jobs -------------------------------------------------------------------------------

STUBBORN = (
    "import signal, time; signal.signal(signal.SIGTERM, signal.SIG_IGN); print('up', flush=True); time.sleep(600)"
)
MILD = "import time; print('up', flush=True); time.sleep(600)"


class Processes:
    def __init__(self) -> None:
        self.all: list[subprocess.Popen[bytes]] = []

    def start(self, script: str, **marks: str) -> subprocess.Popen[bytes]:
        environment = {k: v for k, v in os.environ.items() if not k.startswith("P2P_")}
        process = subprocess.Popen(
            [sys.executable, "-c", script], env={**environment, **marks}, stdout=subprocess.PIPE, start_new_session=True
        )
        self.all.append(process)
        assert process.stdout is not None
        process.stdout.readline()
        return process


@pytest.fixture
def processes(monkeypatch: pytest.MonkeyPatch) -> Iterator[Processes]:
    monkeypatch.setattr(gpu_watch, "RUNNER_SECONDS", 0.05)
    monkeypatch.setattr(gpu_watch, "GRACE_SECONDS", 0.2)
    made = Processes()
    yield made
    for process in made.all:
        process.kill()
        process.communicate()


def marks(node: GpuNode, job: str, attempt: int = 1, folder: Path | None = None) -> dict[str, str]:
    where = (folder or node.place.folder) / f"{job}.{attempt}"
    return {"P2P_JOB_ID": job, "P2P_ATTEMPT": str(attempt), "P2P_JOB_DIR": str(where)}


def holding(process: subprocess.Popen[bytes]) -> GpuMemoryHolder:
    return GpuMemoryHolder(process.pid, 1_000, None, identify(process.pid))


async def turns(node: GpuNode, until: Any) -> None:
    async with asyncio.timeout(HUNG):
        while not until():
            await node.loop.run_once()
            await asyncio.sleep(0.02)


async def test_leftovers_are_killed_and_foreign_processes_are_not(
    node: GpuNode, processes: Processes, tmp_path: Path
) -> None:
    mild = processes.start(MILD, **marks(node, "gone"))
    stubborn = processes.start(STUBBORN, **marks(node, "gone", 2))
    elsewhere = processes.start(MILD, **marks(node, "gone", folder=tmp_path / "another-node/jobs"))
    stranger = processes.start(MILD)
    running = node.job("running")
    own = processes.start(MILD, **marks(node, "running"))
    spared = [elsewhere, stranger, own]
    node.hold(*map(holding, [mild, stubborn, *spared]))
    seen: set[str] = set()

    def both_gone() -> bool:
        seen.update(node.standing)
        return mild.poll() is not None and stubborn.poll() is not None

    await turns(node, both_gone)
    assert (mild.returncode, stubborn.returncode) == (-signal.SIGTERM, -signal.SIGKILL)
    assert seen == {"gpu_leftovers"}
    assert [process.poll() for process in spared] == [None] * 3
    assert node.loop.stats["leftovers_ended"] == 2
    assert not running.ended
    node.hold(*map(holding, spared))
    await node.loop.run_once()
    assert node.standing == {}


async def test_nothing_is_killed_before_the_worker_is_in_sync_with_the_runner(
    node: GpuNode, processes: Processes
) -> None:
    """After a restart there are no allocations until the runner reports, so every running job looks finished."""
    process = processes.start(MILD, **marks(node, "runs-from-before"))
    node.hold(holding(process))
    node.worker._synced = False
    for _ in range(10):
        await node.loop.run_once()
        await asyncio.sleep(0.02)
    assert process.poll() is None
    node.worker._synced = True
    await turns(node, lambda: process.poll() is not None)


async def test_reused_pid_is_not_signalled(node: GpuNode, processes: Processes) -> None:
    process = processes.start(MILD, **marks(node, "gone"))
    held = holding(process)
    assert held.process is not None
    node.hold(held._replace(process=held.process._replace(start=held.process.start - 1)))
    for _ in range(20):
        await node.loop.run_once()
        await asyncio.sleep(0.02)
    assert process.poll() is None
    assert node.loop.stats["leftovers_ended"] == 0


# -- cancellation ------------------------------------------------------------------------------------------------------


async def test_loop_survives_repeated_starts_and_cancellations(node: GpuNode) -> None:
    for _ in range(30):
        task = asyncio.create_task(node.loop.run())
        await asyncio.sleep(0)
        node.loop.poke()
        await asyncio.sleep(0)
        task.cancel()
        assert (await asyncio.wait([task], timeout=HUNG))[0]
    assert not node.loop.is_running


# -- job activity ------------------------------------------------------------------------------------------------------


def sample(cpu_seconds: float, output: int = 0) -> ActivitySample:
    return ActivitySample(
        job="j", attempt=1, cpu_seconds=cpu_seconds, rss_mb=1, stdout_bytes=output, stderr_bytes=0, progress_mtime_ms=0
    )


@pytest.mark.parametrize(
    ("use", "busy"), [(None, True), (0.0, False), (4.9, False), (5.0, True), (97.0, True)],
    ids=["unknown", "idle", "nearly idle", "works", "works hard"],
)  # fmt: skip
async def test_gpu_job_is_busy_if_its_gpus_are(node: GpuNode, use: float | None, busy: bool) -> None:
    job = node.job("j")
    node.reading = NodeGpuReading(gpus=(replace(GPU, utilization=use),))
    told = gpu_use_of(node.place)
    assert activity_of(job, sample(0), None, told.get(job.key)).busy is busy
    assert activity_of(job, None, None, told.get(job.key)).busy is busy


async def test_gpu_job_that_spins_on_one_core_counts_as_inactive(
    node: GpuNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    job = node.job("j")
    at = [100.0]
    monkeypatch.setattr(activity.time, "monotonic", lambda: at[0])
    told = []
    for n in range(4):
        told.append(activity_of(job, sample(5.0 * n), None, 0.0).cpu_seconds)
        at[0] += 5
    assert told == [0, 0, 0, 0]
    assert activity_of(job, sample(55.0), None, 0.0).cpu_seconds > 30, "many busy cores count as activity"


async def test_job_without_gpus_is_judged_by_its_cpu_time(node: GpuNode) -> None:
    job = node.place.add({"id": "j", "attempt": 1, "requires": {}})
    signs = activity_of(job, sample(3.5, output=7), None, None)
    assert (signs.busy, signs.cpu_seconds, signs.output_bytes) == (False, 3.5, 7)


async def test_failed_gpu_kills_all_its_jobs_except_an_interactive_one(node: GpuNode) -> None:
    for name in ("first", "second", "stopping", "shell"):
        node.job(name, gpu_share=0.25)
    node.place.jobs["stopping", 1].enter(Phase.STOPPING)
    node.place.jobs["shell", 1].spec.interactive = True
    fault = Fault(("G1",), "GPU G1 failed", 0.0, is_fatal=False)
    node.reading = NodeGpuReading(gpus=(GPU,), faults=(fault,))
    await node.loop.run_once()
    assert node.runner.stopped == []
    node.reading = NodeGpuReading(gpus=(GPU,), faults=(fault._replace(is_fatal=True),))
    await node.loop.run_once()
    assert node.runner.stopped == [(name, "gpu_failed") for name in ("first", "second", "stopping")]
    assert _warning_of(node.place.jobs["shell", 1])["message"].startswith("GPU G1 failed. Save your work")
