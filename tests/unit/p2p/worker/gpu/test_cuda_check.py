"""Which failures of CUDA withhold a GPU, and which only raise an alert. The sampler calls a simulated libcuda."""

from __future__ import annotations

import signal
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p.worker.gpu import cuda_check
from p2p.worker.gpu.cuda_check import CudaCheck
from p2p.worker.gpu.devices import GpuReading, NodeGpuReading
from p2p.worker.gpu.sampler import GpuSampler
from tests.support.patience import HUNG
from tests.support.platforms.fake_cuda import FakeCuda

A, B = (f"GPU-00000000-0000-0000-0000-00000000000{n}" for n in (1, 2))
MIG = [f"MIG-00000000-0000-0000-0000-00000000000{n}" for n in (3, 4)]
TWO = NodeGpuReading(gpus=(GpuReading(uuid=A), GpuReading(uuid=B)))


@pytest.fixture
def cuda(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FakeCuda:
    monkeypatch.setenv("LD_LIBRARY_PATH", str(tmp_path))
    monkeypatch.setenv("FAKE_CUDA_DEVICE", str(tmp_path / "calls"))
    for name in ("CUDA_VISIBLE_DEVICES", "P2P_JOB_ID"):
        monkeypatch.delenv(name, raising=False)
    made = FakeCuda(tmp_path)
    made.show([A, B])
    return made


@pytest.fixture
def sampler(cuda: FakeCuda) -> Iterator[GpuSampler]:
    made = GpuSampler(lambda: TWO, probe=lambda: None, cuda=CudaCheck(), interval_seconds=3_600, deadline_seconds=HUNG)
    yield made
    made.stop()


def checked(reading: NodeGpuReading = TWO, check: CudaCheck | None = None) -> NodeGpuReading:
    check = check or CudaCheck()
    check.run_if_due(reading)
    return check.applied_to(reading)


@pytest.mark.parametrize(("code", "remedy"), [(802, "nvidia-fabricmanager"), (999, "nvidia-uvm"), (3, "/dev/nvidia")])
def test_error_of_the_machine_withholds_all_gpus(cuda, code, remedy):
    cuda.show([A, B], code)
    reading = checked()
    assert f"error {code}" in reading.error and remedy in reading.error
    assert [gpu.why for gpu in reading.gpus] == [reading.error] * 2
    assert (reading.why_unusable((B,)), reading.cuda_warning, reading.faults) == (reading.error, None, ())


def test_one_gpu_that_breaks_cuda_is_withheld_alone(cuda):
    cuda.show([A, B], init_errors={B: 999})
    reading = checked()
    assert ([gpu.healthy for gpu in reading.gpus], reading.error) == ([True, False], None)
    assert reading.why_unusable((A,)) is None and "error 999" in reading.why_unusable((A, B))


def test_gpu_that_is_already_unhealthy_does_not_count_against_the_others(cuda):
    cuda.show([A, B], init_errors={B: 999})
    reading = NodeGpuReading(gpus=(GpuReading(uuid=A), GpuReading(uuid=B, why="lost")))
    assert checked(reading) == reading


@pytest.mark.parametrize("code", [2, 34, 46, 100, 803, 804, 805, 777, -signal.SIGKILL])
def test_error_that_a_job_may_not_have_only_warns(cuda, code):
    cuda.show([A, B], code)
    reading = checked()
    assert (reading.gpus, reading.error, reading.why_unusable((A,))) == (TWO.gpus, None, None)
    assert str(code) in reading.cuda_warning


def test_machine_without_the_cuda_library_keeps_its_gpus(cuda):
    cuda.library.write_bytes(b"")  # hides a real one too
    reading = checked()
    assert (reading.gpus, reading.error) == (TWO.gpus, None)
    assert "libcuda.so.1" in reading.cuda_warning


def test_busy_gpus_in_exclusive_mode_are_healthy(cuda):
    cuda.show([A, B], errors={A: 46, B: 46})
    assert checked() == TWO


@pytest.mark.parametrize("whole", [[], [A]], ids=["no default device", "default device"])
def test_mig_instances_are_healthy(cuda, whole):
    cuda.show([*whole, *MIG])
    reading = NodeGpuReading(gpus=tuple(GpuReading(uuid=uuid, parent=A) for uuid in MIG))
    assert checked(reading) == reading


def test_gpus_that_only_the_nodes_own_variable_hides_are_healthy(cuda, monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    assert checked() == TWO


def test_hung_check_warns_and_keeps_the_previous_verdict(cuda, monkeypatch):
    cuda.show([A, B], 802)
    checked(check=(check := CudaCheck()))
    cuda.show([A, B], -signal.SIGSTOP)
    monkeypatch.setattr(cuda_check, "DEADLINE_SECONDS", 0.01)
    assert "error 802" in checked(check=check).error
    assert checked().gpus == TWO.gpus and "did not finish" in checked().cuda_warning


def test_failed_reading_does_not_clear_the_verdict(cuda):
    cuda.show([A, B], 802)
    checked(check=(check := CudaCheck()))
    checked(TWO.all_unhealthy("NVML: Unknown Error"), check)
    assert "error 802" in check.applied_to(TWO).error


def test_working_cuda_is_checked_seldom_and_failing_cuda_at_every_probe(cuda, tmp_path):
    checked(check=(check := CudaCheck()))
    cuda.show([A, B], 802)
    errors = [checked(check=check).error for _ in range(cuda_check.PROBES_PER_CHECK)]
    assert not any(errors[:-1]) and errors[-1]
    assert (tmp_path / "calls").read_text() == "cuInit\n", "one process checks all GPUs"
    cuda.show([A, B])
    assert checked(check=check) == TWO


def test_first_reading_has_the_verdict(cuda, sampler):
    cuda.show([A, B], 802)
    sampler.start()
    assert not any(gpu.healthy for gpu in sampler.reading.gpus)


def test_slow_check_does_not_delay_a_restart_for_the_whole_deadline_of_nvml(monkeypatch):
    released, finished = threading.Event(), threading.Event()

    def init_cuda(seconds):
        released.wait(HUNG)
        finished.set()
        return 0

    monkeypatch.setattr(cuda_check, "init_cuda", init_cuda)
    monkeypatch.setattr("p2p.worker.gpu.sampler.FIRST_PROBE_SECONDS", 0.01)
    sampler = GpuSampler(lambda: TWO, probe=lambda: None, cuda=CudaCheck(), deadline_seconds=3_600)
    try:
        sampler.start()
        assert not finished.is_set()
    finally:
        sampler.stop()
        released.set()


async def test_early_crash_has_cuda_checked(cuda, sampler):
    sampler.start()
    cuda.show([A, B], 802)
    assert (await sampler.read_again()).error is None
    assert "error 802" in (await sampler.read_again(probe=True)).error
