"""Matching GPU models and nodes by informal names."""

from __future__ import annotations

import pytest

from coordination.jobs.names import NameIndex, model_pattern, shortened_list

GPUS = [
    "NVIDIA A100-SXM4-80GB", "NVIDIA A100-SXM4-40GB", "NVIDIA A100-PCIE-40GB", "NVIDIA A100 80GB PCIe", "NVIDIA A40",
    "NVIDIA H100 80GB HBM3", "NVIDIA GeForce RTX 4090", "NVIDIA GeForce RTX 3090 Ti", "NVIDIA GeForce RTX 3090",
    "NVIDIA RTX A4000", "Quadro RTX 4000", "NVIDIA RTX PRO 6000 Blackwell", "Quadro RTX 6000", "Tesla T4",
    "NVIDIA GeForce GT 430",
]  # fmt: skip


@pytest.mark.parametrize(
    ("asked", "found"),
    [
        ("a4000", ["NVIDIA RTX A4000"]),
        ("A100-80GB", ["NVIDIA A100-SXM4-80GB", "NVIDIA A100 80GB PCIe"]),
        ("a100 40g", ["NVIDIA A100-SXM4-40GB", "NVIDIA A100-PCIE-40GB"]),
        ("RTX-4090", ["NVIDIA GeForce RTX 4090"]),
        ("rtx4090", ["NVIDIA GeForce RTX 4090"]),
        ("3090ti", ["NVIDIA GeForce RTX 3090 Ti"]),
        ("RTX 4000", ["Quadro RTX 4000"]),
        ("rtx-6000", ["Quadro RTX 6000"]),
        ("t4|H100", ["NVIDIA H100 80GB HBM3", "Tesla T4"]),
        ("^NVIDIA A100.*(80|40)GB$", ["NVIDIA A100-SXM4-80GB", "NVIDIA A100-SXM4-40GB", "NVIDIA A100-PCIE-40GB"]),
        ("RTX.4090", ["NVIDIA GeForce RTX 4090"]),
        ("B200", []),
    ],
)
def test_gpu_model_matches_informal_names(asked: str, found: list[str]) -> None:
    assert [gpu for gpu in GPUS if model_pattern(asked).search(gpu)] == found


def test_node_name_resolves_only_if_the_match_is_unique() -> None:
    known = NameIndex(["gpu-01", "GPU_02", "gpu.02", "box"])
    assert [known[name] for name in ("GPU01", "Gpu-01", "gpu-02", "gpu.02", "BOX", "other")] == [
        "gpu-01", "gpu-01", "gpu-02", "gpu.02", "box", "other",
    ]  # fmt: skip


def test_long_name_list_is_shortened() -> None:
    assert shortened_list(["b", "a", "b", ""]) == "a, b"
    assert shortened_list(map(str, range(12))).endswith(" and 4 more")
