"""A small model of `p2p.api.server.forward`, which routes a client's request to the leader.

A node uses its own dispatcher if it leads, and otherwise forwards the request. It retries with the same key and request
id if the leader changes or nothing was done. An abandoned attempt may still arrive, because TCP buffers data while a
link is down.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from p2p.system.ids import node_of
from tests.simulation.requests import Request

if TYPE_CHECKING:
    from p2p.system.ids import VoterId
    from tests.simulation.node import Node

MAX_HOPS = 2
DEADLINE_SECONDS = 3.0
LOOK_SECONDS = 0.05  # interval between checks for a new leader


class Forward:
    """One request on one node, lost if the process dies. `_unknown` is set if an attempt may have been executed."""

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
        """Return the leader as this node knows it. A non-voter learns it through gossip."""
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
        if leader.boots == boots:  # a restart drops the connection
            leader.enter(Forward, leader, attempt, hops)

    def _look(self, attempt: Request | None) -> None:
        """Stop waiting for a node that has lost the leadership."""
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
            return  # superseded by a later attempt
        self._attempt = None
        if outcome == "ok":
            self._request.answer(self._node, outcome, value)
        else:
            self._unknown = self._unknown or outcome == "unknown"
            self._node.later(LOOK_SECONDS, self._once)
