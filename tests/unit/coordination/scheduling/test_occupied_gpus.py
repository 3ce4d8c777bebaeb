"""Placement around GPUs that other programs occupy, and on MIG instances."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coordination.pools.backlog import free_soon
from coordination.pools.facts import Waiting
from coordination.scheduling.fit import GpuOffer, Offer
from coordination.scheduling.reasons import tally
from tests.unit.coordination.scheduling.placing import gpu, need, node
from tests.unit.coordination.scheduling.test_planner import PlannedCluster, gpus_of
from tests.unit.coordination.scheduling.virtual_cluster import box

WHO = "GPU 0 is used by python (user ann, pid 7, 30000 MB)"


def occupy_first(cluster: PlannedCluster) -> None:
    first, *others = cluster.offers["n"].gpus
    cluster.free("n", gpus=(replace(first, occupied=WHO), *others))


def test_whole_jobs_avoid_an_occupied_gpu_until_it_is_free() -> None:
    cluster = PlannedCluster(box("n", gpus=2))
    occupy_first(cluster)
    assert free_soon(cluster.planner, "n", 0, 0).take(Waiting(need(gpus=1), 2), 2) == 1, "pools count it as capacity"
    cluster.jobs(need(gpus=1), 2)
    (first,) = cluster.plan().assignments
    cluster.begin(first)
    cluster.free("n")
    assert gpus_of([first, *cluster.plan().assignments]) == [("n-1",), ("n-0",)]


def test_fractional_jobs_can_fill_an_occupied_gpu() -> None:
    cluster = PlannedCluster(box("n", gpus=1))
    occupy_first(cluster)
    cluster.jobs(need(gpus=1, gpu_share=0.5), 2)
    assert len(cluster.places()) == 2


def test_nothing_is_preempted_for_an_occupied_gpu() -> None:
    cluster = PlannedCluster(box("n", gpus=2))
    cluster.runs("n", need(gpus=1), 2, priority=0)
    occupy_first(cluster)
    cluster.jobs(need(gpus=2), priority=100)
    cluster.plan()
    cluster.now += 60
    assert not cluster.plan().preemptions
    cluster.free("n")
    cluster.now += 60
    assert cluster.plan().preemptions


def test_reservation_is_dropped_when_its_gpu_becomes_occupied() -> None:
    cluster = PlannedCluster(box("n", gpus=3))
    cluster.runs("n", need(gpus=1))
    (large,), (small,) = cluster.jobs(need(gpus=3)), cluster.jobs(need(gpus=1))
    assert (cluster.places(), list(cluster.reserved)) == ({}, [large])
    occupy_first(cluster)
    assert (cluster.places(), cluster.reserved) == ({small: "n"}, {})


def test_reason_names_the_occupant_and_the_setting() -> None:
    shared = node("n1", gpu("G0", occupied=WHO), gpu("G1"))
    assert tally(need(gpus=1), [shared], idle=False)[1] == 0
    assert tally(need(gpus=2), [shared], idle=True)[1] == 0
    assert tally(need(gpus=2), [shared], idle=False)[0] == (
        f"needs 2 GPUs that nothing else uses; on n1, {WHO} "
        "(to ignore that, set work.avoid_occupied_gpus to false on that node)"
    )


@pytest.mark.parametrize(
    ("requires", "usable"),
    [
        ({"gpus": 1}, (0, 1, 2)),
        ({"gpus": 2}, None),
        ({"gpus": 2, "gpu_model": "A100"}, None),
        ({"gpus": 2, "gpu_model": "mig"}, (1, 2)),
        ({"gpus": 2, "gpu_model": "3g.20gb"}, (1, 2)),
        ({"gpus": 3, "gpu_model": "A100|MIG"}, (0, 1, 2)),
    ],
)
def test_mig_instances_are_a_first_choice_only_on_request(
    requires: dict[str, object], usable: tuple[int, ...] | None
) -> None:
    instances = (GpuOffer(uuid=f"MIG-{n}", model="NVIDIA A100-SXM4-40GB MIG 3g.20gb") for n in (1, 2))
    mixed = node("n1", gpu("GPU-0"), *instances)
    assert mixed.admits(need(**requires)) == usable
    assert ("--gpu-model MIG" in tally(need(**requires), [mixed], idle=True)[0]) == (usable is None)


def divided(name: str) -> Offer:
    offer = box(name, gpus=2)
    return replace(offer, gpus=tuple(replace(device, model="A100 MIG 3g.20gb") for device in offer.gpus))


def test_mig_instances_are_combined_if_no_node_has_enough_whole_gpus() -> None:
    cluster = PlannedCluster(divided("mig"), box("small", gpus=1))
    cluster.runs("mig", need(gpus=1))
    (job,) = cluster.jobs(need(gpus=2, avoid=["mig"]))
    cluster.jobs(need(gpus=1, node="mig"))
    assert (cluster.places(), list(cluster.reserved)) == ({}, [job])
    cluster = PlannedCluster(divided("mig"), box("small", gpus=1))
    (job,) = cluster.jobs(need(gpus=2))
    assert cluster.places() == {job: "mig"}


def test_job_waits_for_whole_gpus_although_mig_instances_are_free() -> None:
    cluster = PlannedCluster(divided("mig"), box("whole", gpus=2))
    first, _ = cluster.jobs(need(gpus=2), 2)
    assert cluster.places() == {first: "whole"}
