"""Tracks open links: which one carries messages to a voter, and whether a node is connected. No I/O.

A link that this node dialled is preferred, because this node keeps it open. Otherwise the newest incoming link is used,
since the peer may have abandoned older ones.
"""

from __future__ import annotations

from p2p.cluster.transport.link import PeerLink
from p2p.system.ids import NodeId, VoterId

REPORTED_CHANNEL = "control"  # one channel is enough, since a dying process loses all its links together


class LinkTable:
    """`best` is read for every message that is sent."""

    def __init__(self) -> None:
        self.best: dict[tuple[VoterId, str], PeerLink] = {}
        self._links: list[PeerLink] = []  # oldest first; tens, at most a few hundred
        self._reported: dict[NodeId, bool] = {}

    @property
    def links(self) -> list[PeerLink]:
        return list(self._links)

    def __contains__(self, link: PeerLink) -> bool:
        return link in self._links

    def __len__(self) -> int:
        return len(self._links)

    def add(self, link: PeerLink) -> bool:
        """Returns True if the node was not connected before."""
        self._links.append(link)
        self._choose(link.voter, link.channel)
        return link.channel == REPORTED_CHANNEL and self._report(link.node, True)

    def remove(self, link: PeerLink, *, broken: bool) -> bool:
        """Returns True if this was the last link with the node and it broke, instead of being closed on purpose."""
        self._links.remove(link)
        self._choose(link.voter, link.channel)
        if link.channel != REPORTED_CHANNEL or self._is_linked(link.node):
            return False
        if not broken:
            self._reported.pop(link.node, None)
            return False
        return self._report(link.node, False)

    def refused(self, node: NodeId) -> bool:
        """The node's address refused a connection. Returns True if the node was not known to be unreachable."""
        return not self._is_linked(node) and self._report(node, False)

    def rivals(self, voter: VoterId, boot: str) -> list[PeerLink]:
        """The links with this voter that belong to another process of it."""
        return [link for link in self._links if link.voter == voter and link.boot != boot]

    def newest(self, node: NodeId, channel: str) -> PeerLink | None:
        """The newest link with a node, whatever its disk and whichever side dialled."""
        return next((link for link in reversed(self._links) if (link.node, link.channel) == (node, channel)), None)

    def _choose(self, voter: VoterId, channel: str) -> None:
        able = [link for link in self._links if (link.voter, link.channel) == (voter, channel)]
        if able:
            self.best[voter, channel] = next((link for link in reversed(able) if link.dialed), able[-1])
        else:
            self.best.pop((voter, channel), None)

    def _is_linked(self, node: NodeId) -> bool:
        return any(link.node == node and link.channel == REPORTED_CHANNEL for link in self._links)

    def _report(self, node: NodeId, up: bool) -> bool:
        if self._reported.get(node) is up:
            return False
        self._reported[node] = up
        return True
