"""Which of a machine's GPUs a node offers, by ``only_gpus`` or its own CUDA_VISIBLE_DEVICES."""

from __future__ import annotations

import json
import os
import signal
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from p2p.worker.gpu import selection
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.gpu.recordings import ReplayedLibrary
from p2p.worker.machine import resources
from tests.support.nodes import ROOT
from tests.support.platforms.fake_cuda import FakeCuda

LOST = {"nvmlDeviceGetHandleByIndex": {"error": 15, "text": "GPU is lost"}}
UUIDS = ["GPU-a1111111-0", "GPU-a2222222-0", "GPU-b3333333-0", "GPU-c4444444-0"]
INSTANCES = [f"MIG-aaaaaaaa-0000-0000-0000-0000000000a{n}" for n in (1, 2)]


def recorded(name: str) -> dict[str, Any]:
    return json.loads((ROOT / "tests/data/nvml" / name).read_text())["devices"][0]


class Machine:
    """Four like GPUs, which `detect` takes for the real ones."""

    def __init__(self, folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self.devices = [recorded("two_h100.json") | {"nvmlDeviceGetUUID": uuid} for uuid in UUIDS]
        self._folder, self._monkeypatch = folder, monkeypatch

    def start(self, visible: str | None, order: str = "", **file: Any) -> Callable[[], NodeGpuReading]:
        variables = {"CUDA_VISIBLE_DEVICES": visible, "CUDA_DEVICE_ORDER": order or None}
        variables["LD_LIBRARY_PATH"] = str(self._folder)  # for a `FakeCuda`
        self._monkeypatch.setattr(os, "environ", {name: text for name, text in variables.items() if text is not None})
        library = ReplayedLibrary(self._folder / "unused")
        library._refresh = lambda: library._body.update(devices=self.devices)
        self._monkeypatch.setattr(resources, "Library", lambda: library)
        (self._folder / "resources.yaml").write_text(json.dumps(file))
        return resources.detect(self._folder, self._folder / "resources.yaml").look


@pytest.fixture
def machine(tmp_path, monkeypatch) -> Machine:
    return Machine(tmp_path, monkeypatch)


def uuids(reading: NodeGpuReading) -> list[str]:
    assert reading.error is None
    return [gpu.uuid for gpu in reading.gpus]


@pytest.mark.parametrize(
    ("visible", "indexes", "note"),
    [
        (None, [0, 1, 2, 3], None),
        ("3,2,1,0", [0, 1, 2, 3], None),
        ("2,3", [2, 3], "offers 2 of 4 GPUs, because it was started with CUDA_VISIBLE_DEVICES=2,3"),
        (" 3 , +1,", [1, 3], "2 of 4"),
        ("1gpu2,2ampere", [1, 2], "2 of 4"),
        ("0,2,-1,1", [0, 2], "ends at '-1'"),
        ("0,1,8,2", [0, 1], "ends at '8'"),
        ("0,GPU-b", [0], "ends at 'GPU-b'"),
        ("0,1,0", [], "names a GPU twice"),
        ("GPU-b,GPU-a2222222-0", [1, 2], "2 of 4"),
        ("GPU-c,GPU-a,GPU-b", [3], "ends at 'GPU-a'"),
        ("", [], "offers no GPU, because it was started with CUDA_VISIBLE_DEVICES=''"),
        ("-1", [], "offers no GPU"),
        ("NoDevFiles", [], "offers no GPU"),
        ("all", [0, 1, 2, 3], None),
    ],
)
def test_node_reads_its_variable_as_cuda_does(machine, visible, indexes, note):
    reading = machine.start(visible)()
    assert uuids(reading) == [UUIDS[index] for index in indexes]
    assert [gpu.index for gpu in reading.gpus] == indexes
    assert reading.left_out is None if note is None else note in reading.left_out


def test_resources_file_overrides_the_variable(machine):
    assert uuids(machine.start("2", only_gpus=[0])()) == UUIDS[:1]
    assert uuids(machine.start("", gpus=[{"model": "T4", "memory_mb": 1}])()) == ["GPU-0"]


@pytest.mark.system
def test_cuda_decides_what_the_indexes_of_unlike_gpus_mean(machine, tmp_path, monkeypatch):
    real = [f"GPU-{n}0000000-0000-0000-0000-000000000000" for n in range(4)]
    for device, uuid in zip(machine.devices, real, strict=True):
        device["nvmlDeviceGetUUID"] = uuid
    machine.devices[1]["nvmlDeviceGetName"] = "NVIDIA T400"
    cuda = FakeCuda(tmp_path)  # its fastest GPU is the last
    cuda.show(real, init=-signal.SIGKILL)
    look = machine.start("0")
    assert uuids(reading := look()) == [] and "CUDA could not be asked" in reading.left_out
    cuda.show(real)
    assert uuids(look()) == []
    monkeypatch.setattr(selection, "RETRY_SECONDS", 0)
    assert uuids(look()) == real[3:]
    cuda.show(real, init=999)
    assert uuids(look()) == real[3:], "CUDA is asked only once"


def test_without_cuda_indexes_of_unlike_gpus_need_the_order_of_nvidia_smi(machine):
    machine.devices[1]["nvmlDeviceGetName"] = "NVIDIA T400"
    reading = machine.start("0")()
    assert uuids(reading) == [] and "CUDA_DEVICE_ORDER=PCI_BUS_ID" in reading.left_out
    assert uuids(machine.start("0", "PCI_BUS_ID")()) == uuids(machine.start("GPU-a1")()) == UUIDS[:1]
    assert uuids(machine.start("0,1,2,3")()) == UUIDS


def test_mig_instances_are_selected_by_name_or_with_their_gpu(machine):
    machine.devices[0] |= {"nvmlDeviceGetMigMode": [1, 1]}  # without instances, it still has an index
    machine.devices[1] = recorded("a100_mig.json")
    assert uuids(machine.start("1", "PCI_BUS_ID")()) == uuids(machine.start(None, only_gpus=[1])()) == INSTANCES
    look = machine.start(INSTANCES[1])
    assert uuids(look()) == INSTANCES[1:]
    machine.devices[1] |= LOST
    assert [gpu.fault for gpu in look().gpus] == ["NVML: GPU is lost"]


@pytest.mark.parametrize("how", [{"visible": "1,2"}, {"visible": None, "only_gpus": [1, 2]}], ids=["variable", "file"])
def test_selection_keeps_its_gpus_when_others_fail(machine, how):
    healthy = machine.devices[1]
    machine.devices[1] = healthy | LOST
    look = machine.start(**how)
    assert [(gpu.index, gpu.fault) for gpu in look().gpus] == [(1, "NVML: GPU is lost"), (2, None)]
    machine.devices[1] = healthy
    assert uuids(look()) == UUIDS[1:3]
    del machine.devices[0]  # NVML renumbers the others
    assert uuids(look()) == UUIDS[1:3]


def test_gpus_that_a_cgroup_denies_have_no_number_in_the_variable(machine):
    machine.devices[0]["nvmlDeviceGetHandleByIndex"] = {"error": 4, "text": "Insufficient Permissions"}
    assert uuids(machine.start("0,1")()) == UUIDS[1:3]


@pytest.mark.parametrize(("visible", "indexes"), [(None, [0, 1]), ("3,2", [3, 2])])
def test_declared_gpus_without_uuids_are_numbered_as_the_node_sees_them(machine, visible, indexes):
    reading = machine.start(visible, gpus=[{"model": "T4", "memory_mb": 1}] * 2)()
    assert [(gpu.uuid, gpu.index) for gpu in reading.gpus] == list(zip(["GPU-0", "GPU-1"], indexes, strict=True))
