"""The member table with its probe orders, digest and tombstones, which `put` updates at constant cost."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from heapq import nsmallest

from p2p.cluster.membership.config import MAX_TOMBSTONES, MembershipConfig
from p2p.cluster.membership.member import Member, State
from p2p.cluster.membership.message import FullState
from p2p.cluster.membership.probe_order import Draw, ProbeOrder
from p2p.system.ids import NodeId


class Roster:
    """`me`, this node's own record, is in the table and the digest, but in none of the probe orders."""

    def __init__(self, me: Member, draw: Draw, config: MembershipConfig) -> None:
        self._config = config
        self._me = me.node
        self.members: dict[NodeId, Member] = {}
        self.ring = ProbeOrder(draw)  # peers to probe: alive and suspect
        self.dialable = ProbeOrder(draw)  # those of them with an address
        self.lost = ProbeOrder(draw)  # dead ones with an address: they may be on the other side of a partition
        self.gone_at: dict[NodeId, float] = {}  # when each dead or departed member went away
        self._sum = 0
        self.put(me, 0.0)

    @property
    def size(self) -> int:
        """The number of alive or suspect members, including this node."""
        return len(self.ring) + 1

    def get(self, node: NodeId) -> Member | None:
        return self.members.get(node)

    def put(self, member: Member, now: float) -> None:
        node = member.node
        old = self.members.get(node)
        if old is not None and old.state.here:
            self._sum ^= old.fingerprint()
        if member.state.here:
            self._sum ^= member.fingerprint()
        self.members[node] = member
        if node == self._me:
            return
        if member.state.here:
            self.gone_at.pop(node, None)
            self.lost.discard(node)
            self.ring.add(node)
            (self.dialable.add if member.address else self.dialable.discard)(node)
        else:
            self.ring.discard(node)
            self.dialable.discard(node)
            self.gone_at.setdefault(node, now)
            (self.lost.add if member.state is State.DEAD and member.address else self.lost.discard)(node)

    def digest(self) -> bytes:
        """An order-independent, incrementally updated hash of the live records.

        Tombstones are excluded, because their slightly different expiry times would trigger full state transfers.
        """
        return self._sum.to_bytes(16, "big")

    def full(self, now: float) -> FullState:
        """All records, with tombstone ages so that they expire everywhere at the same time."""
        return self.state_of(self.members.values(), now)

    def state_of(self, members: Iterable[Member], now: float) -> FullState:
        chosen = tuple(members)
        ages = {m.node: int(now - self.gone_at[m.node]) for m in chosen if m.node in self.gone_at}
        return FullState(chosen, ages)

    def difference(self, theirs: FullState) -> Iterator[Member]:
        """The records that the other table lacks or has in an older version."""
        known = {member.node: member for member in theirs.members}
        for node, mine in self.members.items():
            other = known.get(node)
            if mine.overrides(other) if other is not None else mine.state.here:
                yield mine

    def kept_seconds(self, member: Member) -> float:
        """How long the tombstone of this member is kept."""
        return self._config.pool_tombstone_seconds if member.meta.get("pool") else self._config.tombstone_seconds

    def forget(self, now: float) -> list[NodeId]:
        """Drops tombstones that are old enough, and the oldest beyond the limit."""
        excess = max(len(self.gone_at) - MAX_TOMBSTONES, 0)
        oldest = set(nsmallest(excess, self.gone_at, key=self.gone_at.__getitem__))
        expired = {node for node, at in self.gone_at.items() if at <= now - self.kept_seconds(self.members[node])}
        dropped = [node for node in self.gone_at if node in expired or node in oldest]
        for node in dropped:
            self.lost.discard(node)
            del self.members[node], self.gone_at[node]
        return dropped

    def remove(self, node: NodeId) -> None:
        """Removes a member altogether, without a tombstone."""
        member = self.members.pop(node)
        if member.state.here:
            self._sum ^= member.fingerprint()
        for order in (self.ring, self.dialable, self.lost):
            order.discard(node)
        self.gone_at.pop(node, None)

    def check_invariants(self) -> None:
        here = {node for node, member in self.members.items() if member.state.here} - {self._me}
        assert set(self.ring) == here and len(self.ring) == len(here)
        assert set(self.dialable) == {node for node in here if self.members[node].address}
        assert set(self.gone_at) == {n for n, m in self.members.items() if not m.state.here} - {self._me}
        assert set(self.lost) == {n for n in self.gone_at if self.members[n].state is State.DEAD and self._dialled(n)}
        total = 0
        for member in self.members.values():
            total ^= member.fingerprint() if member.state.here else 0
        assert total == self._sum, "the digest does not match the table"

    def _dialled(self, node: NodeId) -> bool:
        return self.members[node].address is not None
