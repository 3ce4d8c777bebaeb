"""Jobs on a real node whose GPUs or driver fail. The node reads them through pynvml, from the fake driver."""

from __future__ import annotations

import sys
from contextlib import contextmanager

import pytest

from tests.support.nodes import NodeProcess, wait_until
from tests.support.platforms.fake_driver import H100, RESET, FakeDriver

# The first attempt saves and waits. It saves garbage on SIGTERM, and before it runs `next`. A retry prints its state.
TRAINER = """
cd "$P2P_CHECKPOINT_DIR"
if [ "$P2P_ATTEMPT" != 1 ]; then cat model.pt "$P2P_JOB_DIR/checkpoint.json"; exit 0; fi
spoil() { echo garbage > model.pt; echo '"garbage"' > "$P2P_JOB_DIR/checkpoint.json"; }
trap 'spoil; exit 1' TERM
echo good > model.pt
until [ -s "$P2P_JOB_DIR/next" ]; do sleep 0.05; done
spoil
. "$P2P_JOB_DIR/next"
"""
OPENS_CUDA = (sys.executable, "-c", "import ctypes; raise SystemExit(ctypes.CDLL('libcuda.so.1').cuInit(0) != 0)")


@contextmanager
def gpu_node(folder, gpus, sample_seconds):
    driver = FakeDriver(folder / "driver", [H100] * gpus, version="580.65.06")
    settings = {"work": {"gpu_sample_seconds": sample_seconds}, "alerts": {"calm_seconds": 0}}
    node = NodeProcess(folder, ["--no-populate"], settings)
    node.environment |= driver.env
    try:
        node.start()
        yield node, driver
    finally:
        node.destroy()


@pytest.fixture(scope="module")
def watchful(tmp_path_factory):
    with gpu_node(tmp_path_factory.mktemp("watchful"), 3, 0.2) as made:
        yield made


@pytest.fixture(scope="module")
def slow(tmp_path_factory):
    """A node that notices no fault by itself during a test."""
    with gpu_node(tmp_path_factory.mktemp("slow"), 2, 60) as made:
        yield made


def submit(node, *command, **fields):
    return node.submit(command=list(command), requires={"gpus": 1, "cpus": 0.1}, **fields)


def start_trainer(node):
    """Returns the job and its GPU, once its save is in a snapshot."""
    job = submit(node, "sh", "-c", TRAINER, grace_seconds=600)
    wait_until(lambda: node.job(job).get("snapshot"))
    return job, node.job(job)["gpus"][0]


def check_resumed(node, job, gpu):
    record = node.wait_for(job, "completed", "failed", "waiting")
    assert (record["state"], record["attempt"]) == ("completed", 2)
    assert "retry: gpu_failed" in [row["reason"] for row in record["history"]]
    assert (node.data / f"jobs/{job}.2/stdout").read_text() == "good\n"
    assert record["gpus"] != [gpu]
    assert record["checkpoint"] is None


def alerts(node):
    return (node.logs / "coordination.log").read_text()


def test_job_on_a_lost_gpu_continues_on_another_from_its_last_good_save(watchful):
    node, driver = watchful
    neighbour = submit(node, "sleep", "600")
    job, gpu = start_trainer(node)
    driver.xid(node.wait_for(neighbour, "running")["gpus"][0], 31)
    driver.lose(gpu)
    check_resumed(node, job, gpu)
    wait_until(lambda: f"GPU {gpu} (NVIDIA H100 80GB HBM3) failed: Xid 79: it has fallen off the bus" in alerts(node))
    assert (node.job(neighbour)["state"], node.job(neighbour)["attempt"]) == ("running", 1)
    node.request("POST", f"/jobs/{neighbour}/cancel")
    driver.repair()


def test_gpus_are_withheld_while_new_processes_cannot_open_the_driver(watchful):
    node, driver = watchful
    running = submit(node, "sleep", "600")
    node.wait_for(running, "running")
    driver.upgrade_driver()
    wait_until(lambda: "ALERT_RAISED alert=gpu_error" in alerts(node))
    assert "Reboot the machine if its driver was upgraded" in alerts(node)
    waiting = submit(node, driver.use_gpu, "true")
    wait_until(lambda: "n1 does not offer 3 of its GPUs" in node.job(waiting).get("why_pending", ""))
    assert "new processes cannot open the NVIDIA driver" in node.job(waiting)["why_pending"]
    driver.repair()
    assert node.wait_for(waiting, "completed")["attempt"] == 1
    assert (node.job(running)["state"], node.job(running)["attempt"]) == ("running", 1)
    node.request("POST", f"/jobs/{running}/cancel")


def test_job_that_crashes_before_the_next_reading_is_retried_on_another_gpu(slow):
    node, driver = slow
    job, gpu = start_trainer(node)
    driver.xid(gpu, 95)
    (node.data / f"jobs/{job}.1/next").write_text("echo CUDA error >&2; exit 1")
    check_resumed(node, job, gpu)
    wait_until(lambda: "failed: Xid 95: an uncontained memory error: exit code 1: CUDA error" in alerts(node))


@pytest.mark.campaign("crashes")
def test_garbage_that_a_running_job_saves_before_the_next_reading_is_in_no_snapshot(tmp_path):
    with gpu_node(tmp_path, 2, 60) as (node, driver):
        job, gpu = start_trainer(node)
        driver.ecc(gpu)
        (node.data / f"jobs/{job}.1/next").write_text("sleep 600")
        check_resumed(node, job, gpu)


@pytest.mark.campaign("variants")
def test_job_that_fails_early_after_a_driver_upgrade_is_not_blamed(slow):
    node, driver = slow
    own_fault = submit(node, "false", max_attempts=1)
    assert node.wait_for(own_fault, "failed")["reason"] == "exit"
    driver.upgrade_driver()
    job = submit(node, driver.use_gpu, "true")
    record = wait_until(lambda: (record := node.job(job))["error"] and record)
    assert (record["state"], record["reason"]) == ("pending", "retry: gpu_failed")
    assert record["error"].startswith("new processes cannot open the NVIDIA driver (")
    node.request("POST", f"/jobs/{job}/cancel")
    driver.repair()


def reasons(node):
    return [gpu["why"] for gpu in node.request("GET", "/gpus")[1]["gpus"]]


def test_gpu_that_needs_a_reset_loses_its_job_and_is_withheld_after_a_restart(tmp_path):
    with gpu_node(tmp_path, 2, 0.2) as (node, driver):
        job, gpu = start_trainer(node)
        driver.xid(gpu, 149)
        driver.ask_for(gpu, RESET)
        check_resumed(node, job, gpu)
        node.kill()
        node.start()
        assert reasons(node) == ["the driver asks for a reset" if uuid == gpu else None for uuid in driver.uuids]


@pytest.mark.campaign("variants")
def test_gpus_are_withheld_while_fabric_manager_is_down_but_not_for_an_error_of_a_library(tmp_path):
    with gpu_node(tmp_path, 2, 0.2) as (node, driver):
        driver.cuda.show(driver.uuids, 802)
        node.kill()
        node.start()
        assert all("start nvidia-fabricmanager" in (why or "") for why in reasons(node))
        waiting = submit(node, "true")
        wait_until(lambda: "SYSTEM_NOT_READY" in node.job(waiting).get("why_pending", ""))
        wait_until(lambda: "ALERT_RAISED alert=gpu_error" in alerts(node))
        driver.cuda.show(driver.uuids, 803)
        assert node.wait_for(waiting, "completed")["attempt"] == 1
        wait_until(lambda: "ALERT_RAISED alert=gpu_cuda" in alerts(node))
        driver.repair()
        wait_until(lambda: "ALERT_CLEARED alert=gpu_cuda" in alerts(node))


@pytest.mark.campaign("variants")
def test_job_that_fails_early_because_cuda_cannot_open_its_gpu_is_not_blamed(tmp_path):
    with gpu_node(tmp_path, 1, 60) as (node, driver):
        driver.cuda.show(driver.uuids, 802)
        job = submit(node, *OPENS_CUDA)
        record = wait_until(lambda: (record := node.job(job))["error"] and record)
        assert (record["state"], record["reason"]) == ("pending", "retry: gpu_failed")
        assert "start nvidia-fabricmanager" in record["error"]
