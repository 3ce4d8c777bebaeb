"""Tracks which members started together with the cluster. They may become voters without the stabilization wait.

The wait keeps a flapping member from weakening an established cluster. A new cluster has a single voter, so there it
only prolongs the time in which one failure stops the queue. Only the node that founded the cluster has this
state, and only in memory: after a restart or a change of leader, the wait applies to every member.
"""

from __future__ import annotations

import time
from collections.abc import Iterable

from p2p.cluster.membership.member import Member
from p2p.system.ids import NodeId

FORMING_SECONDS = 60.0  # a cluster counts as established this long after it was founded


class Formation:
    """The first `FORMING_SECONDS` of a cluster, as its founder sees them."""

    def __init__(self) -> None:
        self._until = float("-inf")  # monotonic
        self._founders: frozenset[NodeId] = frozenset()
        self._flapped: set[NodeId] = set()

    def begin(self, founders: Iterable[NodeId]) -> None:
        """Records that this node has just founded the cluster, with the agreement of `founders`."""
        self._until, self._founders = time.monotonic() + FORMING_SECONDS, frozenset(founders)

    @property
    def active(self) -> bool:
        return time.monotonic() < self._until

    def changed(self, member: Member, old: Member | None) -> None:
        """Records a change of state. After a member's first appearance, any change is a suspicion or a restart."""
        if self.active and old is not None:
            self._flapped.add(member.node)

    def awaited(self, members: Iterable[Member]) -> set[NodeId]:
        """The founders that gossip has not reported yet."""
        return set(self._founders) - {member.node for member in members} if self.active else set()

    def started_together(self, members: list[Member]) -> set[NodeId]:
        """The members that need not wait. Empty until all founders have joined, so that the autopilot chooses among
        all of them by wish, zone and priority."""
        if not self.active or self.awaited(members):
            return set()
        return {member.node for member in members} - self._flapped
