"""Virtual time, randomness and the network. Every event comes from a single heap ordered by (time, number)."""

from __future__ import annotations

import heapq
import random
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from p2p.raft.messages import Message
from p2p.raft.replica import Received, Unreachable
from p2p.system.ids import NodeId, VoterId, node_of
from tests.simulation.profile import Profile

if TYPE_CHECKING:
    from tests.simulation.node import Node

RESENT_SECONDS = 1.5  # maximum delay until TCP retransmits after a link is restored
RESET_SECONDS = 0.001  # delay until both ends detect a broken connection


class Violation(AssertionError):
    """An invariant was violated. `kind` is the checker's name."""

    def __init__(self, kind: str, what: str) -> None:
        super().__init__(f"{kind}: {what}")
        self.kind = kind


class World:
    """`run` processes events up to a given time. `note` adds to the transcript, if one is recorded."""

    def __init__(self, seed: int, profile: Profile, story: list[str] | None = None) -> None:
        self.seed, self.profile, self.story = seed, profile, story
        self.now = 0.0
        self.events = 0
        self.trace = 0  # a running hash of all events
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._number = 0
        self.nodes: dict[NodeId, Node] = {}
        self.coverage: Counter[tuple[str, str]] = Counter()
        self.jobs = self.keys = 0  # counters for job ids and request keys
        self.told: Callable[[Any, Any], None] = lambda request, value: None  # called when a client gets a response
        self.elected: list[Callable[[Any], None]] = []  # called with each newly elected leader
        self.net = Network(self)
        self.draws = self.stream("draws")

    def stream(self, name: str) -> random.Random:
        """Return an independent random stream, so that draws for one purpose do not affect another."""
        return random.Random(f"{name} {self.seed}")

    def at(self, when: float, act: Callable[..., None], *args: Any) -> None:
        self._number += 1
        heapq.heappush(self._heap, (when, self._number, act, args))

    def after(self, delay: float, act: Callable[..., None], *args: Any) -> None:
        self._number += 1
        heapq.heappush(self._heap, (self.now + delay, self._number, act, args))

    def run(self, until: float) -> None:
        heap, pop = self._heap, heapq.heappop
        while heap and heap[0][0] <= until:
            self.now, number, act, args = pop(heap)
            self.events += 1
            self.trace = hash((self.trace, self.now, number))
            act(*args)
        self.now = until

    def note(self, who: str, what: str) -> None:
        if self.story is not None:
            self.story.append(f"{self.now:9.4f}  {who:<6} {what}")

    def cover(self, fault: str, role: str) -> None:
        """Count a fault that hit a node in this role."""
        self.coverage[(fault, role)] += 1


class Network:
    """Directed links between nodes. `cut` holds the blocked links and `slow` the extra delay per link. `loss`,
    `duplicates` and `disorder` apply to all links."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._rng = world.stream("net")
        self.delay, self.jitter = world.profile.delay, world.profile.jitter
        self.cut: dict[tuple[NodeId, NodeId], int] = {}
        self.slow: dict[tuple[NodeId, NodeId], float] = {}
        self._links: dict[tuple[NodeId, VoterId], tuple[NodeId, NodeId]] = {}
        self._connection: dict[tuple[NodeId, NodeId], int] = {}  # number of resets per link
        self.loss = self.duplicates = self.disorder = 0.0
        self.sent = self.delivered = 0
        self._held: dict[tuple[NodeId, NodeId], list[tuple[Callable[..., None], tuple[Any, ...]]]] = {}
        self._resent = world.stream("tcp")

    def open(self, a: NodeId, b: NodeId) -> bool:
        """Return whether a message sent now from a to b would arrive."""
        return (a, b) not in self.cut

    def send(self, name: NodeId, sender: VoterId, to: VoterId, message: Message) -> None:
        """`name` is the sender's node."""
        self.sent += 1
        link = self._links.get((name, to)) or self._links.setdefault((name, to), (name, node_of(to)))
        if link in self.cut:
            return
        chance = self._rng.random
        if self.loss and chance() < self.loss:
            return
        delay = self.delay + self.jitter * chance() + self.slow.get(link, 0.0)
        if self.disorder and chance() < self.disorder:
            delay += 0.3 * chance()
        world = self._world
        broken = self._connection.get(link, 0)
        event = Received(sender, message)
        world.after(delay, self._deliver, link, broken, to, event)
        if self.duplicates and chance() < self.duplicates:
            world.after(delay + 0.2 * chance(), self._deliver, link, broken, to, event)

    def _deliver(self, link: tuple[NodeId, NodeId], broken: int, to: VoterId, event: Received) -> None:
        if link in self.cut or self._connection.get(link, 0) != broken:
            return
        node = self._world.nodes.get(link[1])
        if node is not None and node.voter == to:  # the transport drops messages for another disk
            self.delivered += 1
            node.receive(event)

    def carry(self, a: NodeId, b: NodeId, arrive: Callable[..., None], *args: Any) -> None:
        """Send a forwarded request. Like TCP, buffer it while the link is cut."""
        link = (a, b)
        if link in self.cut:
            self._held.setdefault(link, []).append((arrive, args))
        else:
            self._world.after(self.delay, self._carried, link, self._connection.get(link, 0), arrive, args)

    def _carried(
        self, link: tuple[NodeId, NodeId], broken: int, arrive: Callable[..., None], args: tuple[Any, ...]
    ) -> None:
        if self._connection.get(link, 0) != broken:
            return
        if link in self.cut:
            self._held.setdefault(link, []).append((arrive, args))
        else:
            arrive(*args)

    def _release(self, link: tuple[NodeId, NodeId]) -> None:
        """Retransmit the buffered data of a restored link."""
        for arrive, args in self._held.pop(link, ()):
            delay = RESENT_SECONDS * self._resent.random()
            self._world.note("net", f"{link[0]}>{link[1]} sends again, in {delay:.3f} s, what it had kept")
            self._world.after(delay, self._carried, link, self._connection.get(link, 0), arrive, args)

    def reset(self, a: NodeId, b: NodeId) -> None:
        """Break the connection, which loses the data in flight and notifies both ends."""
        for link in ((a, b), (b, a)):
            self._connection[link] = self._connection.get(link, 0) + 1
            self._held.pop(link, None)
            node, other = self._world.nodes.get(link[0]), self._world.nodes.get(link[1])
            if node is not None and other is not None:
                self._world.after(RESET_SECONDS, node.receive, Unreachable(other.voter))

    def block(self, links: list[tuple[NodeId, NodeId]]) -> None:
        for link in links:
            self.cut[link] = self.cut.get(link, 0) + 1

    def unblock(self, links: list[tuple[NodeId, NodeId]]) -> None:
        for link in links:
            left = self.cut.get(link, 0) - 1
            if left > 0:
                self.cut[link] = left
            else:
                self.cut.pop(link, None)
                self._release(link)

    def heal(self) -> None:
        self.cut.clear()
        for link in list(self._held):
            self._release(link)
        self.slow.clear()
        self.loss = self.duplicates = self.disorder = 0.0
        self.delay, self.jitter = min(self.delay, 0.01), min(self.jitter, 0.005)
