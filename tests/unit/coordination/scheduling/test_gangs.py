"""Gangs and the routes between nodes. Two nodes can connect if their names share a letter."""

from __future__ import annotations

from dataclasses import replace

import pytest

from coordination.jobs.features import ROUTE_CHECKS
from coordination.pools import demand
from coordination.pools.backlog import PATIENCE_MS as POOL_PATIENCE_MS
from coordination.pools.backlog import PoolBacklog, free_soon
from coordination.pools.template import template
from coordination.scheduling.gangs import LONG_PATIENCE_MS, PATIENCE_MS, SLOWEST_REPEAT_MS
from coordination.scheduling.routes import FRESH_MS, MeasuredRoutes
from tests.unit.coordination.pools.support import pool
from tests.unit.coordination.scheduling.test_planner import PlannedCluster
from tests.unit.coordination.scheduling.virtual_cluster import SECOND, box, need

ONE, PAIR = need(), need(nodes=2)


class Sites(PlannedCluster):
    def __init__(self, *names, old=()):
        offers = [box(name, cpus=1) for name in names]
        super().__init__(*(offer if offer.node in old else replace(offer, features={ROUTE_CHECKS}) for offer in offers))
        self.routes, self.probes, self.blocked = self.planner.gangs.routes, 0, set()

    def measure(self):
        for source, target in [(source, to) for source, targets in self.routes.wanted.items() for to in targets]:
            shares_site = any(letter.isalpha() and letter in target for letter in source)
            works = shares_site and (source, target) not in self.blocked
            self.routes.record(source, target, (target,) * works, "no response", round(self.now * SECOND))
            self.planner.candidates.news.add(source)  # as the leader does
            self.probes += 1
        self.planner.note_routes()

    def settle(self, ms=0, *, expects_nodes=False):
        """Lets time pass, then plans and measures until nothing is left to measure. Returns the placed jobs."""
        self.now += ms / SECOND
        placed = {}
        for _ in range(6):
            gangs = [(lane.need, 0) for lane in self.planner.lanes.values() if lane.need.nodes > 1]
            self.planner.gangs.review(gangs, round(self.now * SECOND), lambda: expects_nodes)
            placed |= self.places()
            self.measure()
        return placed


def test_nothing_is_measured_without_gangs_and_only_the_members_on_a_flat_network():
    cluster = Sites(*(f"{n:03}a" for n in range(1_000)))
    cluster.jobs(ONE, 5)
    assert len(cluster.settle()) == 5 and cluster.probes == 0
    cluster.jobs(need(nodes=4))
    assert not cluster.places()
    cluster.measure()
    assert len(cluster.places()) == 1 and cluster.probes == 4 * 3


@pytest.mark.parametrize("size", [4, 40])
def test_gang_finds_a_site_among_a_thousand_nodes_with_few_probes(size):
    cluster = Sites(*(f"{n:03}{'ab'[n % 2]}" for n in range(1_000)))
    (gang,) = cluster.jobs(need(nodes=size))
    assert len({name[-1] for name in cluster.settle()[gang].split()}) == 1
    assert cluster.probes < 10_000, "a hundredth of all routes"


@pytest.mark.parametrize(
    ("names", "size", "members"),
    [("1a 2b 3b 4a", 2, "2b 3b"), ("1ab 2a 3b 4b", 3, "1ab 3b 4b")],
    ids=["two sites", "a node in two networks"],
)
def test_gang_gets_the_best_nodes_that_all_connect(names, size, members):
    cluster = Sites(*names.split())
    (gang,) = cluster.jobs(need(nodes=size))
    assert cluster.settle() == {gang: members}


def test_node_that_cannot_be_measured_is_placed_without_a_measurement():
    cluster = Sites("1a", "2b", old=["2b"])
    (gang,) = cluster.jobs(PAIR)
    assert cluster.places() == {gang: "1a 2b"} and cluster.routes.addresses(["1a", "2b"]) is None


def test_route_that_fails_in_one_direction_is_avoided_until_it_returns():
    cluster = Sites("1a", "2a")
    (first,) = cluster.jobs(PAIR)
    assert first in cluster.settle()
    cluster.ends(first)
    cluster.blocked = {("2a", "1a")}
    (second,) = cluster.jobs(need(nodes=2, routes="require"))
    assert not cluster.settle(FRESH_MS + 1) and not cluster.settle(2 * LONG_PATIENCE_MS)
    cluster.blocked = set()
    assert second in cluster.settle(SLOWEST_REPEAT_MS)


@pytest.mark.parametrize(("expects_nodes", "patience_ms"), [(False, PATIENCE_MS), (True, LONG_PATIENCE_MS)])
def test_gang_that_only_prefers_routes_starts_without_them_in_the_end(expects_nodes, patience_ms):
    cluster = Sites("1a", "2b")
    (gang,) = cluster.jobs(PAIR)
    assert not cluster.settle() and not cluster.settle(patience_ms - SECOND, expects_nodes=expects_nodes)
    assert gang in cluster.settle(SECOND, expects_nodes=expects_nodes)


def test_gang_that_only_prefers_routes_does_not_wait_for_ever_for_a_busy_site():
    cluster = Sites("1a", "2b", "3b")
    cluster.runs("3b", ONE)
    (gang,) = cluster.jobs(PAIR)
    assert not cluster.settle() and not cluster.settle(LONG_PATIENCE_MS - SECOND)
    assert cluster.settle(SECOND) == {gang: "1a 2b"}


def test_gang_waits_for_a_busy_site_and_reserves_only_there():
    cluster = Sites("1a", "2b", "3b")
    (busy,) = cluster.runs("3b", ONE)
    (gang,), (small, _) = cluster.jobs(need(nodes=2, routes="require")), cluster.jobs(ONE, 2)
    assert cluster.settle() == {small: "1a"} and not cluster.settle(2 * LONG_PATIENCE_MS)
    assert set(cluster.reserved[gang].nodes) == {"2b", "3b"}
    cluster.ends(busy)
    assert cluster.settle() == {gang: "2b 3b"}


@pytest.mark.parametrize(("third", "preempted"), [("3b", {"2b", "3b"}), ("3c", set())])
def test_gang_preempts_only_where_it_can_connect(third, preempted):
    cluster = Sites("1a", "2b", third)
    for name in cluster.offers:
        cluster.runs(name, ONE, priority=10)
    cluster.jobs(PAIR, priority=90)
    for _ in range(3):
        cluster.settle(6 * SECOND)
    assert {
        name for name, jobs in cluster.planner.running.items() for job in jobs.values() if job.stopping
    } == preempted
    assert bool(cluster.reserved) == bool(preempted)


def test_gang_returns_to_a_node_where_it_failed_if_no_other_connects():
    cluster = Sites("1a", "2a", "3b")
    (gang,) = cluster.jobs(need(nodes=2, avoid=["1a"]))
    assert cluster.settle() == {gang: "1a 2a"}


@pytest.mark.parametrize(
    ("rented", "machines", "new", "wanted"),
    [("2b 3b", 8, 1, {"2b", "3b"}), ("2b 3b", 0, 0, set()), ("2b 3c", 8, 0, set())],
    ids=["the pool is a site", "the pool is too small", "its machines cannot connect"],
)
def test_pool_rents_only_machines_that_the_gang_could_use(rented, machines, new, wanted):
    cluster, backlog, fresh = Sites("1a", *rented.split()), PoolBacklog(), template(pool("p", cpus=1))
    planner = cluster.planner
    for name in rented.split():
        planner.set_node(cluster.offers[name], cluster.offers[name], 8, pool="p")
    cluster.jobs(need(nodes=3, routes="require"))

    def planned(machines):
        assert not cluster.settle(POOL_PATIENCE_MS)
        waiting = backlog.look(planner, [fresh], round(cluster.now * SECOND), 0)
        rooms = {name: free_soon(planner, name, 0, 0) for name in planner.candidates.nodes}
        found = demand.plan(waiting, rooms, [demand.Supply("p", fresh, machines)])
        return found.new["p"], found.wanted

    planned(machines)
    assert planned(machines) == (new, wanted)
    if not new:
        for name in rented.split():
            planner.remove_node(name)
        assert planned(machines + 2) == (0, set()), "released machines are not rented again"


def test_members_get_an_address_that_all_reach_or_else_one_that_each_reaches():
    routes, names = MeasuredRoutes(), ["a", "b", "c"]
    routes.measurable.update(names)
    routes.measure(names, 0)
    seen = {("b", "a"): ("loopback", "lan"), ("c", "a"): ("lan",), ("a", "c"): ("left",), ("b", "c"): ("right",)}
    for source in names:
        for target in names:
            routes.record(source, target, seen.get((source, target), (target,)), "", 0)
    assert routes.addresses(names) == [["lan", "b", "left"], ["lan", "b", "right"], ["lan", "b", "left"]]
