"""Reading the fake driver through the real pynvml. A process loads the library once, so each reader has its own."""

from __future__ import annotations

import contextlib
import os
import pickle
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from p2p.worker.gpu.devices import GpuReading, NodeGpuReading
from p2p.worker.gpu.health import GpuHealthTracker
from p2p.worker.gpu.nvml import NvmlReader
from p2p.worker.gpu.recordings import ReplayedLibrary
from tests.support.nodes import ROOT
from tests.support.patience import HUNG
from tests.support.platforms.fake_driver import A100, DRIVER_NOT_LOADED, H100, RESET, UNKNOWN_ERROR, FakeDriver

pytestmark = pytest.mark.system

CARDS = [H100, H100, replace(A100, mig=("3g.20gb", "2g.10gb"))]
READER = """
import pickle, sys
from p2p.worker.gpu.health import GpuHealthTracker
from p2p.worker.gpu.library import Library
from p2p.worker.gpu.nvml import NvmlReader
reader, health = NvmlReader(Library()), GpuHealthTracker()
for _ in sys.stdin:
    pickle.dump(health.judge(reader.read()), sys.stdout.buffer)
    sys.stdout.flush()
reader.close()
"""


@contextlib.contextmanager
def reader_of(driver: FakeDriver) -> Iterator[Callable[[], NodeGpuReading]]:
    def read() -> NodeGpuReading:
        os.write(process.stdin.fileno(), b"\n")
        return pickle.load(process.stdout)

    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([sys.executable, "-c", READER], env=os.environ | driver.env, cwd=ROOT, **pipes) as process:
        yield read
    assert process.returncode == 0


@pytest.fixture
def driver(tmp_path: Path) -> FakeDriver:
    return FakeDriver(tmp_path / "driver", CARDS)


@pytest.fixture
def read(driver: FakeDriver) -> Iterator[Callable[[], NodeGpuReading]]:
    with reader_of(driver) as read:
        yield read


def test_gpus_links_and_mig_instances_are_detected(driver, read):
    reading = read()
    assert (reading.driver, reading.cuda, reading.error) == ("550.54.15", "12.4", None)
    first, second, divided, *instances = driver.uuids
    assert reading.gpus[0] == GpuReading(
        uuid=first, model=H100.model, memory_mb=81_559, reserved_mb=551, compute_capability="9.0", links=(second,),
        utilization=0.0, temperature=35, watts=70.0, limit_watts=700.0, uncorrected=0, index=0,
    )  # fmt: skip
    assert [(gpu.uuid, gpu.parent, gpu.memory_mb) for gpu in reading.gpus[2:]] == [
        (instances[0], divided, 20_480),
        (instances[1], divided, 10_240),
    ]


def test_processes_are_read_with_their_memory_utilization_and_power(driver, read):
    pids = [
        driver.occupy(1, memory_mb=9_000, utilization=60, watts=300),
        driver.occupy(1, memory_mb=-500, utilization=0, watts=0, kind="graphics"),
        driver.occupy(1, memory_mb=100, utilization=1, watts=5, kind="mps"),
    ]
    gpu = read().gpus[1]
    assert (gpu.used_mb, gpu.utilization, gpu.watts) == (9_600, 61.0, 375.0)
    assert [holder[:3] for holder in gpu.holders] == [(pids[0], 9_000, 60.0), (pids[1], None, 0.0), (pids[2], 100, 1.0)]
    driver.release(1)
    assert read().gpus[1].holders == ()


def test_program_uses_its_visible_gpus_until_it_exits(driver, read):
    env = os.environ | {"CUDA_VISIBLE_DEVICES": f"1,{driver.uuids[3]}"}
    command = [driver.use_gpu, "sh", "-c", "echo; read line"]
    with subprocess.Popen(command, env=env, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as program:
        program.stdout.readline()
        assert [[holder.pid for holder in gpu.holders] for gpu in read().gpus] == [[], [program.pid], [program.pid], []]
    assert [gpu.used_mb for gpu in read().gpus] == [0, 0, 0, 0]


def test_xid_and_ecc_errors_are_attributed_to_their_gpu(driver, read):
    read()
    driver.xid(1, 48)
    driver.ecc(2)
    assert [gpu.why for gpu in read().gpus] == [
        None,
        "Xid 48: an uncorrectable (double bit) ECC error",
        *["1 new uncorrected ECC error"] * 2,
    ]


def test_request_for_a_reset_is_seen_after_a_restart_and_in_every_mig_instance(tmp_path):
    driver = FakeDriver(tmp_path / "driver", CARDS, version="580.65.06")
    driver.ask_for(1, RESET)
    driver.ask_for(2, RESET)
    with reader_of(driver) as read:
        assert [gpu.why for gpu in read().gpus] == [None, *["the driver asks for a reset"] * 3]
        driver.repair()
        assert all(gpu.healthy for gpu in read().gpus)


def test_driver_without_recovery_actions_has_healthy_gpus(read):
    assert [(gpu.recovery, gpu.why) for gpu in read().gpus] == [(0, None)] * 4


def test_lost_gpus_keep_their_uuids(driver, read):
    read()
    driver.lose(0)
    driver.lose(1, UNKNOWN_ERROR)
    assert [(gpu.uuid, gpu.why) for gpu in read().gpus[:3]] == [
        (driver.uuids[0], "NVML: GPU is lost"),
        (driver.uuids[1], "NVML: Unknown Error"),
        (driver.uuids[3], None),
    ]


def test_only_new_processes_see_a_driver_upgrade(driver, read):
    read()
    driver.upgrade_driver()
    assert read().error is None
    with reader_of(driver) as read_in_new_process:
        assert "version mismatch" in read_in_new_process().error


@pytest.mark.parametrize("version", ["550.54.15", "580.65.06"])
def test_recording_reads_like_the_library(tmp_path, version):
    driver = FakeDriver(tmp_path / "driver", CARDS, version=version)
    driver.occupy(0)
    driver.ask_for(1, RESET)
    path = tmp_path / "recording.json"
    command = [sys.executable, "-m", "p2p.worker.nvml"]
    path.write_bytes(subprocess.check_output(command, env=os.environ | driver.env, cwd=ROOT, timeout=HUNG))
    with reader_of(driver) as read:
        assert GpuHealthTracker().judge(NvmlReader(ReplayedLibrary(path)).read()) == read()


def test_unloaded_driver_is_an_error(driver, read):
    driver.upgrade_driver(DRIVER_NOT_LOADED)
    assert read().error == "NVML: Driver Not Loaded"
