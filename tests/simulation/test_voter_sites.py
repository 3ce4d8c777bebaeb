"""Votes spread over sites that have no labels, with real replicas and gossip. copies/test_votes.py has more fleets."""

from __future__ import annotations

import pytest

from tests.simulation.churn import Churn
from tests.simulation.copies.bugs import planted

LONG = pytest.mark.campaign("simulation")
SEEDS = pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=LONG) for seed in range(1, 6))])
FLEETS = pytest.mark.parametrize(
    ("first", "later", "votes"),
    [
        ("aaa", "bc", [1, 1, 1]),
        pytest.param("aab", "bcc", [1, 1, 1], marks=LONG),
        pytest.param("aaaaa", "bbc", [2, 2, 1], marks=LONG),
        pytest.param("aaabb", "cc", [2, 2, 1], marks=LONG),
    ],
)


def spread(seed: int, first: str, later: str, votes: list[int], **settings: int) -> Churn:
    """The `first` machines have all votes when the others join."""
    churn = Churn(seed, first, voter_target=sum(votes), **settings)
    for site in later:
        churn.add(site)
    churn.run_until(lambda: churn.votes_by_site() == votes, 40.0)
    return churn


@SEEDS
@FLEETS
def test_queue_continues_after_the_loss_of_a_site(seed: int, first: str, later: str, votes: list[int]) -> None:
    churn = spread(seed, first, later, votes)
    site = churn.machines[churn.leader()].site if seed % 2 == 0 else churn.rng.choice("abc")
    for name in churn.running():
        if churn.machines[name].site == site:
            churn.cut_power(name)
    churn.run(25.0)
    assert churn.longest_pause < 10.0
    churn.check_nothing_is_lost()


@SEEDS
@pytest.mark.parametrize("standbys", [1, pytest.param(0, marks=LONG)])
def test_two_sites_share_three_votes_and_then_keep_them(seed: int, standbys: int) -> None:
    churn = spread(seed, "aaa", "bb", [2, 1], standbys=standbys)
    churn.run(30.0)
    assert (churn.votes_by_site(), churn.voter_changes, len(churn.learners())) == ([2, 1], 2, standbys)


@LONG
@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("standbys", [0, 1])
@pytest.mark.parametrize(("sites", "votes"), [("aaabc", [1, 1, 1]), ("aaabbcc", [2, 2, 1])])
def test_votes_stay_spread_while_machines_are_replaced(seed: int, standbys: int, sites: str, votes: list[int]) -> None:
    churn = spread(seed, sites, "", votes, standbys=standbys)
    for _ in range(5):
        victim = churn.rng.choice(sorted(churn.voters()))
        if churn.rng.random() < 0.5:
            churn.announce_leaving(victim)
            churn.run(15.0)
        churn.cut_power(victim)
        churn.run(churn.rng.choice((0.0, 30.0)))
        churn.add(churn.machines[victim].site)
        churn.run(45.0)
        assert churn.votes_by_site() == votes and churn.voters() <= set(churn.running())
    changes = churn.voter_changes
    churn.run(90.0)
    assert churn.voter_changes == changes
    churn.check_nothing_is_lost()


def test_voters_that_ignore_sites_are_found() -> None:
    with planted("only labels make sites"), pytest.raises(AssertionError, match="not within"):
        spread(0, "aaa", "bc", [1, 1, 1])
