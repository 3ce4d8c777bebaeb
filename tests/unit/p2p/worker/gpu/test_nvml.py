"""Reading NVML: from recordings, and from the real library if present."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from p2p.worker.gpu.devices import GpuMemoryHolder, GpuReading, NodeGpuReading
from p2p.worker.gpu.health import GpuHealthTracker
from p2p.worker.gpu.library import Library, NvmlAbsent
from p2p.worker.gpu.nvml import NvmlReader
from p2p.worker.gpu.occupants import computing
from p2p.worker.gpu.recordings import RecordingLibrary, ReplayedLibrary, main, record
from tests.support.nodes import ROOT, wait_until
from tests.support.platforms.gpus import HAS_GPU

pytestmark = pytest.mark.system

DATA = ROOT / "tests/data/nvml"
FIRST, SECOND = (f"GPU-11111111-2222-3333-4444-55555555550{n}" for n in (1, 2))
READINGS = sorted(path.name for path in DATA.glob("*.json"))

Change = Callable[[Callable[[dict[str, Any]], object]], None]


@pytest.fixture
def recording(tmp_path: Path) -> Path:
    path = tmp_path / "recording.json"
    shutil.copy(DATA / "two_h100.json", path)
    return path


@pytest.fixture
def change(recording: Path) -> Change:
    def apply(how: Callable[[dict[str, Any]], object]) -> None:
        body = json.loads(recording.read_text())
        how(body)
        staged = recording.with_suffix(".new")
        staged.write_text(json.dumps(body))
        staged.replace(recording)

    return apply


def read(name: str) -> dict[str, GpuReading]:
    reading = NvmlReader(ReplayedLibrary(DATA / name)).read()
    assert reading.error is None
    return {gpu.uuid: gpu for gpu in reading.gpus}


def test_two_gpus_are_read_with_all_fields() -> None:
    reading = NvmlReader(ReplayedLibrary(DATA / "two_h100.json")).read()
    assert (reading.driver, reading.cuda) == ("550.54.15", "12.4")
    idle, busy = reading.gpus
    assert idle == GpuReading(
        uuid=FIRST, model="NVIDIA H100 80GB HBM3", memory_mb=81_559, reserved_mb=551, compute_capability="9.0",
        numa_node=0, links=(SECOND,), utilization=0.0, temperature=44, uncorrected=0, index=0,
    )  # fmt: skip
    assert busy.index == 1
    assert (busy.used_mb, busy.utilization, busy.processes) == (20_000, 97.0, 1)
    assert busy.holders == (GpuMemoryHolder(2_000_000_001, 20_000, 96.0),)
    assert (busy.numa_node, busy.links) == (1, (FIRST,))


def test_mig_instances_are_offered_in_place_of_their_gpu() -> None:
    gpus = list(read("a100_mig.json").values())
    assert [gpu.uuid[:4] for gpu in gpus] == ["MIG-", "MIG-"]
    assert {gpu.model for gpu in gpus} == {"NVIDIA A100-SXM4-40GB MIG 3g.20gb"}
    assert {(gpu.memory_mb, gpu.compute_capability, gpu.temperature, gpu.uncorrected) for gpu in gpus} == {
        (19_968, "8.0", 31, 0)
    }
    assert {gpu.parent for gpu in gpus} == {"GPU-aaaaaaaa-0000-0000-0000-000000000001"}
    assert gpus[1].holders == (GpuMemoryHolder(2_000_000_002, None),), (
        "a MIG instance does not report memory per process"
    )
    assert gpus[1].used_mb == 5_013
    assert gpus[0].utilization is None
    assert {gpu.index for gpu in gpus} == {None}


@pytest.mark.parametrize(
    ("driver", "name", "alone"),
    [
        ("550.54.15", "NVIDIA A100-SXM4-40GB MIG 3g.20gb", True),
        ("570.124.06", "NVIDIA A100-SXM4-40GB MIG 3g.20gb", False),
        ("570.124.06", "NVIDIA A100-SXM4-40GB MIG 1c.3g.20gb", True),
        ({"error": 999}, "NVIDIA A100-SXM4-40GB MIG 3g.20gb", True),
    ],
    ids=["older driver", "newer driver", "a part of an instance", "unknown driver"],
)
def test_whether_a_process_sees_a_mig_instance_beside_others(
    recording: Path, change: Change, driver: object, name: str, alone: bool
) -> None:
    shutil.copy(DATA / "a100_mig.json", recording)

    def rename(body: dict[str, Any]) -> None:
        body["nvmlSystemGetDriverVersion"] = driver
        for part in body["devices"][0]["mig"]:
            part["nvmlDeviceGetName"] = name

    change(rename)
    assert [offer.alone for offer in NvmlReader(ReplayedLibrary(recording)).read().offers()] == [alone, alone]


def test_old_driver_is_read_through_older_functions() -> None:
    (gpu,) = read("rtx_4090_old_driver.json").values()
    assert (gpu.memory_mb, gpu.reserved_mb, gpu.used_mb, gpu.utilization) == (24_564, 0, 1_400, 3.0)
    assert (gpu.uncorrected, gpu.links, gpu.numa_node) == (None, (), -1)
    assert gpu.holders == (GpuMemoryHolder(2_000_000_003, 900, kind="graphics"),)


@pytest.mark.parametrize("answer", [{"error": 3}, {"total": 0, "free": 0, "used": 0}], ids=["not supported", "none"])
def test_gpu_with_unified_memory_reports_the_machines_memory(
    recording: Path, change: Change, answer: dict[str, int]
) -> None:
    shutil.copy(DATA / "gb10.json", recording)
    change(lambda body: body["devices"][0].update(nvmlDeviceGetMemoryInfo_v2=answer))
    (gpu,) = NvmlReader(ReplayedLibrary(recording)).read().gpus
    assert (gpu.fault, gpu.memory_mb, gpu.reserved_mb, gpu.used_mb) == (None, 124_610, 0, 8_822)


def test_mig_instance_without_memory_info_is_a_fault(recording: Path, change: Change) -> None:
    shutil.copy(DATA / "a100_mig.json", recording)
    change(lambda body: body["devices"][0]["mig"][0].pop("nvmlDeviceGetMemoryInfo_v2"))
    assert all(gpu.fault for gpu in NvmlReader(ReplayedLibrary(recording)).read().gpus)


def test_gpu_without_a_pci_address_is_healthy() -> None:
    (gpu,) = read("jetson_orin.json").values()
    assert (gpu.fault, gpu.model, gpu.memory_mb, gpu.index, gpu.numa_node) == (None, "Orin (nvgpu)", 62_840, 0, -1)


def test_invalid_utilization_samples_are_ignored(recording: Path, change: Change) -> None:
    samples = [{"pid": 0, "smUtil": 0, "timeStamp": 0}, {"pid": 7, "smUtil": 32_767, "timeStamp": 1 << 62}]
    change(lambda body: body["devices"][1].update(nvmlDeviceGetProcessUtilization=samples))
    reader = NvmlReader(ReplayedLibrary(recording))
    busy = reader.read().gpus[1]
    assert (busy.holders, busy.utilization) == ((GpuMemoryHolder(2_000_000_001, 20_000),), 97.0)
    later = {"nvmlDeviceGetProcessUtilization(0)": [{"pid": 2_000_000_001, "smUtil": 90, "timeStamp": 5}]}
    change(lambda body: body["devices"][1].update(later))
    assert reader.read().gpus[1].holders[0].utilization == 90.0, "an invalid time does not hide later samples"


NEEDED = ("nvmlDeviceGetUUID", "nvmlDeviceGetName")
OPTIONAL = [name for name in json.loads((DATA / "two_h100.json").read_text())["devices"][0] if name not in NEEDED]


@pytest.mark.parametrize("question", [name for name in OPTIONAL if name.startswith("nvml")])
def test_failed_optional_query_leaves_the_gpu_healthy(recording: Path, change: Change, question: str) -> None:
    def fail(body: dict[str, Any]) -> None:
        device = body["devices"][0]
        device.setdefault("nvmlDeviceGetMemoryInfo", device["nvmlDeviceGetMemoryInfo_v2"])
        device[question] = {"error": 999, "text": "Unknown Error"}

    change(fail)
    assert [gpu.fault for gpu in NvmlReader(ReplayedLibrary(recording)).read().gpus] == [None, None]


def test_gpu_that_is_its_own_numa_node_uses_the_kernels_affinity(recording: Path, change: Change) -> None:
    change(lambda body: [device.update(nvmlDeviceGetNumaNodeId=8 + n) for n, device in enumerate(body["devices"])])
    assert [gpu.numa_node for gpu in NvmlReader(ReplayedLibrary(recording)).read().gpus] == [0, 1]


def test_page_cache_does_not_occupy_a_gpu_that_is_a_numa_node(recording: Path, change: Change) -> None:
    memory = {"total": 96 << 30, "free": 30 << 30}
    change(lambda body: [device.update(nvmlDeviceGetMemoryInfo_v2=memory) for device in body["devices"]])
    change(lambda body: body["devices"][0].update(nvmlDeviceGetNumaNodeId=0))
    gpus = NvmlReader(ReplayedLibrary(recording)).read().gpus
    assert [any(occupant.holder is None for occupant in computing(gpu)) for gpu in gpus] == [False, True]


def test_gpu_in_mig_mode_without_instances_is_not_lost(recording: Path, change: Change) -> None:
    reader, health = NvmlReader(ReplayedLibrary(recording)), GpuHealthTracker()
    assert len(health.judge(reader.read()).gpus) == 2
    change(lambda body: body["devices"][0].update(nvmlDeviceGetMigMode=[1, 1], nvmlDeviceGetMaxMigDeviceCount=7))
    assert [(gpu.uuid, gpu.why) for gpu in health.judge(reader.read()).gpus] == [(SECOND, None)]


def test_gpus_behind_an_nvswitch_are_all_peers(recording: Path, change: Change) -> None:
    def rewire(body: dict[str, Any]) -> None:
        for device in body["devices"]:
            device["nvmlDeviceGetNvLinkRemoteDeviceType(0)"] = 2
            device["nvmlDeviceGetNvLinkRemotePciInfo(0)"] = {"busId": "00000000:C1:00.0"}

    change(rewire)
    assert [gpu.links for gpu in NvmlReader(ReplayedLibrary(recording)).read().gpus] == [(SECOND,), (FIRST,)]


def test_xid_is_reported_once_and_for_all_mig_instances(recording: Path, change: Change) -> None:
    reader = NvmlReader(ReplayedLibrary(recording))
    assert [gpu.xids for gpu in reader.read().gpus] == [(), ()]
    change(lambda body: body["devices"][1].update(xids=[79]))
    assert [gpu.xids for gpu in reader.read().gpus] == [(), (79,)]
    assert [gpu.xids for gpu in reader.read().gpus] == [(), ()]
    shutil.copy(DATA / "a100_mig.json", recording)
    change(lambda body: body["devices"][0].update(xids=[95]))
    assert [gpu.xids for gpu in NvmlReader(ReplayedLibrary(recording)).read().gpus] == [(95,), (95,)]


@pytest.mark.parametrize("question", ["nvmlDeviceGetHandleByIndex", "nvmlDeviceGetUUID", "nvmlDeviceGetMemoryInfo_v2"])
def test_a_lost_gpu_keeps_its_name_and_does_not_hide_the_others(recording: Path, change: Change, question: str) -> None:
    reader = NvmlReader(ReplayedLibrary(recording))
    reader.read()
    change(lambda body: body["devices"][0].update({question: {"error": 15, "text": "GPU is lost"}}))
    lost, other = reader.read().gpus
    assert (lost.uuid, lost.fault, lost.model) == (FIRST, "NVML: GPU is lost", "NVIDIA H100 80GB HBM3")
    assert other.fault is None


def test_gpu_lost_before_the_first_reading_is_listed(recording: Path, change: Change) -> None:
    change(lambda body: body["devices"][0].update({"nvmlDeviceGetHandleByIndex": {"error": 15}}))
    lost, _ = GpuHealthTracker().judge(NvmlReader(ReplayedLibrary(recording)).read()).gpus
    assert (lost.uuid, lost.healthy) == ("GPU-at-index-0", False)


def test_nvml_is_reopened_after_a_global_failure(recording: Path, change: Change) -> None:
    reader = NvmlReader(ReplayedLibrary(recording))
    reader.read()
    change(lambda body: body.update({"nvmlDeviceGetCount": {"error": 18, "text": "Driver/library version mismatch"}}))
    assert reader.read() == NodeGpuReading(error="NVML: Driver/library version mismatch")
    change(lambda body: body.pop("nvmlDeviceGetCount"))
    assert len(reader.read().gpus) == 2


def test_hanging_recording_responds_once_released(recording: Path, change: Change) -> None:
    change(lambda body: body.update(hangs=True))
    found: list[NodeGpuReading] = []
    reader = NvmlReader(ReplayedLibrary(recording))
    thread = threading.Thread(target=lambda: found.append(reader.read()))
    thread.start()
    thread.join(0.2)
    assert thread.is_alive()
    change(lambda body: body.update(hangs=False))
    thread.join(10)
    assert len(found[0].gpus) == 2


@pytest.mark.parametrize("text", [None, "{", "[]"])
def test_invalid_recording_is_reported_with_its_path(tmp_path: Path, text: str | None) -> None:
    path = tmp_path / "none.json"
    if text is not None:
        path.write_text(text)
    reading = NvmlReader(ReplayedLibrary(path)).read()
    assert reading.gpus == ()
    assert reading.error is not None
    assert str(path) in reading.error


@pytest.mark.parametrize("name", READINGS)
def test_a_recording_of_a_recording_reads_the_same(name: str, tmp_path: Path) -> None:
    again = tmp_path / "again.json"
    again.write_text(json.dumps(record(ReplayedLibrary(DATA / name))))
    before, after = (NvmlReader(ReplayedLibrary(path)).read() for path in (DATA / name, again))
    assert before == after


# -- this machine -----------------------------------------------------------------------------------------------------


real = pytest.mark.skipif(not HAS_GPU, reason="NVML finds no GPU on this machine")


@pytest.mark.skipif(HAS_GPU, reason="NVML finds a GPU on this machine")
def test_a_machine_without_a_driver_is_a_machine_without_gpus(capsys: pytest.CaptureFixture[str]) -> None:
    library = Library()
    try:
        library.open()
    except NvmlAbsent:
        assert NvmlReader(Library()).read() == NodeGpuReading()
        assert main() == 1
        assert "no NVIDIA driver" in capsys.readouterr().err
    else:
        library.close()
        pytest.skip("there is a driver without a GPU")


@real
def test_the_gpus_of_this_machine() -> None:
    reader = NvmlReader(Library())
    reading = GpuHealthTracker().judge(reader.read())
    reader.close()
    assert reading.error is None
    assert reading.driver and reading.cuda
    for gpu in reading.gpus:
        assert gpu.uuid.startswith(("GPU-", "MIG-"))
        assert gpu.memory_mb > 1_000
        assert 0 <= gpu.used_mb + gpu.reserved_mb <= gpu.memory_mb
        assert float(gpu.compute_capability) >= 3
        assert gpu.healthy, gpu.why
        assert gpu.temperature is None or 10 <= gpu.temperature <= 110


@real
def test_recording_of_this_machine_matches_the_live_reading(tmp_path: Path) -> None:
    path = tmp_path / "recording.json"
    path.write_text(json.dumps(record(Library())))
    before, after = (NvmlReader(nvml).read() for nvml in (Library(), ReplayedLibrary(path)))
    fixed = ("uuid", "model", "memory_mb", "reserved_mb", "compute_capability", "numa_node", "links", "parent")
    assert [[getattr(gpu, name) for name in fixed] for gpu in before.gpus] == [
        [getattr(gpu, name) for name in fixed] for gpu in after.gpus
    ]


# Allocates 1 GiB on the first GPU, and runs a burst of work for each line on stdin.
HOLD = """
import ctypes, sys
cuda = ctypes.CDLL("libcuda.so.1")
device, context, memory = ctypes.c_int(), ctypes.c_void_p(), ctypes.c_uint64()
for code in (
    cuda.cuInit(0), cuda.cuDeviceGet(ctypes.byref(device), 0), cuda.cuCtxCreate_v2(ctypes.byref(context), 0, device),
    cuda.cuMemAlloc_v2(ctypes.byref(memory), ctypes.c_size_t(1 << 30)),
):
    assert code == 0, code
print("held", flush=True)
for _ in sys.stdin:
    for n in range(2_000):
        cuda.cuMemsetD8_v2(memory, n % 256, ctypes.c_size_t(1 << 30))
    cuda.cuCtxSynchronize()
    print("worked", flush=True)
"""


@real
def test_memory_and_use_of_a_process_on_this_machine() -> None:
    """A 1 GiB allocation is detected, per process if NVML lists processes (it does not in some containers)."""
    reader = NvmlReader(Library())
    before = reader.read().gpus[0]
    process = subprocess.Popen(
        [sys.executable, "-c", HOLD], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True,
        env={**os.environ, "CUDA_VISIBLE_DEVICES": before.uuid},
    )  # fmt: skip
    assert process.stdin and process.stdout
    try:
        assert process.stdout.readline() == "held\n"
        held = reader.read().gpus[0]
        assert held.used_mb - before.used_mb >= 1_000
        assert held.processes >= before.processes

        def busy() -> bool:
            assert process.stdin and process.stdout
            process.stdin.write("work\n")
            process.stdin.flush()
            assert process.stdout.readline() == "worked\n"
            now = reader.read().gpus[0]
            return now.utilization is None or now.utilization >= 5

        wait_until(busy)
    finally:
        process.kill()
        process.communicate()
    wait_until(lambda: reader.read().gpus[0].used_mb - before.used_mb < 1_000)
    reader.close()


def test_the_recorder_passes_errors_on(recording: Path, change: Change) -> None:
    change(lambda body: body["devices"][0].update({"nvmlDeviceGetName": {"error": 15, "text": "GPU is lost"}}))
    recorder = RecordingLibrary(ReplayedLibrary(recording))
    assert [gpu.fault for gpu in NvmlReader(recorder).read().gpus] == ["NVML: GPU is lost", None]
