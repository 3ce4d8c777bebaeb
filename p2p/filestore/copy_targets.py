"""Decides which node should take the next copy of a tree. Pure.

One copy belongs on a machine that is likely to stay: one that is not marked as spot, and preferably one that has been
up for a while. A pool's node is the least likely to stay. Apart from that, nodes with more free space come first.
A zone without a copy is next. The network decides only between nodes that these rules leave equal (`slowness`).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from p2p.cluster.membership.member import Member

ESTABLISHED_SECONDS = 3600.0
ESTABLISHED, NEW, SPOT, POOL = range(4)


class CopyTarget(NamedTuple):
    """A node that may hold copies. `risk` is from `ESTABLISHED` to `POOL`. `shortage`: see `space.shortage`."""

    risk: int
    shortage: int = 0
    zone: str = ""


class Copies(NamedTuple):
    """The nodes that have a tree. If they are fewer than `wanted`, `refusals` has the reasons."""

    nodes: list[str]
    wanted: int
    refusals: list[str]


def risk_of(member: Member, now: float) -> int:
    if member.meta.get("spot"):
        return POOL if member.meta.get("pool") else SPOT
    return ESTABLISHED if now - member.started_ms / 1000 >= ESTABLISHED_SECONDS else NEW


def zones_of(members: Collection[Member]) -> dict[str, str]:
    """The nodes that have a zone."""
    return {str(member.node): str(member.meta["zone"]) for member in members if member.meta.get("zone")}


def transience(risk: int) -> int:
    """0 for a lasting node, 1 for a spot machine and 2 for a pool's. One copy belongs on the least transient kind."""
    return max(risk - NEW, 0)


def is_as_durable(target: CopyTarget, other: CopyTarget, holders: Collection[CopyTarget]) -> bool:
    """Whether a copy that was meant for `other` may move to `target`."""
    is_as_lasting = transience(target.risk) <= transience(other.risk)
    return is_as_lasting and preference(target, holders) <= preference(other, holders)


def preference(target: CopyTarget, holders: Collection[CopyTarget]) -> tuple[int, int, int, bool]:
    """A sort key, the best first. The target's risk matters only as far as it is lower than that of every holder."""
    risk = min([target.risk, *(holder.risk for holder in holders)])
    shares_zone = bool(target.zone) and any(holder.zone == target.zone for holder in holders)
    return transience(risk), target.shortage, risk, shares_zone
