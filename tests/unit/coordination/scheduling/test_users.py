"""Fair share between the users of a group, and quotas, as the planner applies them."""

from __future__ import annotations

from typing import Any

import pytest

from coordination.scheduling.fair_share import FairShares
from coordination.scheduling.fit import Need
from coordination.scheduling.quotas import Quotas
from tests.unit.coordination.scheduling.test_planner import GPU, ONE, WHOLE, PlannedCluster
from tests.unit.coordination.scheduling.virtual_cluster import box, need


def one_at_a_time(cluster: PlannedCluster, jobs: int) -> list[int]:
    order = []
    for _ in range(jobs):
        (job,) = cluster.places()
        order.append(job)
        cluster.now += 10
        cluster.ends(job)
    return order


# -- fair share --------------------------------------------------------------------------------------------------------


def test_single_job_starts_before_the_rest_of_another_users_sweep() -> None:
    cluster = PlannedCluster(box("n", cpus=1))
    sweep = cluster.jobs(ONE, 5, user="ann")
    (single,) = cluster.jobs(ONE, user="bob")
    assert one_at_a_time(cluster, 3) == [sweep[0], single, sweep[1]]


def test_users_get_equal_parts_of_their_groups_share() -> None:
    cluster = PlannedCluster(box("n", cpus=8))
    sweeps = [cluster.jobs(ONE, 8, user=user, group=group) for user, group in ("ag", "bg", "ah")]
    placed = cluster.places().keys()
    assert [len(placed & set(sweep)) for sweep in sweeps] == [2, 2, 4]


def test_priority_comes_before_the_users_usage() -> None:
    cluster = PlannedCluster(box("n", cpus=1))
    (usual,) = cluster.jobs(ONE, user="bob")
    urgent = cluster.jobs(ONE, 2, user="ann", priority=51)
    assert one_at_a_time(cluster, 3) == [*urgent, usual]


def test_usage_alone_preempts_nothing() -> None:
    cluster = PlannedCluster(box("n", cpus=1), preempt_after_ms=0)
    cluster.runs("n", ONE, user="ann")
    cluster.jobs(ONE, user="bob")
    assert not cluster.plan().preemptions


def test_only_groups_with_several_recent_users_keep_a_record_per_user() -> None:
    shares, hours = FairShares(), 3_600_000
    shares.add("g", "k", 0.5, 0, "ann")
    assert not shares._users
    shares.add("g", "k", 0.25, 0, "bob")
    assert [shares.of_user("g", user, 0, 0.75) for user in ("ann", "bob", "cy")] == [0.5, 0.25, 0]
    shares.add("g", "k", -0.5, 1, "ann")
    shares.forget_idle(hours)
    assert not shares._users
    assert [shares.of_user("g", user, hours, 0.5) for user in ("ann", "bob")] == [0, 0.5]


# -- quotas ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("quotas", "wanted", "started"),
    [
        ({"ann": {"gpus": 3}}, GPU, 3),
        ({"ann": {"gpus": 1}}, need(gpus=1, gpu_share=0.25), 4),
        ({"ann": {"gpus": 5}}, need(gpus=1, nodes=2), 2),
        ({"ann": {"gpus": 0, "cpus": 2.5}}, ONE, 2),
        ({"ann": {"jobs": 3}}, need(cpus=0), 3),
        ({"ann": {"jobs": 2}}, need(nodes=2), 2),
        ({"*": {"gpus": 2}, "ann": {"cpus": 5}}, GPU, 2),
        ({"*": {"gpus": 2}, "ann": {"gpus": "unlimited"}}, GPU, 6),
        ({"bob": {"gpus": 1}}, GPU, 6),
    ],
    ids=["gpus", "fractions", "gangs", "cpus", "no resources", "a gang is one job", "default", "exempt", "another's"],
)
def test_quota_limits_the_jobs_of_one_round(quotas: dict[str, Any], wanted: Need, started: int) -> None:
    cluster = PlannedCluster(box("a", gpus=4), box("b", gpus=4))
    cluster.planner.set_quotas(quotas)
    cluster.jobs(wanted, 6, user="ann")
    assert len(cluster.plan().assignments) == started
    assert not cluster.plan().assignments, "claims that are being committed count"


def test_job_starts_on_an_unchanged_node_when_usage_falls_or_the_quota_rises() -> None:
    cluster = PlannedCluster(box("a"), box("b"))
    (running,) = cluster.runs("a", ONE, user="ann")
    cluster.planner.set_quotas({"ann": {"jobs": 1}})
    first, second = cluster.jobs(need(node="b"), 2, user="ann")
    assert cluster.places() == {}
    cluster.ends(running)
    assert cluster.places(thorough=False) == {first: "b"}
    assert cluster.places() == {}
    cluster.planner.set_quotas({})
    assert cluster.places(thorough=False) == {second: "b"}


def test_job_over_quota_reserves_nothing_preempts_nothing_and_is_not_overdue() -> None:
    cluster = PlannedCluster(box("a", gpus=4), box("b", gpus=1))
    cluster.runs("a", GPU, user="bob", priority=0)
    cluster.jobs(WHOLE, user="ann", priority=90)
    cluster.jobs(GPU, 1, user="bob", priority=0)
    cluster.planner.close("b")
    assert cluster.places() == {} and cluster.reserved
    cluster.planner.set_quotas({"ann": {"gpus": 0}})
    assert not cluster.reserved
    assert len(cluster.places()) == 1
    cluster.jobs(GPU, user="ann")
    for _ in range(40):
        cluster.now += 1
        assert cluster.plan() == ([], [], False)
    assert not cluster.reserved and not cluster.planner.safety_net.overdue(10**9)
    cluster.planner.set_quotas({})
    assert not cluster.plan().preemptions, "the wait before preemption starts now"
    cluster.now += 5
    assert cluster.plan().preemptions


def test_lanes_over_quota_are_skipped_in_blocks() -> None:
    cluster = PlannedCluster(box("a", gpus=4))
    cluster.planner.set_quotas({"ann": {"gpus": 1}})
    for n in range(1_000):
        cluster.jobs(need(gpus=1, memory_mb=1_024 + n), user="ann")
    (running,) = cluster.places()
    looked = cluster.planner.shelves.looked
    cluster.ends(running)
    assert len(cluster.places(thorough=False)) == 1
    assert cluster.planner.shelves.looked - looked < 100


def test_reason_says_whether_the_default_applies_and_whether_waiting_helps() -> None:
    quotas = Quotas({"*": {"gpus": 1}})
    assert quotas.why("ann", GPU) is None and quotas.why("", WHOLE) is None
    assert quotas.why("ann", need(gpus=1, nodes=2)) == (
        "waits for quota, which an admin must raise: the job needs 2 GPUs on its 2 nodes, but the default quota for "
        "ann is 1 GPU"
    )
