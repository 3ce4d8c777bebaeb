"""The rounds of join requests, and their errors."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator, Sequence

from p2p.cluster.membership.config import MAX_SEEDS
from p2p.cluster.membership.events import Joined
from p2p.cluster.membership.member import MembershipError
from p2p.system.ids import NodeId


class JoinRefused(MembershipError):
    """A rejected join, with the reason and the fix for the user."""

    def __init__(self, code: str, reason: str, fix: str, address: str, node: NodeId | None = None) -> None:
        super().__init__(f"{address} refused the join: {reason}; {fix}")
        self.code, self.reason, self.fix, self.address, self.node = code, reason, fix, address, node


class NotJoined(MembershipError):
    """No address has admitted this node yet."""


class JoinRound:
    """A round is settled once a cluster member admits this node, or every request has completed."""

    def __init__(self, addresses: Sequence[str]) -> None:
        self.waiting = set(addresses)
        self.joined: list[Joined] = []
        self.settled = asyncio.Event()

    def outcome(self, address: str, joined: Joined | None) -> None:
        self.waiting.discard(address)
        if joined is not None:
            self.joined.append(joined)
        if not self.waiting or (joined is not None and joined.cluster):
            self.settled.set()


def rounds(addresses: Sequence[str]) -> Iterator[list[str]]:
    """Yields the addresses for each round, cycling through them forever."""
    start = 0
    count = min(len(addresses), MAX_SEEDS)
    while True:
        yield [addresses[(start + n) % len(addresses)] for n in range(count)]
        start += count
