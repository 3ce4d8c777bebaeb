"""Pending updates, each piggybacked on a limited number of messages (SWIM §4.1).

`Broadcasts` serves members that can be dialled. `Feed` serves outbound-only members through their anchors.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from itertools import islice
from math import ceil, log10

from p2p.cluster.membership.member import Member
from p2p.system.ids import NodeId

FEED_ENTRIES = 1_024  # newest changes an anchor can replay; a member that missed more compares the full state
FEED_REPEATS = 2  # replies in which a change is repeated: the first reply may have come too late


def retransmit_limit(members: int, mult: int) -> int:
    """mult x ceil(log10(n + 1)), which reaches all members with high probability (SWIM §4.1)."""
    return mult * ceil(log10(members + 1)) if members > 0 else mult


class Broadcasts:
    """Holds only the newest update for each node."""

    def __init__(self) -> None:
        self._tiers: list[dict[NodeId, Member]] = []  # index = how often sent; each a stack, the newest on top
        self._tier_of: dict[NodeId, int] = {}

    def __len__(self) -> int:
        return len(self._tier_of)

    def __contains__(self, node: NodeId) -> bool:
        return node in self._tier_of

    def put(self, member: Member) -> None:
        self.drop(member.node)
        self._push(member, 0)

    def drop(self, node: NodeId) -> None:
        tier = self._tier_of.pop(node, None)
        if tier is not None:
            del self._tiers[tier][node]

    def clear(self) -> None:
        self._tiers.clear()
        self._tier_of.clear()

    def take(
        self, budget: int, limit: int, *, exclude: Collection[NodeId] = (), uncounted: NodeId | None = None
    ) -> list[Member]:
        """Takes updates that fit into `budget` bytes, least sent and then newest first, skipping nodes in `exclude`.

        An update is dropped after `limit` sends. One about `uncounted` does not count as sent.
        """
        taken: list[tuple[int, Member]] = []
        aside: list[tuple[int, Member]] = []
        for sent, tier in enumerate(self._tiers):
            while tier and budget > 0:
                node, member = tier.popitem()
                del self._tier_of[node]
                if node in exclude:
                    aside.append((sent, member))
                elif (size := member.size()) > budget:
                    aside.append((sent, member))
                    budget = 0
                else:
                    budget -= size
                    taken.append((sent, member))
            if budget <= 0:
                break
        for sent, member in reversed(aside):
            self._push(member, sent)
        for sent, member in reversed(taken):
            if member.node == uncounted:
                self._push(member, sent)
            elif sent + 1 < limit:
                self._push(member, sent + 1)
        return [member for _, member in taken]

    def _push(self, member: Member, sent: int) -> None:
        while len(self._tiers) <= sent:
            self._tiers.append({})
        self._tiers[sent][member.node] = member
        self._tier_of[member.node] = sent

    def check_invariants(self) -> None:
        assert sum(map(len, self._tiers)) == len(self._tier_of)
        assert all(node in self._tiers[tier] for node, tier in self._tier_of.items())


class Feed:
    """Recent changes, and each outbound-only member's position in them.

    Replies are not acknowledged, so each change is repeated in the next few. Otherwise one lost reply would delay it
    until the next full comparison.
    """

    def __init__(self) -> None:
        self._changes: deque[tuple[int, NodeId]] = deque(maxlen=FEED_ENTRIES)
        self._newest: dict[NodeId, int] = {}  # node -> its newest change; older ones of it are skipped
        self._sent_up_to: dict[NodeId, int] = {}
        self._recent: dict[NodeId, deque[tuple[NodeId, ...]]] = {}  # by member: what was new in recent replies
        self._count = 0

    def changed(self, node: NodeId) -> None:
        if not self._sent_up_to:
            return  # no outbound-only member has this node as its anchor
        self._count += 1
        if len(self._changes) == FEED_ENTRIES:
            number, oldest = self._changes[0]
            if self._newest.get(oldest) == number:
                del self._newest[oldest]
        self._changes.append((self._count, node))
        self._newest[node] = self._count

    def track(self, node: NodeId) -> None:
        self._sent_up_to.setdefault(node, self._count)

    def forget(self, node: NodeId) -> None:
        self._sent_up_to.pop(node, None)
        self._recent.pop(node, None)

    def unsent(self, member: NodeId, most: int) -> list[tuple[int, NodeId]]:
        """Up to `most` unsent (number, node) changes, oldest first. Confirm each with `mark_sent`."""
        behind = self._count - self._sent_up_to.get(member, self._count)
        found: list[tuple[int, NodeId]] = []
        for change in islice(reversed(self._changes), behind):
            if self._newest.get(change[1]) == change[0]:
                found.append(change)
        return found[::-1][:most]

    def mark_sent(self, member: NodeId, number: int) -> None:
        self._sent_up_to[member] = number

    def again(self, member: NodeId) -> list[NodeId]:
        """The nodes whose changes were first sent in recent replies, newest first: to be repeated if there is room."""
        return [node for answer in reversed(self._recent.get(member, ())) for node in answer]

    def replied(self, member: NodeId, new: tuple[NodeId, ...]) -> None:
        """Records the nodes whose changes a reply to `member` carries for the first time."""
        self._recent.setdefault(member, deque(maxlen=FEED_REPEATS)).append(new)
