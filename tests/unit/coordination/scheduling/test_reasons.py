"""The messages that explain why a need is not met and name the closest node. They always agree with placement."""

from __future__ import annotations

import pytest
from hypothesis import given

from coordination.scheduling.fit import Need, PlannedNode
from coordination.scheduling.reasons import misses, tally
from tests.unit.coordination.scheduling.placing import gpu, need, needs, node, nodes


def box(name: str = "n1", **changes: object) -> PlannedNode:
    """A node with two A100s, and half of its other resources in use."""
    made = node(name, gpu("G1"), gpu("G2"), cpus=8, memory_mb=16_000, disk_mb=4_000, labels={"zone": "eu"}, **changes)  # type: ignore[arg-type]
    made.take(need(cpus=4, memory_mb=8_000, disk_mb=2_000, anti_affinity="database"), ())
    return made


def words(wanted: Need, *boxes: PlannedNode, idle: bool) -> str:
    return tally(wanted, boxes, idle=idle)[0]


@pytest.mark.parametrize(
    ("requires", "text"),
    [
        ({"cpus": 12}, "needs 12 cores; the largest node has 8 on n1"),
        ({"cpus": 8.5}, "needs 8.5 cores; the largest node has 8 on n1"),
        ({"memory_mb": 16_001}, "needs 16001 MB of memory; the largest node has 16000 MB on n1"),
        ({"disk_mb": 5_000}, "needs 5000 MB of disk; the largest node has 4000 MB on n1"),
        ({"memory_mb": 2 << 20}, "needs 2 TB of memory; the largest node has 16000 MB on n1"),
        ({"node": "n9"}, "asks for node n9"),
        ({"labels": {"zone": "us"}}, "needs label zone=us; n1 has zone=eu"),
        ({"not_nodes": ["n1"]}, "excludes n1"),
        ({"labels": {"rack": "7"}}, "needs label rack=7; n1 has rack=(none)"),
        ({"not_labels": {"zone": "eu"}}, "must not have label zone=eu"),
        ({"avoid": ["n1"]}, "avoids nodes where it failed"),
        ({"gpus": 3}, "needs 3 GPUs; the most on one node is 2"),
        (
            {"gpus": 1, "gpu_model": "H100"},
            "needs 1 GPU of model H100; the most on one node is 0; the available models are A100",
        ),
        ({"gpu_model": "H100"}, ""),
        (
            {"gpus": 1, "min_compute_capability": "9.0"},
            "needs 1 GPU of compute capability 9.0; the most on one node is 0",
        ),
        (
            {"gpus": 1, "gpu_memory_mb": 50_000},
            "needs 50000 MB on one GPU; the largest GPU has 40000 MB on n1",
        ),
        (
            {"gpus": 1, "gpu_memory_above_mb": 40_000},
            "needs 40001 MB on one GPU; the largest GPU has 40000 MB on n1",
        ),
        (
            {"cpus": 12, "gpus": 3},
            "needs 12 cores; the largest node has 8 on n1; needs 3 GPUs; the most on one node is 2",
        ),
    ],
    ids=str,
)
def test_reason_for_a_need_that_never_fits_gives_the_numbers(requires: dict[str, object], text: str) -> None:
    assert words(need(**requires), box(), idle=True) == text


@pytest.mark.parametrize(
    ("requires", "text"),
    [
        ({"cpus": 6}, "needs 6 cores; the most free is 4 on n1"),
        ({"memory_mb": 10_000}, "needs 10000 MB of memory; the most free is 8000 MB on n1"),
        ({"disk_mb": 2_001}, "needs 2001 MB of disk; the most free is 2000 MB on n1"),
        ({"anti_affinity": "database"}, "shares no node with another job of anti_affinity database"),
        ({"gpus": 2}, "needs 2 GPUs, whole; the most free on one node is 1"),
        ({"gpus": 1, "gpu_share": 0.5, "node": "n1"}, ""),
        ({"gpus": 1, "gpu_memory_mb": 30_000}, "needs 30000 MB on one GPU; the largest free is 25000 MB on n1"),
    ],
    ids=str,
)
def test_need_that_fits_an_idle_node_has_a_reason_only_while_it_is_busy(requires: dict[str, object], text: str) -> None:
    machine = box()
    machine.take(need(gpus=1, gpu_share=0.75, cpus=0), [0])
    machine.gpus[1].memory_mb = 25_000  # other processes hold the rest
    assert words(need(**requires), machine, idle=False) == text
    assert words(need(**requires), machine, idle=True) == ""


def test_reason_for_one_gpu_gives_the_largest_free_share() -> None:
    machine = node("n1", gpu("G1", share_free=0.25), gpu("G2", share_free=0.3))
    assert words(need(gpus=1), machine, idle=False) == "needs 1 GPU, whole; the most free of one is 0.3 on n1"
    half = need(gpus=1, gpu_share=0.5)
    assert words(half, machine, idle=False) == "needs 0.5 of a GPU; the most free of one is 0.3 on n1"


def test_reason_for_several_gpus_gives_the_number_that_are_large_enough() -> None:
    """One GPU is large enough, so reporting the largest would explain nothing."""
    machine = node("n1", "A100-80GB", "T4", "T4")
    wanted = need(gpus=2, gpu_memory_mb=20_000)
    assert words(wanted, machine, idle=True) == "needs 20000 MB on each of 2 GPUs; the most on one node is 1"
    full = node("n1", gpu("G1"), gpu("G2", memory_free_mb=5_000))
    assert words(wanted, full, idle=False) == "needs 20000 MB on each of 2 GPUs; the most free on one node is 1"


def test_mig_instances_are_never_assigned_together() -> None:
    divided = node("n1", gpu("MIG-1", alone=True), gpu("MIG-2", alone=True))
    assert divided.fitting(need(gpus=1)) == [0, 1]
    assert divided.admits(need(gpus=2)) is None
    assert words(need(gpus=2), divided, idle=True) == "needs 2 GPUs; a process on n1 can use only one (MIG)"


def test_reason_names_the_closest_node_and_counts_the_failing_ones() -> None:
    boxes = [node("n1", cpus=4), node("n2", cpus=16), node("n3", cpus=8), node("n4", cpus=64)]
    assert tally(need(cpus=32), boxes, idle=True) == (
        "needs 32 cores; the largest node has 16 on n2 (fails on 3 of 4 nodes)",
        3,
        4,
    )


@pytest.mark.parametrize(
    ("requires", "boxes", "near"),
    [
        ({"gpus": 4}, [node("a", "A100"), node("b", *["A100"] * 3), node("c")], "the most on one node is 3"),
        (
            {"gpus": 1, "gpu_memory_mb": 90_000},
            [node("a", "T4"), node("b", "A100-80GB"), node("c", "A100")],
            "the largest GPU has 80000 MB on b",
        ),
        (
            {"gpus": 2, "gpu_memory_mb": 50_000},
            [node("a", "T4", "T4"), node("b", "A100-80GB", "A100"), node("c", "A100", "A100")],
            "the most on one node is 1",
        ),
        (
            {"labels": {"zone": "us"}},
            [node("a"), node("b", labels={"zone": "eu"}), node("c")],
            "b has zone=eu",
        ),
    ],
    ids=["count", "memory", "memory of several", "label"],
)
def test_reason_names_the_closest_of_many_nodes(
    requires: dict[str, object], boxes: list[PlannedNode], near: str
) -> None:
    text, failed, total = tally(need(**requires), boxes, idle=True)
    assert f"; {near}" in text and "3 of 3" not in text
    assert (failed, total) == (3, 3)


def test_reason_names_the_node_with_the_most_free_capacity() -> None:
    boxes = [node(name, gpu("G", share_free=free)) for name, free in (("a", 0.1), ("b", 0.4), ("c", 0.2))]
    assert "the most free of one is 0.4 on b" in words(need(gpus=1), *boxes, idle=False)
    held = [node(name, gpu("G", memory_free_mb=free)) for name, free in (("a", 10), ("b", 24_210), ("c", 300))]
    assert words(need(gpus=1, gpu_memory_mb=40_000), *held, idle=False) == (
        "needs 40000 MB on one GPU; the largest free is 24210 MB on b"
    )
    pairs = [node(name, gpu("1", share_free=a), gpu("2", share_free=b)) for name, a, b in (("a", 1, 0), ("b", 0, 0))]
    assert "the most free on one node is 1" in words(need(gpus=2), *pairs, idle=False)


def test_each_requirement_is_counted_separately() -> None:
    boxes = [node("n1", "A100", cpus=2), node("n2", cpus=8), node("n3", "A100", cpus=8), node("n4", cpus=4)]
    text, failed, total = tally(need(cpus=6, gpus=1), boxes, idle=True)
    assert text == (
        "needs 6 cores; the largest node has 4 on n4 (fails on 2 of 4 nodes); "
        "needs 1 GPU; the most on one node is 0 (fails on 2 of 4 nodes)"
    )
    assert (failed, total) == (3, 4), "one of them fails twice"


def test_negative_free_capacity_is_shown_as_zero() -> None:
    machine = node("n1", gpu("G1", share_free=0), cpus=4)
    machine.cpu_milli = -2_000
    assert words(need(cpus=1), machine, idle=False) == "needs 1 core; the most free is 0 on n1"


@given(nodes(), needs())
def test_there_is_a_reason_exactly_when_a_node_does_not_fit(machine: PlannedNode, wanted: Need) -> None:
    idle, now = misses(wanted, machine, idle=True), misses(wanted, machine, idle=False)
    assert (not idle) is (machine.admits(wanted) is not None), idle
    assert (not now) is (machine.fitting(wanted) is not None), now
    for found, is_idle in ((idle, True), (now, False)):
        text, failed, total = tally(wanted, [machine], idle=is_idle)
        assert (bool(text), failed, total) == (bool(found), int(bool(found)), 1)
        assert all(miss.wants in text for miss in found.values())
