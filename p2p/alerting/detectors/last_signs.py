"""Finds out how a dead node is gone: its process is frozen, or has ended, or its machine cannot be reached.

Each needs something else of a person, and gossip cannot tell them apart. The kernel can: it accepts connections for a
process that is stopped, swapped out or hangs on a disk, and refuses them where no process listens.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from enum import StrEnum

from p2p.cluster.membership.member import Member, State
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable

SECONDS = 2.0
AT_ONCE = 20


class Gone(StrEnum):
    """How a node is gone."""

    FROZEN = "frozen"
    ENDED = "ended"
    AWAY = "away"
    UNKNOWN = ""  # it has no address, or answers: then only gossip does not reach it


class LastSigns:
    """`how` has the dead nodes, by id and boot. Each is asked once, soon after it died."""

    def __init__(self, peers: PeerClient) -> None:
        self._peers = peers
        self.how: dict[tuple[str, str], Gone] = {}

    async def look(self, members: Iterable[Member]) -> None:
        dead = {(str(m.node), m.boot): m.address for m in members if m.state is State.DEAD}
        self.how = {key: gone for key, gone in self.how.items() if key in dead}
        new = [key for key in dead if key not in self.how][:AT_ONCE]
        found = await asyncio.gather(*(self._ask(dead[key]) for key in new))
        self.how |= dict(zip(new, found, strict=True))

    async def _ask(self, address: str | None) -> Gone:
        if address is None:
            return Gone.UNKNOWN
        host, _, port = address.rpartition(":")
        try:
            async with asyncio.timeout(SECONDS):
                _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
            writer.close()
        except ConnectionRefusedError:
            return Gone.ENDED
        except (OSError, ValueError):  # TimeoutError is an OSError
            return Gone.AWAY
        try:
            await self._peers.call("GET", address, "/health", seconds=SECONDS)
        except PeerRefused:
            return Gone.UNKNOWN
        except PeerUnreachable as error:
            return Gone.FROZEN if error.sent else Gone.UNKNOWN
        return Gone.UNKNOWN
