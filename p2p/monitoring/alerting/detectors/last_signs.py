"""Determines whether a dead node's process is frozen or has exited, or its machine is unreachable.

Gossip cannot distinguish these, but a TCP connection can: the kernel accepts it for a process that is stopped, swapped
out or blocked on a disk, and refuses it if no process listens.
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
    FROZEN = "frozen"
    ENDED = "ended"
    AWAY = "away"
    UNKNOWN = ""  # it has no address, or responds to everything except gossip


class LastSigns:
    """Probes each dead node once. `how` holds the results by (id, boot)."""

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
