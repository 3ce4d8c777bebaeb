"""Voters that are far apart: the real replicas over a model of TCP, with all the safety checkers of `watch.py`."""

from __future__ import annotations

from collections.abc import Callable
from itertools import combinations

from p2p.raft.election.distance import Distances
from p2p.raft.election.rank import Timers
from p2p.raft.messages import Append, Message
from p2p.raft.replica import Measured, Received
from p2p.system.ids import NodeId, VoterId, node_of
from tests.simulation.node import Node
from tests.simulation.profile import Profile
from tests.simulation.schedule import Schedule
from tests.simulation.world import Network, World

LOCAL_SECONDS = 0.001
LEAST_RETRANSMISSION_SECONDS = 0.2

Belief = Callable[[str, str, str], float | None]  # what the first node takes for the round trip between the other two


class Tcp(Network):
    """Delivers in order. A lost packet stalls its connection for a retransmission timeout, which doubles each time."""

    def __init__(self, world: World) -> None:
        super().__init__(world)
        self.round_trips: dict[frozenset[str], float] = {}
        self.queued_seconds: dict[str, float] = {}  # in each node's uplink
        self._last_arrival: dict[tuple[NodeId, VoterId, bool], float] = {}

    def round_trip(self, a: str, b: str) -> float:
        return self.round_trips.get(frozenset((a, b)), LOCAL_SECONDS)

    def send(self, name: NodeId, sender: VoterId, to: VoterId, message: Message) -> None:
        link = (name, node_of(to))
        round_trip = self.round_trip(*link)
        queued = self.queued_seconds.get(name, 0.0)
        delay = round_trip / 2 + queued + self.jitter * self._rng.random()
        timeout = round_trip + queued + self.queued_seconds.get(node_of(to), 0.0) + LEAST_RETRANSMISSION_SECONDS
        while round_trip > LOCAL_SECONDS and self._rng.random() < self.loss:
            delay += timeout
            timeout *= 2
        connection = (name, to, isinstance(message, Append) and bool(message.entries))
        arrival = max(self._world.now + delay, self._last_arrival.get(connection, 0.0))
        self._last_arrival[connection] = arrival
        self._world.at(arrival, self._deliver, link, 0, to, Received(sender, message))


def report_distances(world: World, belief: Belief, spot: frozenset[VoterId] = frozenset()) -> None:
    """Gives every replica its node's figures once a second, as `VoterAdmin.report_distances` does."""
    voters = [node.voter for node in world.nodes.values()]
    for name, node in world.nodes.items():
        node.receive(Measured(Distances.among(voters, lambda a, b, name=name: belief(name, a, b)), spot))
    world.after(1.0, report_distances, world, belief, spot)


class Sites:
    """The voters n1, n2 and so on, and a client that writes. They know the true distances unless `belief` is set."""

    def __init__(self, seed: int, voters: int = 3, *, loss: float = 0.0) -> None:
        self.schedule = Schedule(seed, Profile(voters=voters, ranks=False, clients=1, workers=0, think=2.0))
        self.world = self.schedule.world
        self.net = Tcp(self.world)
        self.net.loss = loss
        self.world.net = self.net
        self.nodes = self.world.nodes
        self.spot: frozenset[VoterId] = frozenset()
        self.rng = self.world.stream("sites")
        self.belief: Belief = lambda observer, a, b: self.net.round_trip(a, b)

    def start(self, timers: Timers | None = None) -> Sites:
        for node in self.nodes.values():
            node.timers = timers or Timers()
            node.boot()
        self.world.after(1.0, report_distances, self.world, self._believed, self.spot)
        self.run(10.0)
        self._first_elections = len(self.schedule.watch.changes.at)
        return self

    def _believed(self, observer: str, a: str, b: str) -> float | None:
        return self.belief(observer, a, b)

    def set_round_trips(self, *seconds: float) -> None:
        """In the order n1-n2, n1-n3, …, n2-n3, …"""
        self.net.round_trips = dict(zip(map(frozenset, combinations(self.nodes, 2)), seconds, strict=True))

    def move_away(self, name: str, seconds: float = 0.2) -> None:
        self.net.round_trips |= {frozenset((name, other)): seconds for other in self.nodes}

    def fill_uplink(self, name: str, queued_seconds: float) -> None:
        """The queue grows by a second each second, as in TCP's slow start. It stays full for 20 s, and then drains."""
        rising = [tenths / 10 for tenths in range(round(queued_seconds * 10))]
        for seconds in (*rising, *[queued_seconds] * 200, *reversed(rising)):
            self.net.queued_seconds[name] = seconds
            self.run(0.1)

    def run(self, seconds: float) -> None:
        self.world.run(self.world.now + seconds)

    @property
    def leader(self) -> Node:
        """The last one that was established."""
        return self.nodes[node_of(self.schedule.watch.established_at[-1][1])]

    @property
    def changes(self) -> int:
        """The number of elections since the start, at which two voters can win one after the other."""
        return len(self.schedule.watch.changes.at) - self._first_elections
