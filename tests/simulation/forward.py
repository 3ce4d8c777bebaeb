"""What a node does with an order that a client gives it: `p2p.api.server.forward` in small.

It asks its own desk if it leads, else whom it believes to lead, and asks again, with the same key and name, when
another leads or nothing was done. What it has given up may still arrive: TCP keeps what a cut link does not carry.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2p.ids import node_of
from tests.simulation.requests import Request

if TYPE_CHECKING:
    from p2p.ids import VoterId
    from tests.simulation.node import Node

MAX_HOPS = 2
DEADLINE_SECONDS = 3.0
LOOK_SECONDS = 0.05  # between two looks at who leads


class Forward:
    """One order at one node; gone if the process dies. `unknown`: an attempt may have been done."""

    def __init__(self, node: Node, request: Request, hops: int = 0) -> None:
        self._node, self._request, self._hops = node, request, hops
        self._until = node.world.now + DEADLINE_SECONDS
        self._name = request.ask
        self._unknown = False
        self._attempt: Request | None = None
        self._asked: VoterId | None = None
        self._once()

    def _once(self) -> None:
        node, replica, request = self._node, self._node.replica, self._request
        if node.world.now >= self._until:
            request.answer(node, "unknown" if self._unknown else "refused", None)
            return
        self._asked = leader = self._leader()
        if replica.established and node.dispatcher is not None:
            self._attempt = request.again(self._name, self._answered)
            node.dispatcher.ask(self._attempt)
        elif self._hops >= MAX_HOPS:
            request.answer(node, "refused", None)
            return
        elif leader not in (None, node.voter):
            self._pass_on(node.world.nodes[node_of(leader)])
        node.later(LOOK_SECONDS, self._look, self._attempt)

    def _leader(self) -> VoterId | None:
        """Whom this node believes to lead. One that is no voter hears of it by gossip."""
        node, world = self._node, self._node.world
        if node.replica.established:
            return node.voter
        if node.replica.leader is not None or node.voter in node.replica.config.voters:
            return node.replica.leader
        told = [n.replica for n in world.nodes.values() if n.up and world.net.open(n.name, node.name)]
        newest = max((r for r in told if r.leader is not None), key=lambda r: r.term, default=None)
        return newest.leader if newest is not None else None

    def _pass_on(self, leader: Node) -> None:
        node, world = self._node, self._node.world
        if not self._name:
            world.keys += 1
            self._name = world.keys
        self._attempt = attempt = self._request.again(self._name, self._answered)
        attempt.via = node.name
        world.net.carry(node.name, leader.name, self._arrived, leader, leader.boots, attempt, self._hops + 1)

    @staticmethod
    def _arrived(leader: Node, boots: int, attempt: Request, hops: int) -> None:
        if leader.boots == boots:  # else nobody there knows the connection
            leader.enter(Forward, leader, attempt, hops)

    def _look(self, attempt: Request | None) -> None:
        """Whoever was asked and leads no more is not waited for."""
        if attempt is not self._attempt:
            return
        if attempt is not None and self._leader() in (None, self._asked) and self._node.world.now < self._until:
            self._node.later(LOOK_SECONDS, self._look, attempt)
            return
        self._unknown = self._unknown or attempt is not None
        self._attempt = None
        self._once()

    def _answered(self, attempt: Request, outcome: str, value: Any) -> None:
        self._node.enter(self._heard, attempt, outcome, value)

    def _heard(self, attempt: Request, outcome: str, value: Any) -> None:
        if attempt is not self._attempt:
            return  # another has been asked since
        self._attempt = None
        if outcome == "ok":
            self._request.answer(self._node, outcome, value)
        else:
            self._unknown = self._unknown or outcome == "unknown"
            self._node.later(LOOK_SECONDS, self._once)
