"""Which faults kill the jobs on a GPU. test_devices.py covers which GPUs are offered."""

from __future__ import annotations

from dataclasses import replace

import pytest

from p2p.worker.gpu.devices import GpuReading, NodeGpuReading
from p2p.worker.gpu.health import RECENT_SECONDS, GpuHealthTracker

G1, G2 = GpuReading(uuid="G1", model="A100", uncorrected=0), GpuReading(uuid="G2", model="A100", uncorrected=0)
MIG = GpuReading(uuid="M1", parent="G1", uncorrected=0)


def failing(gpu, code):
    return GpuReading(uuid=gpu.uuid, model=gpu.model, fault=f"NVML: error {code}", fault_code=code)


def faults(*readings, of="G1"):
    """The job's fault after each reading. The readings are ten seconds apart, and are tuples of GPUs or errors."""
    health = GpuHealthTracker()
    made = (
        NodeGpuReading(error=reading) if isinstance(reading, str) else NodeGpuReading(gpus=reading)
        for reading in readings
    )
    return [health.judge(reading, 10.0 * n).fault_of((of,)) for n, reading in enumerate(made)]


def kills(*readings, of="G1"):
    return [bool(fault and fault.is_fatal) for fault in faults(*readings, of=of)]


def test_fatal_xid_kills_immediately_and_dates_the_fault_after_the_last_healthy_reading():
    *_, fault, still = faults((G1,), (G1,), (replace(G1, xids=(79,)),), "NVML: Unknown Error")
    assert fault == still == (("G1",), "GPU G1 (A100) failed: Xid 79: it has fallen off the bus", 10.0, True)


@pytest.mark.parametrize(
    "bad",
    [
        (failing(G1, 15),),
        (failing(G1, 16),),
        (failing(G1, 999), G2),
        (G2,),
        (replace(G1, uncorrected=1),),
        (replace(G1, recovery=1),),
        (replace(G1, recovery=6),),
    ],
    ids=["lost", "needs a reset", "unknown error", "not listed", "ECC", "asks for a reset", "asks for a bus reset"],
)
def test_other_faults_kill_once_they_are_confirmed(bad):
    assert kills((G1,), bad, bad) == [False, False, True]


@pytest.mark.parametrize(
    "readings",
    [
        [(failing(G1, 15), G2), (G1, G2), (failing(G1, 15), G2)],
        [(failing(G1, 10), G2)] * 3,
        [(failing(G1, 999), failing(G2, 999))] * 3,
        [()] * 3,
        ["NVML: Driver/library version mismatch"] * 3,
        [(replace(G1, xids=(13, 31, 43, 45)), G2)] * 3,
        [(G1, replace(failing(G2, 15), xids=(79,)))] * 3,
        [(replace(G1, xids=(48,), uncorrected=1), G2), *[(replace(G1, xids=(94,), uncorrected=1), G2)] * 2],
    ],
    ids=["transient", "slow", "all fail", "none listed", "mismatch", "application", "another GPU", "contained"],
)
def test_job_that_may_be_healthy_is_not_killed(readings):
    assert not any(kills((G1, G2), *readings))


@pytest.mark.parametrize("action", [2, 3, 4, 7, 99], ids=["reboot", "drain P2P", "drain", "system reboot", "unknown"])
def test_recovery_action_that_jobs_may_outlive_withholds_the_gpu_and_kills_nothing(action):
    bad = (replace(G1, recovery=action),)
    assert GpuHealthTracker().judge(NodeGpuReading(gpus=bad)).gpus[0].why.startswith("the driver asks for ")
    assert not any(kills((G1,), bad, bad, bad))


@pytest.mark.parametrize("action", [0, 5], ids=["none", "IMEX domain"])
def test_nvlink_error_that_needs_no_recovery_of_the_gpu_leaves_it_healthy(action):
    gpu = replace(G1, xids=(145, 149, 154), recovery=action)
    assert GpuHealthTracker().judge(NodeGpuReading(gpus=(gpu,))).gpus[0].healthy


def test_mig_instance_fails_with_its_gpu_but_not_with_the_memory_of_another_instance():
    assert kills((MIG,), (failing(G1, 15),), (failing(G1, 15),), of="M1") == [False, False, True]
    hit = replace(MIG, uncorrected=1, xids=(48, 109))
    assert kills((MIG,), (hit,), (hit,), (replace(hit, xids=(95,)),), of="M1") == [False, False, False, True]


def test_fault_that_a_job_has_outlived_does_not_explain_its_later_crash():
    assert 10 < RECENT_SECONDS < 20
    assert list(map(bool, faults((G1,), *[(failing(G1, 10),)] * 3))) == [False, True, True, False]


def test_gpu_that_was_lost_before_the_node_started_is_matched_to_its_job():
    lost = (failing(GpuReading(uuid="GPU-at-index-0"), 15), G2)
    assert kills(lost, lost) == [False, True]
    assert kills(lost, lost, of="G2") == [False, False]
    assert kills((G2,), (G2,)) == [False, False], "the node may have been restarted with other GPUs"


def test_gpu_that_answers_after_the_node_started_leaves_no_lost_twin():
    health = GpuHealthTracker()
    health.judge(NodeGpuReading(gpus=(failing(GpuReading(uuid="GPU-at-index-0"), 999), G2)))
    assert health.judge(NodeGpuReading(gpus=(G1, G2))).gpus == (G1, G2)
