"""L6: a voter that is far behind in applying the journal, or short of disk space, leads only if no other voter can."""

from __future__ import annotations

from collections.abc import Callable
from itertools import pairwise

import pytest

from p2p.raft.election.rank import Timers
from tests.simulation.node import Node
from tests.simulation.profile import Profile
from tests.simulation.schedule import Schedule

SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.campaign("simulation")) for seed in range(1, 20))]
SLOW_ENTRY_SECONDS = 0.5
QUICK = Timers(preempt_steady=3.0, preempt_since_change=6.0)
NO_PREEMPTION = Timers(preempt_steady=float("inf"), preempt_longest=float("inf"))


class Voters:
    """A cluster under steady writes. `followers` are in the order in which they would campaign."""

    def __init__(self, seed: int, count: int = 3, timers: Timers | None = None) -> None:
        profile = Profile(voters=count, ranks=False, clients=2, workers=0, reads=0.0, think=0.1, snapshot_every=10**6)
        self.schedule = Schedule(seed, profile)
        self.world = self.schedule.world
        self.nodes = list(self.world.nodes.values())
        for node in self.nodes:
            node.timers = timers or node.timers
            node.boot()
        self.run(3.0)
        (self.leader,) = (node for node in self.nodes if node.replica.established)
        self.followers = [node for node in reversed(self.nodes) if node is not self.leader]

    def run(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    def seconds_until(self, condition: Callable[[], object]) -> float:
        began = self.world.now
        while not condition():
            self.run(0.02)
            assert self.world.now - began < 700.0
        return self.world.now - began

    def serving(self) -> Node | None:
        """The leader, once it has applied all earlier entries."""
        leaders = (node for node in self.nodes if node.up and node.replica.established)
        return next((node for node in leaders if node.machine.applied_index >= node.replica.journal.term_start), None)

    def fall_behind(self, *nodes: Node) -> None:
        """Gives the nodes a backlog that takes them about 40 seconds to apply."""
        for node in nodes:
            node.entry_seconds = SLOW_ENTRY_SECONDS
        self.seconds_until(lambda: all(node.told_upto - node.handed >= 40 / SLOW_ENTRY_SECONDS for node in nodes))

    def stop_writing(self) -> None:
        """Makes all logs equally long."""
        self.schedule.pause(True)
        self.run(0.5)

    def elected_since(self, when: float) -> list[str]:
        return [voter for at, voter, _ in self.schedule.watch.changes.at if at >= when]


# -- behind in applying ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("count", [3, 5])
def test_voter_that_is_behind_in_applying_lets_another_succeed_a_dead_leader(seed: int, count: int) -> None:
    voters = Voters(seed, count)
    *behind, current = voters.followers
    voters.fall_behind(*behind)
    voters.stop_writing()
    died = voters.world.now
    voters.leader.crash(power=False)
    assert voters.seconds_until(voters.serving) < 1.5
    assert voters.elected_since(died) == [current.voter]


@pytest.mark.parametrize("seed", SEEDS)
def test_voter_that_is_behind_but_alone_has_the_newest_entry_wins_and_hands_over(seed: int) -> None:
    voters = Voters(seed)
    behind, current = voters.followers
    voters.fall_behind(behind)
    voters.world.net.block([(voters.leader.name, current.name)])
    voters.seconds_until(lambda: behind.disk.last > current.disk.last + 1)
    died = voters.world.now
    voters.leader.crash(power=False)
    assert voters.seconds_until(voters.serving) < 3.0
    voters.run(10.0)
    assert voters.elected_since(died) == [behind.voter, current.voter]


@pytest.mark.parametrize("seed", SEEDS)
def test_one_leader_is_elected_when_every_voter_is_behind(seed: int) -> None:
    voters = Voters(seed)
    voters.fall_behind(*voters.followers)
    died = voters.world.now
    voters.leader.crash(power=False)
    assert voters.seconds_until(lambda: voters.elected_since(died)) < 2.0
    voters.seconds_until(voters.serving)
    assert len(voters.elected_since(died)) == 1


@pytest.mark.parametrize("seed", SEEDS)
def test_preferred_voter_gets_leadership_only_after_it_has_caught_up(seed: int) -> None:
    voters = Voters(seed, timers=QUICK)
    preferred = voters.followers[0]
    voters.fall_behind(preferred)
    preferred.replica.election.priority = 9
    voters.run(15.0)
    assert voters.serving() is voters.leader
    preferred.entry_seconds = 0.0
    assert voters.seconds_until(lambda: voters.serving() is preferred) < 5.0


# -- short of disk space -----------------------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("timers", [Timers(), NO_PREEMPTION], ids=["default", "no preemption"])
def test_leader_that_is_short_of_space_hands_over_to_the_voter_with_room(seed: int, timers: Timers) -> None:
    voters = Voters(seed, timers=timers)
    short, roomy = voters.followers
    short.set_disk_low(True)
    voters.run(timers.room_steady)
    began = voters.world.now
    voters.leader.set_disk_low(True)
    assert voters.seconds_until(lambda: voters.serving() is roomy) < 1.0
    assert voters.elected_since(began) == [roomy.voter]


@pytest.mark.parametrize("seed", SEEDS)
def test_leader_that_is_short_of_space_passes_over_a_dead_voter(seed: int) -> None:
    voters = Voters(seed)
    dead, roomy = voters.followers
    voters.stop_writing()
    voters.run(Timers().room_steady)
    dead.crash(power=False)
    voters.run(1.0)
    voters.leader.set_disk_low(True)
    assert voters.seconds_until(lambda: voters.serving() is roomy) < 0.5


@pytest.mark.parametrize("seed", SEEDS)
def test_cluster_without_room_keeps_its_leader_and_elects_another_when_it_dies(seed: int) -> None:
    voters = Voters(seed)
    voters.stop_writing()
    began = voters.world.now
    for priority, node in enumerate([voters.leader, *voters.followers]):
        node.replica.election.priority = priority
        node.set_disk_low(True)
    voters.run(150.0)
    assert not voters.elected_since(began)
    voters.leader.crash(power=False)
    assert voters.seconds_until(voters.serving) < 2.0


@pytest.mark.parametrize("seed", SEEDS)
def test_preferred_voter_regains_leadership_only_when_it_has_room(seed: int) -> None:
    voters = Voters(seed, timers=QUICK)
    voters.stop_writing()
    preferred, began = voters.leader, voters.world.now
    preferred.replica.election.priority = 9
    preferred.set_disk_low(True)
    voters.run(60.0)
    assert len(voters.elected_since(began)) == 1
    preferred.set_disk_low(False)
    assert voters.seconds_until(lambda: voters.serving() is preferred) >= QUICK.preempt_steady


@pytest.mark.parametrize("seed", SEEDS)
def test_voters_whose_space_hovers_around_the_limit_do_not_take_over(seed: int) -> None:
    voters = Voters(seed)
    voters.stop_writing()
    began = voters.world.now
    for turn in range(12):
        for number, node in enumerate(voters.nodes):
            node.set_disk_low((turn + number) % 2 == 0)
        voters.run(0.6 * Timers().room_steady)
    assert not voters.elected_since(began)


@pytest.mark.parametrize("seed", SEEDS)
def test_leadership_moves_less_and_less_often_if_leading_fills_the_disk(seed: int) -> None:
    voters = Voters(seed)
    voters.stop_writing()
    terms = []
    for _ in range(4):
        leader = voters.serving()
        for node in voters.nodes:
            node.set_disk_low(node is leader)
        terms.append(voters.seconds_until(lambda leader=leader: voters.serving() not in (None, leader)))
    assert all(later > 1.9 * earlier for earlier, later in pairwise(terms))
