"""`PeerLinks` without sockets, for tests: endpoints on one event loop, joined by a hub that can drop payloads and cut
links.

It has the same guarantees and limits as `links.PeerLinks`; tests/conformance checks both. Like a real partition, a cut
is not reported. Like a process that dies, a stopped endpoint is reported to the others.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Collection

from p2p.cluster.transport import Channel, OnLink, OnReceive, check_size, ignore
from p2p.cluster.transport.outbox import LIMITS, Outbox
from p2p.system.ids import NodeId, VoterId, node_of


class Hub:
    """The network. `loss` is the share of payloads that vanish, drawn from `seed`."""

    def __init__(self, *, seed: int = 0) -> None:
        self.loss = 0.0
        self.lost = 0  # payloads
        self._random = random.Random(seed)
        self._endpoints: dict[NodeId, MemoryTransport] = {}
        self._cuts: set[tuple[NodeId, NodeId]] = set()

    def join(self, voter: VoterId) -> MemoryTransport:
        """Creates an endpoint for this voter, which is connected from `start` to `stop`."""
        return MemoryTransport(self, voter)

    def cut(self, sender: NodeId, receiver: NodeId) -> None:
        """Blocks payloads in one direction."""
        self._cuts.add((sender, receiver))

    def partition(self, *groups: Collection[NodeId]) -> None:
        """Blocks payloads between the groups in both directions."""
        for group in groups:
            for other in groups:
                if group is not other:
                    self._cuts.update((a, b) for a in group for b in other)

    def heal(self) -> None:
        """Removes all cuts and loss."""
        self._cuts.clear()
        self.loss = 0.0

    def passes(self, sender: NodeId, receiver: NodeId) -> bool:
        """Whether one payload gets through now."""
        if (sender, receiver) in self._cuts or self._random.random() < self.loss:
            self.lost += 1
            return False
        return True

    def at(self, node: NodeId) -> MemoryTransport | None:
        """The connected endpoint of this node, regardless of its disk id."""
        return self._endpoints.get(node)

    def plug(self, endpoint: MemoryTransport) -> None:
        """Connects an endpoint, replacing any from an earlier start of the node."""
        self._endpoints[node_of(endpoint.voter)] = endpoint

    def unplug(self, endpoint: MemoryTransport) -> None:
        """Disconnects an endpoint, and reports that to all others that know it."""
        if self._endpoints.get(node_of(endpoint.voter)) is endpoint:
            del self._endpoints[node_of(endpoint.voter)]
            for other in self._endpoints.values():
                other.report_link(node_of(endpoint.voter), False)


class MemoryTransport:
    """See `p2p.cluster.transport.links.PeerLinks`."""

    def __init__(self, hub: Hub, voter: VoterId) -> None:
        self.voter = voter
        self.on_receive: OnReceive = ignore
        self.on_link: OnLink = ignore
        self._hub = hub
        self._outboxes: dict[tuple[VoterId, Channel], Outbox] = {}
        self._reported: dict[NodeId, bool] = {}
        self._running = False

    async def start(self) -> None:
        """Connects to the network."""
        self._hub.plug(self)
        self._running = True

    async def stop(self) -> None:
        """Sends the queued messages that the network can deliver, and disconnects."""
        for (to, channel), outbox in self._outboxes.items():
            self._flush(to, channel, outbox)
        self._running = False
        self._hub.unplug(self)

    def send(self, to: VoterId, channel: Channel, payload: bytes) -> None:
        """See `p2p.cluster.transport.links.PeerLinks.send`."""
        check_size(payload)
        if not self._running or to == self.voter:
            return
        outbox = self._outboxes.get((to, channel))
        if outbox is None:
            outbox = self._outboxes[to, channel] = Outbox(LIMITS[channel])
        if not len(outbox):
            asyncio.get_running_loop().call_soon(self._flush, to, channel, outbox)
        outbox.put(payload)

    def report_link(self, node: NodeId, up: bool) -> None:
        """Calls `on_link` once for each change. A node that was never connected is not reported as lost."""
        known = self._reported.get(node)
        if self._running and known is not up and (up or known is not None):
            self._reported[node] = up
            self.on_link(node, up)

    def _flush(self, to: VoterId, channel: Channel, outbox: Outbox) -> None:
        if not self._running:
            return
        while batch := outbox.take():
            for payload in batch:
                self._carry(to, channel, payload)

    def _carry(self, to: VoterId, channel: Channel, payload: bytes) -> None:
        sender, receiver = node_of(self.voter), node_of(to)
        if not self._hub.passes(sender, receiver):
            return
        endpoint = self._hub.at(receiver)
        if endpoint is None:
            self._reported.setdefault(receiver, True)  # a refused connection is reported even for an unknown node
            self.report_link(receiver, False)
            return
        if endpoint.voter != to:
            return
        self.report_link(receiver, True)
        endpoint.report_link(sender, True)
        endpoint.on_receive(self.voter, payload)
