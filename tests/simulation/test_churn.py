"""The voter set under churn: replacing machines loses no data, and a healthy cluster keeps its voters."""

from __future__ import annotations

import pytest

from tests.simulation.churn import Churn

LONG = pytest.mark.campaign("simulation")
SEEDS = pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=LONG) for seed in range(1, 6))])
NETWORKS = pytest.mark.parametrize("wan", [False, pytest.param(True, marks=LONG)], ids=["lan", "wan"])
LONGEST_PAUSE = {False: 5.0, True: 10.0}  # the simulated client asks a random node, and waits for a dead one


@SEEDS
@NETWORKS
def test_every_machine_is_replaced_three_times_with_notice(seed: int, wan: bool) -> None:
    churn = Churn(seed, wan=wan)
    for _ in range(9):
        oldest = churn.running()[0]
        lead = churn.rng.choice((5.0, 1.0, 0.0, -3.0, -15.0))  # negative: the newcomer starts after the notice
        if lead >= 0:
            churn.add()
        churn.run(max(lead, 0.0))
        churn.announce_leaving(oldest)
        churn.run(max(-lead, 0.0))
        if lead < 0:
            churn.add()
        churn.run(20.0 - max(-lead, 0.0))
        assert oldest not in churn.voters() | churn.learners()
        churn.cut_power(oldest)
        churn.run(10.0 - max(lead, 0.0))
    churn.run(5.0)
    assert (churn.voters(), churn.learners()) == (set(churn.running()), set())
    assert churn.longest_pause < LONGEST_PAUSE[wan]
    churn.check_nothing_is_lost()


@SEEDS
@NETWORKS
def test_machines_are_replaced_without_notice(seed: int, wan: bool) -> None:
    churn = Churn(seed, wan=wan)
    for _ in range(9 if seed else 4):
        victim = churn.rng.choice((churn.running()[0], churn.leader()))
        churn.add()
        churn.run(churn.rng.choice((0.0, 2.0, 10.0)))
        churn.cut_power(victim)
        churn.run_until(lambda: churn.voters() == set(churn.running()), 30.0 if wan else 22.0)
        churn.run(5.0)
    assert churn.voter_changes == 2 * (len(churn.machines) - 3)
    assert churn.longest_pause < LONGEST_PAUSE[wan]
    churn.check_nothing_is_lost()


@SEEDS
@NETWORKS
def test_voters_do_not_change_at_rest_in_short_partitions_or_in_a_rolling_restart(seed: int, wan: bool) -> None:
    churn = Churn(seed, 5, wan=wan)
    assert (len(churn.voters()), len(churn.learners())) == (3, 1)
    churn.run(60.0)
    for name in churn.running():
        links = churn.isolate({name})
        churn.run(8.0)
        churn.world.net.unblock(links)
        churn.run(8.0)
    for name in churn.running():
        churn.stop(name)
        churn.run(churn.rng.choice((3.0, 30.0)))
        churn.start(name)
        churn.run(5.0)
    churn.run(10.0)
    assert (churn.voter_changes, len(churn.learners())) == (0, 1)


@SEEDS
def test_long_partition_replaces_a_voter_once_and_it_returns_as_the_standby(seed: int) -> None:
    churn = Churn(seed, 4)
    cut_off = churn.rng.choice(sorted(churn.voters()))
    links = churn.isolate({cut_off})
    churn.run(60.0)
    churn.world.net.unblock(links)
    churn.run_until(lambda: churn.learners() == {cut_off}, 90.0)
    churn.run(20.0)
    assert churn.voter_changes == 2
    churn.check_nothing_is_lost()


@SEEDS
@pytest.mark.parametrize("meta", [{}, {"voter": True}], ids=["default", "asked to vote"])
@pytest.mark.parametrize("together", [False, True], ids=["in turn", "together"])
def test_three_nodes_shrink_to_one_and_grow_again(seed: int, meta: dict[str, bool], together: bool) -> None:
    churn = Churn(seed, meta=meta)
    *going, last = churn.rng.sample(churn.running(), 3)
    for group in [going] if together else [going[:1], going[1:]]:
        for name in group:
            churn.announce_leaving(name)
        churn.run(5.0)
        assert not set(group) & (churn.voters() | churn.learners())
        for name in group:
            churn.cut_power(name)
    assert (churn.voters(), churn.learners()) == ({last}, set())
    churn.add(**meta)
    churn.add(**meta)
    churn.run_until(lambda: len(churn.voters()) == 3, 10.0)
    assert churn.longest_pause < 5.0
    churn.check_nothing_is_lost()


@SEEDS
def test_voter_leaves_while_another_is_dead(seed: int) -> None:
    churn = Churn(seed)
    dead, leaving, last = churn.rng.sample(churn.running(), 3)
    churn.cut_power(dead)
    churn.run(1.0)
    churn.announce_leaving(leaving)
    churn.run_until(lambda: (churn.voters(), churn.learners()) == ({last}, set()), 15.0)
    churn.cut_power(leaving)
    churn.check_nothing_is_lost()


@SEEDS
@pytest.mark.parametrize(("spot", "lasting", "changes"), [(4, 3, 6), (1, 1, 2)])
def test_votes_move_from_spot_nodes_to_long_lived_ones(seed: int, spot: int, lasting: int, changes: int) -> None:
    churn = Churn(seed, spot, meta={"spot": True})
    long_lived = {churn.add() for _ in range(lasting)}
    churn.run(55.0)
    assert churn.voter_changes == 0
    churn.run(45.0)
    assert (churn.voters(), len(churn.learners()), churn.voter_changes) == (long_lived, 1, changes)
    churn.check_nothing_is_lost()


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=LONG if seed else pytest.mark.system) for seed in range(4)])
def test_flapping_long_lived_node_stops_taking_votes(seed: int) -> None:
    churn = Churn(seed, 4, meta={"spot": True})
    flapping = churn.add()
    for _ in range(8):
        churn.run(100.0)
        churn.cut_power(flapping)
        churn.run(40.0)
        churn.start(flapping)
    assert churn.voter_changes <= 4
