"""GPUs on a real node, with NVML replayed from a recording that the tests modify. tests/runbook covers idle jobs and
processes left behind by finished ones."""

from __future__ import annotations

import json
import shutil
import signal
import sys
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.cluster.crashes import job_processes
from tests.support.nodes import ROOT, NodeProcess, wait_until
from tests.support.platforms.gpus import HAS_GPU

MIB = 1 << 20
FIRST, SECOND = (f"GPU-11111111-2222-3333-4444-55555555550{n}" for n in (1, 2))
SETTINGS = {
    "work": {"gpu_sample_seconds": 0.2, "gpu_deadline_seconds": 1, "gpu_memory_policy": "kill"},
    "queue": {"lease_seconds": 600, "heartbeat_seconds": 0.2},
    "alerts": {"calm_seconds": 0},
}


class GpuNode(NodeProcess):
    """A node with a recording of two H100s. A foreign process holds 20,000 MB of the second."""

    def __init__(self, folder: Path) -> None:
        self.recording = folder / "recording.json"
        resources = folder / "resources.yaml"
        resources.write_text(yaml.safe_dump({"cpus": 16, "memory_mb": 16_000, "fixture": self.recording.name}))
        super().__init__(folder, ["--no-populate", "--resources", str(resources)], SETTINGS)
        self.reset()

    def reset(self) -> None:
        staged = self.recording.with_suffix(".new")  # the node must never read half a recording
        shutil.copy(ROOT / "tests/data/nvml/two_h100.json", staged)
        staged.replace(self.recording)

    def change(self, how: Callable[[dict[str, Any]], object]) -> None:
        body = json.loads(self.recording.read_text())
        how(body)
        staged = self.recording.with_suffix(".new")
        staged.write_text(json.dumps(body))
        staged.replace(self.recording)

    def hold(self, gpu: int, *held: tuple[int, int], use: int = 0) -> None:
        """Make the given (pid, MB) pairs the only processes on this GPU."""

        def apply(body: dict[str, Any]) -> None:
            device = body["devices"][gpu]
            used = sum(memory for _, memory in held) * MIB
            memory = device["nvmlDeviceGetMemoryInfo_v2"]
            memory.update(used=used, free=memory["total"] - memory["reserved"] - used)
            device["nvmlDeviceGetComputeRunningProcesses"] = [
                {"pid": pid, "usedGpuMemory": mb * MIB} for pid, mb in held
            ]
            device["nvmlDeviceGetUtilizationRates"] = {"gpu": use, "memory": 0}
            device["nvmlDeviceGetProcessUtilization"] = {"error": 6}

        self.change(apply)


@pytest.fixture(scope="module")
def gpu_node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[GpuNode]:
    made = GpuNode(tmp_path_factory.mktemp("rig"))
    try:
        made.start()
        yield made
    finally:
        made.destroy()


@pytest.fixture
def node(gpu_node: GpuNode) -> Iterator[GpuNode]:
    """The node. Its queue and GPUs are reset at teardown."""
    yield gpu_node
    assert gpu_node.request("POST", "/work_queue/clear", {"include_running": True})[0] == 200
    gpu_node.reset()
    wait_until(lambda: [gpu["free_mb"] for gpu in gpus(gpu_node)] == [81_008, 61_008])


def gpus(node: NodeProcess) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = me(node)["resources"]["gpus"]
    return found


def me(node: NodeProcess) -> dict[str, Any]:
    status, told = node.request("GET", "/nodes")
    assert status == 200, told
    return dict(told["nodes"].get("n1", {}))


def threads_of(node: NodeProcess) -> int:
    assert node.process is not None
    return len(list(Path(f"/proc/{node.process.pid}/task").iterdir()))


def log(node: NodeProcess) -> str:
    return (node.logs / "coordination.log").read_text()


def test_every_node_shows_the_current_state_of_each_gpu(node: GpuNode, tmp_path: Path) -> None:
    first, second = gpus(node)
    assert first["uuid"] == FIRST
    assert (first["free_mb"], first["utilization"], first["temperature"], first["processes"]) == (81_008, 0.0, 44, 0)
    assert (second["free_mb"], second["utilization"], second["processes"], second["healthy"]) == (61_008, 97.0, 1, True)
    assert second["holders"] == [{"pid": 2_000_000_001, "name": None, "memory_mb": 20_000, "job": None}]
    assert node.status()["peers"]["n1"]["resources"]["gpus"] == gpus(node)
    told = json.dumps(node.request("GET", "/peer/capabilities"))
    assert FIRST in told
    assert "utilization" not in told, "it would be sent to every node every few seconds"
    other = NodeProcess(tmp_path, ["--no-populate", "--no-worker", "--no-voter", "--peers", node.address], node_id="n2")
    try:
        other.start()
        wait_until(lambda: me(other).get("gpu_free_gb") == (81_008 + 61_008) // 1024)
        assert me(other)["gpu_use"] == 50
        wait_until(lambda: me(other)["resources"])  # they are fetched after gossip has announced them
        assert [(gpu["uuid"], gpu["healthy"]) for gpu in gpus(other)] == [(FIRST, True), (SECOND, True)]
        node.hold(0, (2_000_000_009, 1_000), use=33)
        wait_until(lambda: (gpus(node)[0]["free_mb"], gpus(node)[0]["utilization"]) == (80_008, 33.0))
    finally:
        other.destroy()


def test_memory_held_by_foreign_processes_is_not_granted(node: GpuNode) -> None:
    needs = {"gpus": 1, "gpu_share": 0.9, "gpu_memory_mb": 70_000, "cpus": 1}
    jobs = [node.submit(command=["sleep", "600"], requires=needs) for _ in range(2)]
    node.wait_for(jobs[0], "running")
    wait_until(lambda: "the largest free is 61008 MB" in node.job(jobs[1]).get("why_pending", ""))
    node.hold(1)
    assert node.wait_for(jobs[1], "running")["attempt"] == 1


def test_job_that_exceeds_its_memory_on_a_shared_gpu_is_killed(node: GpuNode) -> None:
    requires = {"gpus": 1, "gpu_memory_mb": 10_000, "gpu_share": 0.5}
    greedy = node.submit(command=["sleep", "600"], requires=requires, max_attempts=1)
    node.wait_for(greedy, "running")
    wait_until(lambda: any(gpu["free_mb"] in (71_008, 51_008) for gpu in gpus(node)))
    place = next(n for n, gpu in enumerate(gpus(node)) if gpu["free_mb"] in (71_008, 51_008))
    (process,) = job_processes(node, greedy)
    node.hold(place, (process.pid, 9_000))
    wait_until(lambda: gpus(node)[place]["used_mb"] == 9_000)
    assert gpus(node)[place]["free_mb"] == 71_008, "it uses what it was granted, and leaves the rest"
    assert [(held["name"], held["job"]) for held in gpus(node)[place]["holders"]] == [("sleep", greedy)]
    node.hold(place, (process.pid, 12_000))
    record = node.wait_for(greedy, "failed")
    assert "it used 12000 MB of GPU" in record["error"]
    assert "was granted 10000 MB" in record["error"]
    wait_until(lambda: f"ALERT_RAISED alert=gpu_memory_{greedy}.1" in log(node))


def test_hung_nvml_blocks_nothing_and_gpus_recover(node: GpuNode) -> None:
    """While NVML hangs, the node stops, starts and runs jobs that need no GPU."""
    threads = threads_of(node)
    node.change(lambda body: body.update(hangs=True))
    wait_until(lambda: [(gpu["healthy"], gpu["free_mb"]) for gpu in gpus(node)] == [(False, 0), (False, 0)])
    wait_until(lambda: "ALERT_RAISED alert=gpu_error" in log(node))
    wants_one = node.submit(command=["true"], requires={"gpus": 1})
    for _ in range(5):
        node.wait_for(node.submit(command=["true"]), "completed")
    assert threads_of(node) <= threads + 4, "threads pile up"
    assert node.kill(signal.SIGTERM) == 0
    node.start()
    assert (gpus(node), me(node)["resources"]["gpu_error"]) == ([], "NVML has not responded for over 1 s")
    node.wait_for(node.submit(command=["true"]), "completed")
    assert node.job(wants_one)["state"] == "pending"
    node.change(lambda body: body.update(hangs=False))
    node.wait_for(wants_one, "completed")
    wait_until(lambda: "ALERT_CLEARED alert=gpu_error" in log(node))


def test_gpu_with_a_fatal_xid_gets_no_job_and_reports_the_reason(gpu_node: GpuNode) -> None:
    """Must be the last test on this node, because the Xid is remembered until a restart."""
    gpu_node.hold(1)
    gpu_node.change(lambda body: body["devices"][0].update(xids=[79]))
    wait_until(lambda: not gpus(gpu_node)[0]["healthy"])
    assert gpus(gpu_node)[0]["why"] == "Xid 79: it has fallen off the bus"
    job = gpu_node.submit(command=["sh", "-c", "echo $CUDA_VISIBLE_DEVICES > gpu"], requires={"gpus": 1})
    gpu_node.wait_for(job, "completed")
    assert (gpu_node.data / f"jobs/{job}.1/gpu").read_text().strip() == SECOND
    wait_until(lambda: f"ALERT_RAISED alert=gpu_unhealthy_{FIRST}" in log(gpu_node))


# -- with a real GPU ---------------------------------------------------------------------------------------------------

WORK = """
import ctypes, os, pathlib, time
pathlib.Path("gpu").write_text(os.environ["CUDA_VISIBLE_DEVICES"])
cuda = ctypes.CDLL("libcuda.so.1")
device, context, memory = ctypes.c_int(), ctypes.c_void_p(), ctypes.c_uint64()
for code in (
    cuda.cuInit(0), cuda.cuDeviceGet(ctypes.byref(device), 0), cuda.cuCtxCreate_v2(ctypes.byref(context), 0, device),
    cuda.cuMemAlloc_v2(ctypes.byref(memory), ctypes.c_size_t(2 << 30)),
):
    assert code == 0, code
while not pathlib.Path("idle").exists():
    for n in range(200):
        cuda.cuMemsetD8_v2(memory, n % 256, ctypes.c_size_t(2 << 30))
    cuda.cuCtxSynchronize()
time.sleep(600)
"""


@pytest.mark.skipif(not HAS_GPU, reason="NVML finds no GPU on this machine")
def test_a_job_on_a_gpu_of_this_machine(start_node: Callable[..., NodeProcess]) -> None:
    """The job's memory is measured, GPU work counts as activity, and an idle GPU is reported as a stall."""
    node = start_node(
        "--no-populate",
        work={"gpu_sample_seconds": 0.5},
        queue={"lease_seconds": 5, "heartbeat_seconds": 0.2},
        reaper={"gpu_idle_seconds": 5},
        health={"interval_seconds": 0.2},
    )
    idle = {gpu["uuid"]: gpu for gpu in gpus(node)}
    job = node.submit(
        command=[sys.executable, "-c", WORK], requires={"gpus": 1, "gpu_memory_mb": 1_000, "gpu_share": 0.5, "cpus": 1}
    )
    chosen = node.data / f"jobs/{job}.1/gpu"
    before = idle[wait_until(lambda: chosen.exists() and chosen.read_text())]

    def mine() -> dict[str, Any]:
        return next(gpu for gpu in gpus(node) if gpu["uuid"] == before["uuid"])

    wait_until(lambda: mine()["used_mb"] - before["used_mb"] >= 2_000)
    assert before["free_mb"] - mine()["free_mb"] >= 2_000, "it uses more than it declared"
    if mine()["utilization"] is None:
        return  # a MIG instance reports no utilization, which does not count against the job
    wait_until(lambda: mine()["utilization"] >= 50)
    time.sleep(6)
    assert node.request("GET", "/work_queue_status")[1]["stalled"] == 0
    (node.data / f"jobs/{job}.1/idle").touch()
    wait_until(lambda: node.request("GET", "/work_queue_status")[1]["stalled"] == 1)
    node.request("POST", f"/jobs/{job}/cancel")
    wait_until(lambda: mine()["used_mb"] - before["used_mb"] < 1_000)
