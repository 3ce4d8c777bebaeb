"""The autopilot in generated fleets: votes spread over the sites, and then stay where they are."""

from __future__ import annotations

import random
from collections import Counter
from itertools import combinations

import pytest

from p2p.raft.effects import Config
from tests.simulation.copies.bugs import planted
from tests.simulation.copies.scenario import Place, Scenario, at_sites
from tests.simulation.copies.simulation import Simulation
from tests.simulation.copies.votes import id_of
from tests.simulation.copies.world import LASTING, SPOT

LONG = pytest.mark.campaign("simulation")


def votes_by_site(simulation: Simulation) -> list[int]:
    sites = Counter(simulation.world.nodes[name].site for name in simulation.votes.voters)
    return sorted(sites.values(), reverse=True)


def settle(simulation: Simulation) -> None:
    """Fails if the autopilot never stops, or changes anything once all its waits are over."""
    world = simulation.world
    world.run(120.0)
    changes = world.seen["autopilot"]
    world.change("nothing", [])
    world.run(120.0)
    assert world.seen["autopilot"] == changes


def start_with(simulation: Simulation, voters: tuple[str, ...]) -> None:
    simulation.votes.adopt(Config(tuple(sorted(map(id_of, voters)))))
    simulation.world.change("voters chosen", [])
    settle(simulation)


def check_every_placement(sites: str, votes: list[int], standbys: int) -> None:
    simulation = Simulation(Scenario(at_sites(sites), voters=sum(votes), standbys=standbys))
    for voters in combinations(simulation.world.nodes, sum(votes)):
        start_with(simulation, voters)
        assert (votes_by_site(simulation), len(simulation.votes.config.learners)) == (votes, standbys), voters


@pytest.mark.parametrize("standbys", [0, 1])
@pytest.mark.parametrize(
    ("sites", "votes"),
    [
        ("aaabc", [1, 1, 1]),
        ("aaabbc", [2, 2, 1]),
        ("aaabb", [2, 1]),
        pytest.param("aaabbbccc", [1, 1, 1], marks=LONG),
        pytest.param("aaaaabbbccc", [2, 2, 1], marks=LONG),
        pytest.param("aaaaabbb", [3, 2], marks=LONG),
    ],
)
def test_votes_spread_from_every_placement(sites, votes, standbys):
    check_every_placement(sites, votes, standbys)


def test_voters_that_ignore_sites_are_found():
    with planted("only labels make sites"), pytest.raises(AssertionError):
        check_every_placement("aaabc", [1, 1, 1], 1)


def draw_fleet(rng: random.Random) -> Scenario:
    sites, (spot, asking, hidden, barred) = "abcd"[: rng.randint(1, 4)], (rng.choice((0.0, 0.3)) for _ in range(4))

    def place(*, is_first: bool) -> Place:
        wish = True if rng.random() < asking else False if rng.random() < barred and not is_first else None
        kind = SPOT if rng.random() < spot else LASTING
        return Place(rng.choice(sites), kind=kind, wish=wish, is_dialable=is_first or rng.random() >= hidden)

    places = tuple(place(is_first=not number) for number in range(rng.randint(3, 9)))
    return Scenario(places, voters=rng.choice((3, 5)), standbys=rng.choice((0, 1)))


def check_no_vote_could_move(simulation: Simulation) -> None:
    """A site with the majority has no ordinary voter whose vote an ordinary node at a much smaller site could take."""
    nodes = [node for node in simulation.world.nodes.values() if not node.is_lost]
    voters = [node for node in nodes if node.name in simulation.votes.voters]
    votes = Counter(node.site for node in voters)
    for giver in (node for node in voters if node.wish is None and 2 * votes[node.site] > len(voters)):
        for taker in (node for node in nodes if node not in voters and node.wish is None and node.is_dialable):
            is_as_lasting = taker.kind == LASTING or giver.kind == SPOT
            assert not (is_as_lasting and votes[giver.site] >= votes[taker.site] + 2), (giver, taker)


def run_fleet(seed: int, story: list[str] | None = None) -> None:
    rng = random.Random(seed)
    scenario = draw_fleet(rng)
    simulation = Simulation(scenario._replace(places=scenario.places[:3]), story)
    for place in scenario.places[3:]:
        simulation.add(place)
        simulation.world.run(rng.choice((0.0, 100.0)))
    for _ in range(3):
        settle(simulation)
        check_no_vote_could_move(simulation)
        if len(simulation.votes.voters) >= 3:
            simulation.faults.lose([simulation.world.nodes[rng.choice(simulation.votes.voters)]])
            simulation.world.run(rng.choice((0.0, 100.0)))
            simulation.add(rng.choice(scenario.places)._replace(wish=None, is_dialable=True))


@pytest.mark.parametrize("seeds", [20, pytest.param(3_000, marks=LONG)])
def test_votes_come_to_rest_in_generated_fleets(seeds):
    for seed in range(seeds):
        try:
            run_fleet(seed)
        except AssertionError as error:
            raise AssertionError(f"seed {seed}: {error}") from error
