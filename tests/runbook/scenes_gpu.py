"""The scenes of CLUSTER_GPU_STUCK.md. See `scenes`.

The two GPUs come from a recording, which scenes modify while the node runs. Everything else is real.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import yaml

from tests.runbook.deployment import NODE_ID, Deployment
from tests.runbook.fleet import START
from tests.runbook.pages import Steps
from tests.runbook.scenes import ACTIVE, Scene, leap, run_jobs
from tests.support.nodes import ROOT, wait_until
from tests.support.patience import HUNG

SCENES: dict[str, Scene] = {}
FIRST, SECOND = (f"GPU-11111111-2222-3333-4444-55555555550{n}" for n in (1, 2))
MIB = 1 << 20
SETTINGS: dict[str, Any] = {
    "resources": "config/resources.yaml",
    "work": {"gpu_sample_seconds": 0.1, "gpu_deadline_seconds": 1},
}
HOLD = "import time; print('up', flush=True); time.sleep(600)"


def scene(section: str) -> Callable[[Scene], Scene]:
    def register(function: Scene) -> Scene:
        assert section not in SCENES, section
        SCENES[section] = function
        return function

    return register


# -- faults ------------------------------------------------------------------------------------------------------------


def begin(d: Deployment, *, ago: float = 0.0) -> None:
    """Start a node with the recorded GPUs, all idle and free."""
    config = d.project / "config"
    shutil.copy(ROOT / "tests/data/nvml/two_h100.json", config / "gpus.json")
    (config / "resources.yaml").write_text(yaml.safe_dump({"cpus": 16, "memory_mb": 16_000, "fixture": "gpus.json"}))
    for gpu in (0, 1):
        hold(d, gpu)
    d.start(ago=ago)


def change(d: Deployment, how: Callable[[dict[str, Any]], object]) -> None:
    path = d.project / "config/gpus.json"
    body = json.loads(path.read_text())
    how(body)
    staged = path.with_suffix(".new")
    staged.write_text(json.dumps(body))
    staged.replace(path)


def hold(d: Deployment, gpu: int, *held: tuple[int, int], use: int = 0) -> None:
    def apply(body: dict[str, Any]) -> None:
        device = body["devices"][gpu]
        used = sum(memory for _, memory in held) * MIB
        memory = device["nvmlDeviceGetMemoryInfo_v2"]
        memory.update(used=used, free=memory["total"] - memory["reserved"] - used)
        device["nvmlDeviceGetComputeRunningProcesses"] = [{"pid": pid, "usedGpuMemory": mb * MIB} for pid, mb in held]
        device["nvmlDeviceGetUtilizationRates"] = {"gpu": use, "memory": 0}
        device["nvmlDeviceGetProcessUtilization"] = {"error": 6}

    change(d, apply)


def gpus(d: Deployment) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = d.ask("/nodes")["nodes"][NODE_ID]["resources"]["gpus"]
    return found


def log(d: Deployment) -> str:
    return (d.project / "logs/coordination.log").read_text()


@contextlib.contextmanager
def process(d: Deployment, **marks: str) -> Iterator[subprocess.Popen[bytes]]:
    """Start a process for the recording to list as holding a GPU."""
    environment = {"PATH": os.environ["PATH"], **marks}
    with subprocess.Popen(
        [sys.executable, "-c", HOLD], env=environment, stdout=subprocess.PIPE, start_new_session=True
    ) as made:
        assert made.stdout is not None
        made.stdout.readline()
        try:
            yield made
        finally:
            made.kill()


def idle_job(d: Deployment, does: str = "exec sleep 600") -> str:
    """Return a GPU job that has been inactive for twenty minutes, beside an active job."""
    begin(d, ago=1_200)
    script = f"echo started; echo 'waiting for rank 3' >&2; {does}"
    job = run_jobs(d, 1, "sh", "-c", script, requires={"gpus": 1, "cpus": 1})[0]
    run_jobs(d, 1, *ACTIVE, requires={"cpus": 1})
    wait_until(lambda: d.job(job).get("last_sign_of_life_seconds", 0) > 0.5)

    def told() -> bool:
        return {row["id"] for row in d.ask("/work_queue/stuck?threshold_seconds=600")["jobs"]} == {job}

    with leap(d):
        wait_until(told)
    return job


# -- the sections -----------------------------------------------------------------------------------------------------


@scene("List the GPUs")
def list_the_gpus(d: Deployment) -> Steps:
    job = idle_job(d)
    change(d, lambda body: body["devices"][1].update(xids=[79]))
    wait_until(lambda: "WORK_STALLED" in log(d) and "alert=gpu_unhealthy" in log(d))
    done = yield
    assert re.search(rf"^{NODE_ID} .* {job} ", done.output, re.MULTILINE)
    assert re.search(rf"^{NODE_ID} .* unhealthy +Xid 79", done.output, re.MULTILINE)
    assert f"ALERT_RAISED alert=gpu_unhealthy_{SECOND}" in done.output
    assert "its GPUs idle below 5 %" in done.output
    assert re.search(r"temperature.: 44", json.dumps(d.ask("/status")["peers"][NODE_ID]["resources"]["gpus"]))


@scene("A job holds an idle GPU")
def a_job_does_nothing(d: Deployment) -> Steps:
    job = idle_job(d, "while :; do :; done")
    wait_until(lambda: d.queue()["stalled"] == 1)
    d.environment["JOB"] = job
    done = yield
    assert re.search(rf"^{job} .* its GPUs idle below 5 %", done.output, re.MULTILINE), done.output
    assert "started" in done.output
    assert "waiting for rank 3" in done.output
    yield
    record = d.wait_for(job, "running")
    wait_until(lambda: d.job(job)["attempt"] == 2)
    record = d.job(job)
    assert record["failed_attempts"] == 0
    assert "released: gpu_idle" in [step["reason"] for step in record["history"]]
    assert d.queue()["stalled"] == 0


@scene("Memory held by other programs")
def foreign_memory(d: Deployment) -> Steps:
    begin(d)
    waits = d.submit("true", requires={"gpus": 2, "gpu_memory_mb": 70_000})
    d.wait_for(waits, "completed")
    with process(d) as other:
        hold(d, 1, (other.pid, 14_000), (2_000_000_001, 10_000))
        wait_until(lambda: gpus(d)[1]["free_mb"] == 57_008)
        waits = d.submit("true", requires={"gpus": 2, "gpu_memory_mb": 70_000})
        done = yield
        assert re.search(rf"not a job .* pid {other.pid} ", done.output), done.output
        assert "pid 2000000001 " in done.output
        assert other.poll() is None
        assert d.job(waits)["state"] == "pending"
    hold(d, 1)
    d.wait_for(waits, "completed")


@scene("Processes left by a finished job")
def left_behind(d: Deployment) -> Steps:
    begin(d)
    folder = (d.project / "data" / NODE_ID / "jobs").resolve() / "gone.1"
    with process(d, P2P_JOB_ID="gone", P2P_ATTEMPT="1", P2P_JOB_DIR=str(folder)) as left:
        hold(d, 0, (left.pid, 30_000))
        wait_until(lambda: "which has ended: sending it" in (d.project / "logs/p2p.log").read_text())
        wait_until(lambda: "alert=gpu_leftovers" in log(d))
        done = yield
        assert f"process {left.pid} (" in done.output
        assert "sending it SIGTERM" in done.output
        assert left.wait(HUNG) == -signal.SIGTERM
        hold(d, 0)
        wait_until(lambda: "ALERT_CLEARED alert=gpu_leftovers" in log(d))
    wait_until(lambda: gpus(d)[0]["free_mb"] == 81_008)


@scene("An unhealthy GPU")
def not_offered(d: Deployment) -> Steps:
    begin(d)
    change(d, lambda body: body["devices"][0].update(xids=[109]))
    wait_until(lambda: not gpus(d)[0]["healthy"])
    both = d.submit("true", requires={"gpus": 2})
    job = d.run_for(2, requires={"gpus": 1})
    done = yield
    assert "Xid 109: a context switch timed out" in done.output
    yield
    assert (d.job(job)["state"], d.job(job)["attempt"]) == ("completed", 1), "the drain waited for the job"
    change(d, lambda body: body["devices"][0].update(xids=[]))  # the effect of the reset
    d.kill(signal.SIGTERM)
    d.shell(START)

    def draining() -> bool:
        with contextlib.suppress(OSError):
            return bool(d.request("GET", "/ready")[1].get("reason") == "draining")
        return False

    wait_until(draining)
    assert d.job(both)["state"] == "pending", "the drain survives the restart"
    done = yield
    assert "unhealthy" not in done.output
    d.wait_for(both, "completed")


@scene("NVML does not respond")
def nvml_hangs(d: Deployment) -> Steps:
    begin(d)
    change(d, lambda body: body.update(hangs=True))
    wait_until(lambda: "alert=gpu_error" in log(d))
    d.wait_for(d.submit("true"), "completed")
    done = yield
    assert "gpu_error" in done.output and "NVML has not responded for over 1 s" in done.output
    change(d, lambda body: body.update(hangs=False))
    wait_until(lambda: "ALERT_CLEARED alert=gpu_error" in log(d))
    d.wait_for(d.submit("true", requires={"gpus": 2}), "completed")


@scene("A job exceeds its GPU memory")
def takes_more(d: Deployment) -> Steps:
    begin(d)

    def greedy() -> str:
        job = run_jobs(d, 1, "sh", "-c", "echo $$ > pid; exec sleep 600", max_attempts=1,
                       requires={"gpus": 1, "gpu_memory_mb": 10_000, "gpu_share": 0.5})[0]  # fmt: skip
        file = d.project / "data" / NODE_ID / "jobs" / f"{job}.1/pid"
        pid = int(wait_until(lambda: file.exists() and file.read_text().strip()))
        own = place(pid)  # before the excess is shown, because the node may then kill the process
        for gpu in (0, 1):
            hold(d, gpu, *([(pid, 15_000)] if gpu == own else []))
        wait_until(lambda: f"ALERT_RAISED alert=gpu_memory_{job}.1" in log(d))
        return str(job)

    def place(pid: int) -> int:
        visible = wait_until(Path(f"/proc/{pid}/environ").read_bytes)  # it is empty during an exec
        return 0 if FIRST.encode() in visible else 1

    job = greedy()
    done = yield
    assert f"job {job}: it used 15000 MB of GPU" in done.output
    assert d.job(job)["state"] == "running"
    d.order(f"/jobs/{job}/cancel")
    yield
    os.kill(d.node_pid, signal.SIGTERM)
    wait_until(lambda: not d.ready())
    for gpu in (0, 1):
        hold(d, gpu)
    d.settings["work"] |= SETTINGS["work"]
    d.write_settings()
    d.start()
    record = d.wait_for(greedy(), "failed")
    assert "it used 15000 MB of GPU" in record["error"]
    assert "was granted 10000 MB" in record["error"]


@scene("Jobs wait for GPUs")
def jobs_wait(d: Deployment) -> Steps:
    begin(d)
    job = d.submit("true", requires={"gpus": 1, "gpu_memory_mb": 81_559})
    wait_until(lambda: "81008 MB" in d.job(job)["why_pending"])
    d.environment["JOB"] = job
    done = yield
    assert "81008 MB" in done.output
