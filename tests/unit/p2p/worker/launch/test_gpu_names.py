"""The names under which a job gets its GPUs."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from p2p.features.containers import launch
from p2p.features.containers.engines import GpuAccess
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.gpu.devices import GpuReading, NodeGpuReading
from p2p.worker.gpu.nvml import NvmlReader
from p2p.worker.gpu.recordings import ReplayedLibrary
from p2p.worker.launch import gpu_names
from tests.support.repository import ROOT
from tests.support.warning_texts import text_of

DATA = ROOT / "tests/data/nvml"
FOUR = NodeGpuReading(
    gpus=(*(GpuReading(uuid=f"GPU-{n}", index=n) for n in range(4)), GpuReading(uuid="MIG-0", parent="GPU-4"))
)
CRASH = "ValueError: invalid literal for int() with base 10: '{}'"


def by_index(*gpus: str, **more: object) -> ClaimedSpec:
    return ClaimedSpec({"gpus": gpus, "cuda_devices": "index", **more})


@pytest.mark.parametrize("between", ["lost", "divided", "in MIG mode without instances"])
def test_gpu_behind_an_irregular_one_is_named_by_uuid(tmp_path: Path, between: str) -> None:
    body = json.loads((DATA / "two_h100.json").read_text())
    divided = next(
        device for device in json.loads((DATA / "a100_mig.json").read_text())["devices"] if device.get("mig")
    )
    irregular = {"lost": {"nvmlDeviceGetHandleByIndex": {"error": 15}}, "divided": divided}
    body["devices"].insert(1, irregular.get(between, {**divided, "mig": []}))
    (tmp_path / "recording.json").write_text(json.dumps(body))
    reading = NvmlReader(ReplayedLibrary(tmp_path / "recording.json")).read()
    first, last = by_index(reading.gpus[0].uuid), by_index(reading.gpus[-1].uuid)
    assert (
        gpu_names.variables(first, reading)["CUDA_VISIBLE_DEVICES"],
        text_of(gpu_names.warnings(first, reading)),
    ) == (
        "0",
        "",
    )
    assert gpu_names.variables(last, reading) == {"CUDA_VISIBLE_DEVICES": last.gpus[0], "P2P_GPU_INDEXES": "2"}
    assert "it got UUIDs, because a GPU with a lower index" in text_of(gpu_names.warnings(last, reading))


def test_own_device_order_is_replaced_with_a_warning() -> None:
    spec = by_index("GPU-1", env={"CUDA_DEVICE_ORDER": "FASTEST_FIRST"})
    assert gpu_names.variables(spec, FOUR)["CUDA_DEVICE_ORDER"] == "PCI_BUS_ID"
    assert "its CUDA_DEVICE_ORDER was replaced" in text_of(gpu_names.warnings(spec, FOUR))


def test_indexes_in_a_container_count_only_its_own_gpus() -> None:
    inside = launch._renumbered(gpu_names.variables(by_index("GPU-3", "GPU-1"), FOUR), ["3", "1"])
    assert (inside["CUDA_VISIBLE_DEVICES"], inside["CUDA_DEVICE_ORDER"]) == ("1,0", "PCI_BUS_ID")


@pytest.mark.parametrize(
    ("gpu", "output", "words"),
    [
        ("GPU-1", CRASH.format("GPU-1") + "\nValidationError: 1 error", "which it gets with --cuda-devices index"),
        ("GPU-1", "error: argument --gpu: invalid int value: 'GPU-1'", "which it gets with --cuda-devices index"),
        ("MIG-0", CRASH.format("MIG-0"), "a MIG instance has no index"),
        ("GPU-1", "ValueError: No slot '1' specified on host 'localhost'", "before 0.15.2"),
        ("GPU-1", CRASH.format("ten"), None),
    ],
)
def test_failure_because_of_a_name_is_explained(gpu: str, output: str, words: str | None) -> None:
    found = gpu_names.explain(ClaimedSpec({"gpus": [gpu]}), FOUR, output)
    assert [words in warning["message"] for warning in found] == [True] * bool(words)


@pytest.mark.parametrize("uuid", ["GPU-0", "cccccccc-0000-0000-0000-000000000001"], ids=["declared", "Jetson Orin"])
def test_gpu_whose_id_cuda_does_not_know_is_named_by_index(uuid: str) -> None:
    reading = NodeGpuReading(gpus=(GpuReading(uuid=uuid, index=2),))
    assert gpu_names.variables(ClaimedSpec({"gpus": [uuid]}), reading)["CUDA_VISIBLE_DEVICES"] == "2"
    assert GpuAccess(option="--gpus").options([uuid], ["2"]) == ["--gpus", '"device=2"']


@pytest.mark.parametrize(
    ("gpus", "model", "warns"), [(2, None, True), (2, "a100", True), (2, "3g.20gb", False), (1, None, False)]
)
def test_job_is_warned_of_mig_instances_that_it_did_not_ask_for(gpus: int, model: str | None, warns: bool) -> None:
    reading = NodeGpuReading(
        gpus=(GpuReading(uuid="MIG-0", model="A100 MIG 3g.20gb"), GpuReading(uuid="GPU-0", model="A100"))
    )
    spec = ClaimedSpec({"gpus": ["MIG-0", "GPU-0"][:gpus], "requires": {"gpu_model": model} if model else {}})
    assert ("NCCL cannot" in text_of(gpu_names.warnings(spec, reading))) == warns
