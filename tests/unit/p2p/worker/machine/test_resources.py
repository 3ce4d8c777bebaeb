"""A node's resources file: its contents, and errors that name the invalid field."""

from __future__ import annotations

import re
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import yaml

from p2p.monitoring.status.node_info import Hardware, NodeInfo
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.machine import cgroups
from p2p.worker.machine.cgroups import CgroupLimits
from p2p.worker.machine.resources import ResourcesError, detect
from tests.support.nodes import ROOT


def announced(resources, reading: NodeGpuReading) -> dict:
    """The node's capabilities, without those that describe its process."""
    info = NodeInfo(None, {}, lambda: Hardware(resources, SimpleNamespace(reading=reading)), lambda: None)
    return {name: value for name, value in info.capabilities().items() if name not in ("pid", "start")}


def write(folder: Path, body: Any) -> Path:
    path = folder / "resources.yaml"
    path.write_text(body if isinstance(body, str) else yaml.safe_dump(body))
    return path


def test_gpus_are_read_from_the_file_with_all_fields(tmp_path: Path) -> None:
    one = {"model": "A40", "memory_mb": 46_000, "uuid": "GPU-a", "compute_capability": "8.6", "memory_used_mb": 6_000,
           "numa_node": 1, "nvlink": "left", "utilization": 40}  # fmt: skip
    two = {"model": "A40", "memory_mb": 46_000, "nvlink": "left"}
    three = {"model": "T4", "memory_mb": 15_000, "nvlink": "right"}
    found = detect(tmp_path, write(tmp_path, {"cpus": 4, "memory_mb": 100, "gpus": [one, two, three]}))
    first, second, third = found.look().gpus
    assert (first.uuid, first.used_mb, first.numa_node, first.links, first.utilization, first.compute_capability) == (
        "GPU-a", 6_000, 1, ("GPU-1",), 40.0, "8.6",
    )  # fmt: skip
    assert first.processes == 1
    assert (second.uuid, second.links, second.utilization, second.used_mb) == ("GPU-1", ("GPU-a",), None, 0)
    assert third.links == ()
    offer = found.offer("n1", found.look())
    assert (offer.cpus, offer.memory_mb, len(offer.gpus)) == (4, 100, 3)


def test_recording_path_is_relative_to_the_resources_file(tmp_path: Path) -> None:
    (tmp_path / "rec.json").write_text((ROOT / "tests/data/nvml/two_h100.json").read_text())
    found = detect(tmp_path, write(tmp_path, {"fixture": "rec.json"}))
    assert [gpu.model for gpu in found.look().gpus] == ["NVIDIA H100 80GB HBM3"] * 2
    told = announced(found, found.look())
    assert (told["gpu_driver"], told["cuda"], told["gpu_error"]) == ("550.54.15", "12.4", None)


def test_units_and_unquoted_text_are_read_as_meant(tmp_path: Path) -> None:
    text = "memory_mb: 16G\nlabels: {rack: 07, country: NO, v: 1.5}\ngpus:\n- {model: 4090, memory_mb: 24G}\n"
    found = detect(tmp_path, write(tmp_path, text))
    assert (found.memory_mb, found.labels) == (16_384, {"rack": "07", "country": "NO", "v": "1.5"})
    assert [(gpu.model, gpu.memory_mb) for gpu in found.look().gpus] == [("4090", 24_576)]


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"gpu": []}, "resources.yaml:1: unknown key `gpu`; did you mean `gpus`?"),
        ({"gpus": 2}, "resources.yaml:1: gpus: must be a list of GPUs, such as [{model: A100"),
        (
            {"gpus": [{"memory_mb": 1, "model": "A40", "vram": 2}]},
            "resources.yaml:4: gpus[0]: unknown key `vram`; there",
        ),
        ({"gpus": [{"model": "A40"}]}, "gpus[0].memory_mb: is missing"),
        ({"gpus": [{"model": "A40", "memory_mb": 1, "utilization": 101}]}, "gpus[0].utilization"),
        ({"gpus": [{"model": "A40", "memory_mb": 1, "numa_node": -2}]}, "gpus[0].numa_node"),
        ({"memory_mb": "a lot"}, "memory_mb: must be a size such as 500M, 16G"),
        ("memory_mb: 999999999999999999999999G", "memory_mb: must be a whole number, not '9999"),
        ({"gpus": [], "fixture": "x.json"}, "remove one of them"),
        (
            {"gpus": [{"model": "A", "memory_mb": 1, "uuid": "G"}, {"model": "A", "memory_mb": 1, "uuid": "G"}]},
            "uuid G",
        ),
        ({"cpus": 0}, "cpus"),
        ("[", "is not YAML"),
    ],
)
def test_invalid_file_error_names_the_field(tmp_path: Path, body: Any, message: str) -> None:
    with pytest.raises(ResourcesError, match=re.escape(message)):
        detect(tmp_path, write(tmp_path, body))


def test_cgroups_bound_what_is_detected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    free = detect(tmp_path, None)
    monkeypatch.setattr(cgroups, "limits", lambda: CgroupLimits(0.5, 64 << 20))
    found = detect(tmp_path, None)
    assert (found.cpus, found.memory_mb) == (0.5, 64)
    monkeypatch.setattr(cgroups, "limits", lambda: CgroupLimits(10_000.0, 1 << 60))
    assert (detect(tmp_path, None).cpus, detect(tmp_path, None).memory_mb) == (free.cpus, free.memory_mb)


def test_advertised_resources_do_not_change_with_gpu_usage(tmp_path: Path) -> None:
    """They are sent to every node whenever their hash changes."""
    body = {"cpus": 1, "memory_mb": 1, "disk_mb": 1}
    gpu = {"model": "A40", "memory_mb": 46_000}
    quiet = detect(tmp_path, write(tmp_path, {**body, "gpus": [gpu]}))
    busy = detect(tmp_path, write(tmp_path, {**body, "gpus": [{**gpu, "memory_used_mb": 9_000, "utilization": 77}]}))
    assert announced(quiet, quiet.look()) == announced(busy, busy.look())
    assert announced(quiet, quiet.look()) != announced(
        quiet, NodeGpuReading(gpus=quiet.look().gpus).all_unhealthy("NVML hangs")
    )
