"""With many slightly different lanes, the cost of a decision stays flat and no lane that fits is skipped."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import replace
from types import FrameType
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from coordination.jobs.lane import Head
from coordination.scheduling.fit import Need
from coordination.scheduling.shelves import START, Ask, Shelves
from tests.unit.coordination.scheduling.test_planner import PlannedCluster
from tests.unit.coordination.scheduling.virtual_cluster import box, need

DIFFERENT: dict[str, Callable[[int], dict[str, Any]]] = {
    "memory": lambda n: {"wanted": need(memory_mb=1 + n)},
    "cores": lambda n: {"wanted": need(cpus=(1 + n) / 1000)},
    "memory of GPUs": lambda n: {"wanted": need(gpus=1, gpu_share=0.1, gpu_memory_mb=1 + n)},
    "time limits": lambda n: {"wanted": need(), "bound_ms": 1_000 + n},
    "groups": lambda n: {"wanted": need(), "group": f"g{n}"},
    "labels": lambda n: {"wanted": need(not_labels={"rack": f"r{n}"})},
    "hosts they failed on": lambda n: {"wanted": need(avoid=[f"n{n}"])},
}


def calls(work: Callable[[], Any]) -> int:
    """Return the number of function calls in `work`, including calls of C functions."""
    n = 0

    def count(frame: FrameType, event: str, argument: Any) -> None:
        nonlocal n
        n += event in ("call", "c_call")

    before = sys.getprofile()
    sys.setprofile(count)
    try:
        work()
    finally:
        sys.setprofile(before)
    return n


def calls_of_a_decision(lanes: int, what: str) -> int:
    """Count the calls of one decision, with `lanes` pending lanes and one newly free slot."""
    cluster = PlannedCluster(box("n", cpus=99, gpus=4), preempt_gap=101)
    cluster.free("n", places=1, waits=False)
    for n in range(lanes):
        cluster.jobs(**DIFFERENT[what](n))
    cluster.plan()
    for _ in range(3):  # warm up the caches
        cluster.free("n", places=1)
        assert len(cluster.places(thorough=False)) == 1
    cluster.free("n", places=1)
    placed: list[Any] = []
    counted = calls(lambda: placed.extend(cluster.plan(thorough=False).assignments))
    assert len(placed) == 1
    return counted


@pytest.mark.parametrize("what", DIFFERENT)
def test_decision_among_many_different_lanes_examines_few_of_them(what: str) -> None:
    few, many = calls_of_a_decision(300, what), calls_of_a_decision(1_500, what)
    assert many < 2 * few, "every lane was examined"


def test_a_place_that_nothing_fits_is_not_offered_to_each_lane() -> None:
    cluster = PlannedCluster(box("n", cpus=4, memory_mb=1_000), preempt_gap=101)
    cluster.runs("n", need(cpus=4))
    for n in range(1_500):
        cluster.jobs(need(memory_mb=1 + n % 900, cpus=1 + n / 1000))
    cluster.plan()
    cluster.free("n")
    assert calls(lambda: cluster.plan(thorough=False)) < 1_500


NEEDS = [need(), need(cpus=4), need(memory_mb=300), need(memory_mb=301, cpus=2), need(gpus=1, gpu_memory_mb=500)]


@given(
    lanes=st.lists(st.tuples(st.sampled_from(NEEDS), st.integers(0, 3), st.booleans()), max_size=400),
    room=st.tuples(st.sampled_from([0, 1_000, 2_000, 9_000]), st.sampled_from([0, 300, 301]), st.integers(0, 1)),
)
def test_fitting_lanes_are_found_in_order_and_dropped_ones_are_not(
    lanes: list[tuple[Need, int, bool]], room: tuple[int, int, int]
) -> None:
    shelves = Shelves()
    for number, (wanted, priority, _) in enumerate(lanes):
        shelves.put(number, Head(number, priority, number), wanted, 0, "g", "k", had=True)
    for number, (_, _, stays) in enumerate(lanes):
        if not stays:
            shelves.drop(number)
    free = Ask(cpu_milli=room[0], memory_mb=room[1], gpus=room[2])
    found = []
    for shelf in shelves:
        mine, after = [], START
        while (entry := shelf.following(after, [free], shelves.count_looked)) is not None:
            mine.append(entry[:3])
            after = entry[:2]
        assert mine == sorted(mine)
        found += mine
    fitting = [
        (-priority, number, number)
        for number, (wanted, priority, stays) in enumerate(lanes)
        if stays and wanted.cpu_milli <= room[0] and wanted.memory_mb <= room[1] and wanted.gpus <= room[2]
    ]
    assert sorted(found) == sorted(fitting)
    assert len(shelves) == sum(stays for _, _, stays in lanes)


@pytest.mark.parametrize("model", ["a100", "A100", "a100-sxm4", "h100|a100", "^nvidia a1"])
def test_job_that_waited_for_a_gpu_model_is_placed_when_the_gpu_is_free(model: str) -> None:
    cluster = PlannedCluster(box("n", gpus=1, model="NVIDIA A100-SXM4-40GB"))
    (running,) = cluster.runs("n", need(gpus=1))
    (waiting,) = cluster.jobs(need(gpus=1, gpu_model=model))
    assert cluster.places() == {}
    cluster.ends(running)
    assert cluster.places() == {waiting: "n"}


def test_job_behind_more_unplaceable_lanes_than_the_cache_holds_is_reached(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coordination.scheduling.candidates.MAX_RANKS", 4)
    monkeypatch.setattr("coordination.scheduling.planner.MAX_SCORED", 8)
    cluster = PlannedCluster(box("n"))
    for n in range(30):
        cluster.jobs(need(nodes=2, memory_mb=1 + n))
    (last,) = cluster.jobs(need())
    plans = [cluster.plan() for _ in range(10)]
    assert [decision.seq for plan in plans for decision in plan.assignments] == [last]
    assert not plans[-1].unfinished


def test_job_returns_to_the_node_it_avoids_when_the_disk_of_the_other_fills_up() -> None:
    cluster = PlannedCluster(box("avoided"), box("other", cpus=1))
    cluster.runs("other", need())
    (job,) = cluster.jobs(need(disk_mb=600, avoid=["avoided"]))
    assert cluster.places() == {}
    cluster.offers["other"] = replace(cluster.offers["other"], disk_mb=500)
    cluster.free("other")
    assert cluster.places() == {job: "avoided"}
