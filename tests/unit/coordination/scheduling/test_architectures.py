"""The label `arch`, and gangs on nodes of several architectures. The last character of a name chooses one."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coordination.pools import demand
from coordination.pools.backlog import PATIENCE_MS, PoolBacklog, free_soon
from coordination.pools.template import template
from coordination.scheduling.fit import PlannedNode
from coordination.scheduling.reasons import tally
from tests.unit.coordination.pools.support import pool
from tests.unit.coordination.scheduling.test_gangs import Sites
from tests.unit.coordination.scheduling.virtual_cluster import box, need

ARCHITECTURES = {"6": "x86_64", "4": "aarch64", "0": ""}
HOUR_MS = 3_600_000
ONE = need()
PAIR = need(nodes=2)


def sites(names):
    """As in `Sites`, two nodes can connect if their names share a letter."""
    cluster = Sites(*names.split())
    for name, offer in cluster.offers.items():
        cluster.offers[name] = replace(offer, arch=ARCHITECTURES[name[-1]])
        cluster.free(name)
    return cluster


def test_label_defaults_to_the_architecture():
    node = PlannedNode.of(replace(box("n"), arch="aarch64"))
    assert node.admits(need(labels={"arch": "aarch64"})) is not None
    assert node.admits(need(labels={"arch": "x86_64"})) is None
    assert node.admits(need(not_labels={"arch": "aarch64"})) is None
    assert PlannedNode.of(replace(box("n", arch="hopper"), arch="aarch64")).labels == {"arch": "hopper"}


def test_unknown_architecture_is_answered_with_the_known_ones():
    nodes = sites("a4 a6").planner.candidates.nodes.values()
    reason, _, _ = tally(need(labels={"arch": "amd64"}), nodes, idle=True)
    assert reason.endswith("aarch64, x86_64")


@pytest.mark.parametrize(
    ("names", "routes", "members"),
    [
        pytest.param("1a4 2a6 3a6", "require", "2a6 3a6", id="the best node has no partner"),
        pytest.param("1a4 2a6 3a6", "ignore", "2a6 3a6", id="without routes"),
        pytest.param("1a4 2a6 3a0", "require", "1a4 3a0", id="unknown architecture"),
        pytest.param("1a4 2a6", "require", "1a4 2a6", id="no architecture has enough"),
        pytest.param("1a4 2a6 3b6", "require", "1a4 2a6", id="equal nodes are apart"),
        pytest.param("1a4 2b4 3a6 4a6", "require", "3a6 4a6", id="only one architecture connects"),
    ],
)
def test_gang_mixes_architectures_only_if_it_could_not_run_otherwise(names, routes, members):
    cluster = sites(names)
    (gang,) = cluster.jobs(need(nodes=2, routes=routes))
    assert cluster.settle() == {gang: members}


def test_gang_reserves_a_busy_node_of_the_same_architecture():
    cluster = sites("1a4 2a6 3a6")
    (running,) = cluster.runs("3a6", ONE)
    (gang,) = cluster.jobs(PAIR)
    first, _ = cluster.jobs(ONE, 2)
    assert cluster.settle() == {first: "1a4"}
    cluster.ends(running)
    assert cluster.settle() == {gang: "2a6 3a6"}


def test_job_without_an_end_does_not_hold_a_gang_back_forever():
    cluster = sites("1a4 2a6 3a6")
    cluster.runs("3a6", ONE)
    (gang,) = cluster.jobs(PAIR)
    assert cluster.settle() == {}
    assert cluster.settle(HOUR_MS - 1) == {}
    assert cluster.settle(1) == {gang: "1a4 2a6"}


def test_gang_preempts_only_on_one_architecture():
    cluster = sites("1a4 2a6 3a6")
    for name in cluster.offers:
        cluster.runs(name, ONE, priority=10)
    (gang,) = cluster.jobs(PAIR, priority=90)
    cluster.settle()
    cluster.settle(10_000)
    assert cluster.reserved[gang].preempts
    assert sorted(cluster.reserved[gang].nodes) == ["2a6", "3a6"]


@pytest.mark.parametrize(("available", "rented"), [(1, 0), (5, 2)])
def test_pool_rents_no_machine_that_the_gang_would_not_use(available, rented):
    cluster = sites("1a6 2a6")
    planner = cluster.planner
    arm = pool()
    earlier = replace(box("gone"), arch="aarch64")
    planner.set_node(earlier, earlier, 8, waits=False, pool=arm.name)
    planner.remove_node("gone")
    cluster.runs("2a6", ONE)
    cluster.jobs(PAIR)
    backlog = PoolBacklog()
    backlog.look(planner, [template(arm)], 0, 0)
    waiting = backlog.look(planner, [template(arm)], PATIENCE_MS, 0)
    rooms = {name: free_soon(planner, name, 0, 0) for name in cluster.offers}
    supply = demand.Supply(pool=arm.name, price=1, template=template(arm), machines=available)
    assert demand.plan(waiting, rooms, [supply]).new[arm.name] == rented
