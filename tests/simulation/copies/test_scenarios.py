"""Scripted cases. The checker is active in all of them."""

from __future__ import annotations

import pytest

from tests.simulation.copies.alerts import FEW_COPIES, IN_ONE_PLACE
from tests.simulation.copies.bugs import planted
from tests.simulation.copies.scenario import HOUR, Place, Scenario, at_sites
from tests.simulation.copies.simulation import Simulation
from tests.simulation.copies.world import MB, LongJob, Node, Tree
from tests.simulation.world import Violation


def cluster(sites: str, **scenario) -> tuple[Simulation, list[Node]]:
    simulation = Simulation(Scenario(at_sites(sites), **scenario))
    return simulation, list(simulation.world.nodes.values())


def sites_of(tree: Tree) -> set[str]:
    return {node.site for node in tree.holders.values() if not node.is_lost}


def test_job_on_a_disconnected_worker_completes_on_two_copies_after_the_outage():
    simulation, (*_, worker) = cluster("aaa")
    world = simulation.world
    world.spawn(simulation.faults.cut_off([worker], 24.0))
    world.run(10.0)
    outputs = simulation.jobs.complete(worker, MB)
    world.run(13.0)
    assert outputs.acknowledged_at is None
    world.run(5.0)
    assert outputs.acknowledged_at and len(outputs.holders) == 2 and not world.seen["completes with a warning"]


def test_job_completes_with_a_warning_if_the_other_node_stays_away():
    simulation, (worker, other) = cluster("aa")
    world = simulation.world
    world.spawn(simulation.faults.reboot([other], HOUR))
    outputs = simulation.jobs.complete(worker, MB)
    world.run(29.0)
    assert outputs.acknowledged_at is None
    world.run(10.0)
    assert outputs.acknowledged_at and world.seen["completes with a warning"] == 1
    world.run(HOUR)
    assert len(outputs.holders) == 2


@pytest.mark.parametrize("lost", "abc")
def test_outputs_that_are_a_minute_old_survive_the_loss_of_a_site(lost):
    simulation, nodes = cluster("aaabbcc")
    outputs = [simulation.jobs.complete(node, MB) for node in nodes * 3]
    simulation.world.run(60.0)
    simulation.faults.lose([node for node in nodes if node.site == lost])
    simulation.world.run(120.0)
    assert all(len(sites_of(tree)) == 2 for tree in outputs) and simulation.votes.leader is not None


def test_definition_survives_the_loss_of_two_voters_in_five():
    simulation, nodes = cluster("aaaaa", voters=5)
    simulation.jobs.apply_definition(nodes[0])
    simulation.world.run(1.0)
    first_holders = list(simulation.jobs.definition.holders.values())[:2]
    simulation.world.run(90.0)
    simulation.faults.lose(first_holders)
    assert sites_of(simulation.jobs.definition)


def test_snapshots_cross_a_link_that_is_slower_than_the_job():
    simulation, (host, *_) = cluster("aab", far_rate=MB)
    job = LongJob("training", interval_seconds=20.0, size_bytes=100 * MB, host=host)
    simulation.jobs.start_long_job(job, HOUR)
    simulation.world.run(150.0)
    for _ in range(50):
        simulation.world.run(17.0)
        newest = max(tree.acknowledged_at for tree in job.snapshots if "b" in sites_of(tree))
        assert simulation.world.now - newest < 2 * 100.0 + 30.0 and len(job.snapshots) <= 4
    assert not simulation.world.seen["alert: in one place"]


@pytest.mark.parametrize(("sites", "alert"), [("aa", FEW_COPIES), ("aab", IN_ONE_PLACE)])
def test_full_disk_raises_an_alert_until_the_copy_is_made(sites, alert):
    simulation, (worker, *_, full) = cluster(sites)
    simulation.world.spawn(simulation.faults.fill_disks([full], 0, HOUR))
    outputs = simulation.jobs.complete(worker, MB)
    simulation.world.run(600.0)
    assert (alert, outputs.root) in simulation.survey.alerts.active
    simulation.world.run(HOUR)
    assert full.name in outputs.holders and not simulation.survey.alerts.active


@pytest.mark.parametrize(
    "places", [at_sites("a"), at_sites("aaa"), (Place("a", "m"),) * 2], ids=["node", "site", "machine"]
)
def test_cluster_in_one_place_is_quiet(places):
    seen = Simulation(Scenario(places, seconds=3 * HOUR, long_job_seconds=2 * HOUR)).run()
    assert seen["completes"] and not [event for event in seen if "alert" in event or "warning" in event]


@pytest.mark.parametrize(
    ("bug", "case", "failure"),
    [
        (
            "a job wants only as many copies as there are live nodes",
            test_job_on_a_disconnected_worker_completes_on_two_copies_after_the_outage,
            "silent single copy",
        ),
        (
            "only labels make sites",
            lambda: Simulation(Scenario(at_sites("aabb"), seconds=HOUR)).run(),
            "at one site",
        ),
        ("the definition gets two copies", test_definition_survives_the_loss_of_two_voters_in_five, "every voter"),
    ],
)
def test_checker_finds_the_smallest_case_of_a_bug(bug, case, failure):
    with planted(bug), pytest.raises(Violation, match=failure):
        case()
