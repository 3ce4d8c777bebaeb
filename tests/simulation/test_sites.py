"""Voters that are far apart keep their leader, and leadership moves near the majority. Times are virtual."""

from __future__ import annotations

import math
import os
from dataclasses import replace

import pytest

from p2p.raft.election import distance
from p2p.raft.election.rank import Timers
from p2p.raft.replica import Transfer
from tests.simulation import profile
from tests.simulation.schedule import Schedule, small_limits
from tests.simulation.sites import Sites, report_distances

MORE = pytest.mark.campaign("simulation")
COUNT = int(os.environ.get("P2P_CAMPAIGN", "0")) or 5
SEEDS = pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=MORE) for seed in range(1, COUNT))])
LONG_RUNS = pytest.mark.parametrize(
    ("seed", "minutes"), [(0, 3), *(pytest.param(seed, 60, marks=MORE) for seed in range(1, COUNT))]
)
CONTINENTS = (0.25, 0.15, 0.08)


def started(seed: int, *round_trips: float, loss: float = 0.0) -> Sites:
    sites = Sites(seed, loss=loss)
    sites.set_round_trips(*round_trips)
    return sites.start()


# -- timers ------------------------------------------------------------------------------------------------------------


@LONG_RUNS
def test_equally_far_voters_keep_their_leader_despite_packet_loss(seed: int, minutes: int) -> None:
    sites = started(seed, 0.25, 0.25, 0.25, loss=0.01)
    sites.run(60 * minutes)
    assert sites.changes == 0


@SEEDS
def test_leader_survives_on_the_far_voter_when_its_neighbour_dies(seed: int) -> None:
    sites = started(seed, 0.25, 0.25, 0.001, loss=0.01)
    sites.nodes["n2"].crash(power=True)
    sites.run(60)
    assert sites.changes == 0


@SEEDS
@pytest.mark.parametrize(("queued_seconds", "loss"), [(2.0, 0.02), (4.0, 0.0)])
def test_full_uplink_causes_no_election(seed: int, queued_seconds: float, loss: float) -> None:
    sites = started(seed, *CONTINENTS, loss=loss)
    sites.fill_uplink(sites.leader.name, queued_seconds)
    assert sites.changes == 0


def test_leader_behind_a_full_uplink_outlasts_a_long_stall() -> None:
    sites = started(0, *CONTINENTS)
    for queued_seconds in (0.5, 1.0, 2.0, 2.0, 2.0, 2.0, 2.0, 9.0, 2.0, 2.0, 2.0):
        sites.net.queued_seconds["n3"] = queued_seconds
        sites.run(3)
    assert sites.leader.replica.established
    assert (sites.leader.name, sites.changes) == ("n3", 0)


def test_quick_responses_of_a_dead_voter_do_not_shorten_the_timeout() -> None:
    sites = Sites(0).start()
    sites.nodes["n2"].crash(power=True)
    for queued_seconds in (0.3, 0.7):
        sites.net.queued_seconds["n1"] = queued_seconds
        sites.run(10)
    assert sites.changes == 0


@SEEDS
@pytest.mark.parametrize(("round_trips", "seconds"), [(CONTINENTS, 5.0), ((0.001,) * 3, 0.9)], ids=["far", "local"])
def test_power_cut_causes_one_prompt_election(seed: int, round_trips: tuple[float, ...], seconds: float) -> None:
    sites = started(seed, *round_trips, loss=0.01)
    sites.leader.crash(power=True)
    sites.run(seconds)
    assert sites.leader.up
    assert sites.changes == 1


# -- who leads ---------------------------------------------------------------------------------------------------------


@SEEDS
def test_far_leader_hands_over_once_and_reports_why(seed: int) -> None:
    sites = Sites(seed).start()
    assert sites.leader.name == "n3"
    sites.move_away("n3")
    sites.run(45)
    sites.world.story = []
    sites.run(15)
    assert any(
        "is nearer to the majority (a round trip of 1 ms instead of 200 ms)" in line for line in sites.world.story
    )
    sites.world.story = None
    sites.move_away("n3", 0.001)
    sites.run(100)
    assert sites.leader.name != "n3"
    assert sites.changes == 1


@pytest.mark.parametrize("obstacle", ["priority", "preempt", "spot", "unknown", "small ratio", "small gain"])
def test_far_leader_stays(obstacle: str) -> None:
    sites = Sites(0)
    if obstacle == "priority":
        sites.nodes["n3"].priority = 1
    if obstacle == "spot":
        sites.spot = frozenset(sites.nodes[name].voter for name in ("n1", "n2"))
    if obstacle == "unknown":  # the other nodes have reported nothing
        sites.belief = lambda observer, a, b: 0.2 if "n3" in (a, b) else None
    sites.start(Timers(preempt_steady=math.inf) if obstacle == "preempt" else None)
    round_trips = {"small ratio": (0.13, 0.25, 0.25), "small gain": (0.001, 0.04, 0.04)}
    sites.set_round_trips(*round_trips.get(obstacle, (0.001, 0.2, 0.2)))
    sites.run(80)
    assert (sites.leader.name, sites.changes) == ("n3", 0)


def test_transfer_to_a_far_voter_holds_until_it_is_much_farther() -> None:
    sites = started(0, 0.1, 0.1, 0.001)
    assert sites.leader.order(Transfer(sites.nodes["n1"].voter))
    sites.run(100)
    assert sites.leader.name == "n1"
    sites.move_away("n1", 0.25)
    sites.run(60)
    assert sites.leader.name != "n1"


def test_target_that_dies_during_the_move_leaves_the_leader_in_place() -> None:
    sites = Sites(0).start()
    sites.move_away("n3")
    while not sites.leader.replica.transferring:
        assert sites.world.now < 90
        sites.run(0.05)
    sites.nodes["n1"].crash(power=True)
    sites.run(2.2)
    assert sites.leader.replica.established
    assert not sites.leader.replica.transferring
    assert sites.changes == 0


@SEEDS
@pytest.mark.parametrize("voters", [3, 5])
def test_near_voter_succeeds_a_dead_leader_despite_its_lower_id(seed: int, voters: int) -> None:
    sites = Sites(seed, voters).start()
    far = f"n{voters - 1}"
    sites.move_away(far)
    sites.schedule.pause(True)
    sites.run(5)
    sites.leader.crash(power=True)
    sites.run(5)
    assert sites.leader.name == f"n{voters - 2}"


# -- no flapping -------------------------------------------------------------------------------------------------------


@LONG_RUNS
def test_noisy_distances_move_nothing(seed: int, minutes: int) -> None:
    sites = started(seed, 0.15, 0.15, 0.15)
    sites.belief = lambda observer, a, b: 0.15 * sites.rng.lognormvariate(0, 1)
    sites.run(60 * minutes)
    assert sites.changes == 0


@LONG_RUNS
def test_distances_that_drift_across_the_threshold_move_the_leader_once(seed: int, minutes: int) -> None:
    sites = started(seed, 0.1, 0.2, 0.2)
    for second in range(60 * minutes):
        sites.move_away("n3", 0.15 + 0.09 * math.sin(second / 40))
        sites.run(1)
    assert sites.changes == 1


@LONG_RUNS
@pytest.mark.parametrize(("round_trip", "changes"), [(0.001, 0), (0.2, 1)])
def test_voters_that_each_believe_themselves_far_do_not_pass_the_leadership_around(
    seed: int, minutes: int, round_trip: float, changes: int
) -> None:
    sites = started(seed, *[round_trip] * 3)
    sites.belief = lambda observer, a, b: 0.3 if observer in (a, b) else 0.001
    sites.run(60 * minutes)
    assert sites.changes == changes


def test_leader_that_is_far_again_and_again_moves_less_and_less_often() -> None:
    """As when leading fills a node's uplink."""
    rule = distance.FarLeader()
    voters = ("a@1", "b@1", "c@1")
    moved_at = []
    for now in range(4_000):
        if rule.consider(0.2, {"b@1": 0.001}, voters, now):
            rule.note_move(now)
            moved_at.append(now)
    assert moved_at == [30, 91, 212, 453, 934, 1895, 3816]


@SEEDS
def test_random_distances_during_faults_violate_no_invariant(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(distance, "LASTING_SECONDS", 0.0)
    monkeypatch.setattr(distance, "LEAST_GAIN_SECONDS", 0.0)
    for number in range(5 * seed, 5 * seed + 5):
        run_with_random_distances(number)


def run_with_random_distances(seed: int) -> None:
    drawn = profile.draw(seed)
    drawn = replace(drawn, ranks=False, exam="", chaos=12.0, faults={"reset": 0.5} | drawn.faults)
    with small_limits(drawn.small):
        schedule = Schedule(seed, drawn)
        rng = schedule.world.stream("distances")

        def belief(observer: str, a: str, b: str) -> float | None:
            if schedule.nemesis.over:
                return None
            return rng.choice((None, 0.0001, 0.0001, 0.0001, 0.02, 0.02, 0.02, 0.02, 0.2, 60.0))

        for node in schedule.world.nodes.values():
            node.timers = Timers(preempt_steady=0.0, preempt_since_change=0.0)
        schedule.world.after(1.0, report_distances, schedule.world, belief)
        schedule.run()
