"""Placement on the nodes of pools, and on nodes with a wall time."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from coordination.scheduling.fit import NO_END, Offer
from coordination.scheduling.own_nodes import CLAIM_GAP_MS
from coordination.scheduling.pending_reasons import PendingReasons
from coordination.scheduling.safety_net import OVERDUE_MS
from coordination.scheduling.wall_time import longest_bound_ms
from tests.unit.coordination.scheduling.test_planner import ONE, PlannedCluster
from tests.unit.coordination.scheduling.virtual_cluster import SECOND, need

FOUR = need(cpus=4)


class PooledCluster(PlannedCluster):
    """Nodes of four cores. Those whose names start with "a" belong to a pool, so they win ties by name."""

    def __init__(self, *names: str, leaves: dict[str, int] | None = None, **changes: Any) -> None:
        self.leaves = leaves or {}
        super().__init__(*(Offer(node=name, cpus=4, memory_mb=64_000) for name in names), **changes)

    def free(self, node: str, places: int = 64, *, waits: bool = True, **changes: Any) -> None:
        offer, pool = self.offers[node], "rented" if node.startswith("a") else ""
        leaves_ms = self.leaves[node] * SECOND if node in self.leaves else NO_END
        self.planner.set_node(replace(offer, **changes), offer, places, waits=waits, pool=pool, leaves_ms=leaves_ms)

    def nodes(self, **how: Any) -> list[str]:
        return list(self.places(**how).values())


def test_own_nodes_are_filled_first_and_then_one_pool_node_at_a_time() -> None:
    cluster = PooledCluster("a1", "a2", "a3", "own")
    cluster.runs("a2", ONE)
    cluster.jobs(ONE, 8)
    assert cluster.nodes() == ["own"] * 4 + ["a2"] * 3 + ["a1"]


def test_busy_pool_node_is_preferred_to_an_idle_one_that_has_the_files() -> None:
    cluster = PooledCluster("a1", "a2")
    cluster.planner.candidates.has_files = lambda node, root: node == "a1"
    cluster.runs("a2", ONE)
    cluster.jobs(replace(ONE, files=("root",)))
    assert cluster.nodes() == ["a2"]


@pytest.mark.parametrize("lanes", [1, 6], ids=["one lane", "distinct jobs"])
def test_only_jobs_beyond_the_capacity_of_a_node_between_claims_go_to_the_pool(lanes: int) -> None:
    cluster = PooledCluster("a1", "own")
    cluster.planner.close("own")
    for _ in range(lanes):
        cluster.jobs(ONE, 6 // lanes)
    assert cluster.nodes() == ["a1"] * 2
    cluster.free("own")
    assert cluster.nodes(thorough=False) == ["own"] * 4


def test_jobs_stop_waiting_for_an_own_node_that_does_not_claim_again() -> None:
    cluster = PooledCluster("a1", "own")
    cluster.planner.close("own")
    cluster.jobs(ONE, 3)
    assert cluster.nodes() == []
    cluster.now += CLAIM_GAP_MS / SECOND
    assert cluster.nodes() == ["a1"] * 3


def test_gang_waits_only_briefly_for_an_own_node_that_is_always_between_claims() -> None:
    cluster = PooledCluster("a1", "a2", "own")
    cluster.free("own", waits=False)
    cluster.jobs(replace(ONE, nodes=2))
    assert cluster.nodes() == []
    cluster.now += CLAIM_GAP_MS / SECOND
    cluster.free("own", waits=False)
    assert cluster.nodes() == ["a1 a2"]


@pytest.mark.parametrize(("limit", "nodes"), [(0, ["a1"]), (90, ["a1"]), (91, ["a2"]), (191, [])])
def test_job_gets_only_a_node_that_outlasts_its_time_limit(limit: int, nodes: list[str]) -> None:
    cluster = PooledCluster("a1", "a2", leaves={"a1": 100, "a2": 200})
    cluster.now = 10
    cluster.jobs(ONE, bound_ms=limit * SECOND)
    assert cluster.nodes() == nodes


def test_safety_net_does_not_place_a_job_that_is_too_long() -> None:
    cluster = PooledCluster("a1", leaves={"a1": 100})
    cluster.jobs(ONE, bound_ms=200 * SECOND)
    for _ in range(3):
        assert cluster.nodes() == []
        cluster.now += OVERDUE_MS / SECOND


def test_gang_needs_enough_time_on_every_node() -> None:
    cluster = PooledCluster("a1", "a2", "a3", leaves={"a1": 200, "a2": 50, "a3": 200})
    cluster.jobs(replace(ONE, nodes=2), bound_ms=100 * SECOND)
    assert cluster.nodes() == ["a1 a3"]


def test_job_returns_to_the_node_where_it_failed_if_the_others_leave_too_soon() -> None:
    cluster = PooledCluster("a1", "own", leaves={"a1": 50})
    cluster.jobs(replace(ONE, avoid=frozenset({"own"})), bound_ms=100 * SECOND)
    assert cluster.nodes() == ["own"]


def test_reservation_skips_a_node_that_would_have_too_little_time_left_by_then() -> None:
    cluster = PooledCluster("a1", "a2", leaves={"a1": 120})
    cluster.runs("a1", ONE, bound_ms=50 * SECOND)
    cluster.runs("a2", ONE, bound_ms=500 * SECOND)
    (large,) = cluster.jobs(FOUR, bound_ms=100 * SECOND)
    cluster.jobs(ONE)
    assert cluster.nodes() == ["a1"]
    assert cluster.reserved[large].nodes == ("a2",)


def test_reservation_is_given_up_when_its_node_has_too_little_time_left() -> None:
    cluster = PooledCluster("a1", leaves={"a1": 120})
    cluster.runs("a1", ONE)
    (large,) = cluster.jobs(FOUR, bound_ms=100 * SECOND)
    cluster.jobs(ONE)
    assert (cluster.nodes(), list(cluster.reserved)) == ([], [large])
    cluster.now = 21
    assert (cluster.nodes(), cluster.reserved) == (["a1"], {})


@pytest.mark.parametrize(("leaves", "preempts"), [(200, True), (112, False)])
def test_job_preempts_only_where_it_has_time_after_the_grace_period(leaves: int, preempts: bool) -> None:
    cluster = PooledCluster("a1", leaves={"a1": leaves})
    cluster.runs("a1", FOUR, priority=0)
    cluster.jobs(FOUR, priority=90, bound_ms=100 * SECOND)
    cluster.plan()
    cluster.now = 6
    assert bool(cluster.plan().preemptions) is preempts


def test_reason_names_the_wall_time() -> None:
    planner = PooledCluster("a1", leaves={"a1": 600}).planner
    reasons = PendingReasons(planner, list(planner.candidates.nodes.values()), 0, 0, lambda job: set(), list)
    job = {"requires": {}, "group": "default", "kind": "command", "priority": 50, "grace_seconds": 30}
    cache: dict[str, list[Any]] = {}
    assert reasons.why({**job, "timeout_seconds": 60}, 0, cache).says.startswith("fits now")
    why = reasons.why({**job, "timeout_seconds": 3600}, 0, cache).says
    assert "for its time limit and grace period; a1 leaves in 10 min, before its wall time ends" in why


@pytest.mark.parametrize(("wall", "notice", "seconds"), [(100, 30, 60), (36_000, 30, 35_670), (30, 30, 0)])
def test_longest_bound_allows_for_the_start_and_the_notice(wall: int, notice: int, seconds: int) -> None:
    assert longest_bound_ms(wall, notice) == seconds * SECOND
