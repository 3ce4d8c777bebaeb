"""Chooses an outbound-only node's anchors by rendezvous hashing (Thaler and Ravishankar 1998).

The load spreads evenly, and a member that joins or leaves affects only the nodes that it anchors.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b
from heapq import nlargest

from p2p.system.ids import NodeId


def weight(node: NodeId, anchor: NodeId) -> bytes:
    return blake2b(f"{node}\x00{anchor}".encode(), digest_size=8).digest()


def choose(node: NodeId, candidates: Iterable[NodeId], count: int) -> tuple[NodeId, ...]:
    return tuple(nlargest(count, candidates, key=lambda anchor: (weight(node, anchor), anchor)))
