"""Which processes wait for a stuck GPU, where NVML reports less than usual."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from p2p.runner.linux.processes import read_stat
from p2p.worker.gpu.accounting import GpuGrant
from p2p.worker.gpu.devices import GpuMemoryHolder, GpuReading, NodeGpuReading, ProcessInfo
from p2p.worker.hangs import samples
from p2p.worker.hangs.activity import ProcessActivity
from p2p.worker.hangs.probes import waits_for_gpu
from p2p.worker.hangs.samples import GpuSample, JobSample

OF_HOST = 2_000_000_000
WITH_THREAD = """
import sys, threading
def run():
    with open("/proc/thread-self/comm", "w") as name:
        name.write(sys.argv[1])
    print(flush=True)
    sys.stdin.read()
threading.Thread(target=run).start()
"""


@pytest.fixture(scope="module")
def job() -> Iterator[tuple[int, int]]:
    """The pids of a trainer, which has the thread of a CUDA context, and of a data loader."""
    command, pipes = [sys.executable, "-c", WITH_THREAD], {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (
        subprocess.Popen([*command, "cuda-EvtHandlr"], **pipes) as trainer,
        subprocess.Popen([*command, "pt_data_worker"], **pipes) as loader,
    ):
        assert trainer.stdout.readline() and loader.stdout.readline()
        yield trainer.pid, loader.pid


def waiting(pids: tuple[int, ...], *gpus: GpuSample) -> list[bool]:
    earlier = JobSample(0.0, {}, {}, tuple(gpu._replace(watts=350.0) for gpu in gpus))
    now = samples.take(map(read_stat, pids), gpus)
    activity = ProcessActivity([earlier], [now._replace(at=1.0), now._replace(at=2.0)])
    return [waits_for_gpu(activity, pid) for pid in pids]


def stuck(*pids: int) -> GpuSample:
    return GpuSample(100.0, 70.0, 400.0, frozenset(pids))


@pytest.mark.parametrize(
    ("earlier", "silent", "state"),
    [(45, (22, 23), "stuck"), (45, (44, 45), "works"), (45, (45, 45), "works"), (45, (16, 26), "works"),
     (None, (22, 22), "works")],
)  # fmt: skip
def test_gpu_without_a_power_limit_is_compared_with_its_earlier_draw(earlier, silent, state) -> None:
    taken = [JobSample(at, {}, {}, (GpuSample(96.0, watts),)) for at, watts in enumerate((earlier, *silent))]
    assert ProcessActivity(taken[:1], taken[1:]).gpus == [state]


def test_process_with_a_cuda_context_is_matched_to_a_pid_of_another_namespace(job) -> None:
    assert waiting(job, stuck(OF_HOST)) == [True, False]


@pytest.mark.parametrize(
    "gpus",
    [[stuck(OF_HOST, OF_HOST + 1)], [stuck(OF_HOST), GpuSample(0.0)], [stuck()]],
    ids=["another process uses the GPU", "it may use an idle GPU", "NVML lists no process"],
)
def test_no_process_is_matched_by_a_guess(job, gpus) -> None:
    assert waiting(job, *gpus) == [False, False]


def test_job_under_mps_is_not_blamed_for_a_kernel_that_may_be_of_another_client(job) -> None:
    server = GpuMemoryHolder(1, 30, 100.0, ProcessInfo(1, 1, "nvidia-cuda-mps"))
    own = GpuMemoryHolder(job[0], 900, 0.0, ProcessInfo(1, job[0], "python"))
    gpu = GpuReading(uuid="G", utilization=100.0, watts=70.0, limit_watts=400.0, holders=(server, own))
    (sample,) = samples.gpus_of(GpuGrant(("a", 1), ("G",), 0, 0.5, job[0], Path()), NodeGpuReading(gpus=(gpu,)))
    assert sample.percent == 100.0 and waiting(job, sample) == [False, False]
