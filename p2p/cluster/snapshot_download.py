"""Downloads a snapshot from the leader for a lagging replica. `p2p.raft.journal.snapshot` verifies the file."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable
from pathlib import Path

from coordination.retries import BACKOFF
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.cluster.transport.tunnel import Tunnel
from p2p.raft.effects import SnapshotMeta
from p2p.raft.journal import snapshot
from p2p.system.ids import NodeId

log = logging.getLogger(__name__)

CHUNK_BYTES = 1 << 20
CHUNK_SECONDS = 10.0
CHUNK_TRIES = 5


class SnapshotDownloader:
    """Downloads into `folder`, through the tunnel if the leader has no address."""

    def __init__(
        self, folder: Path, *, peers: PeerClient, tunnel: Tunnel, address_of: Callable[[NodeId], str | None]
    ) -> None:
        self._folder, self._peers, self._tunnel, self._address_of = folder, peers, tunnel, address_of

    async def download(self, source: NodeId, meta: SnapshotMeta) -> Path:
        """Downloads or resumes a snapshot. Raises OSError, PeerUnreachable, PeerRefused or SnapshotError."""
        began = time.monotonic()
        incoming = await asyncio.to_thread(snapshot.Incoming, self._folder, meta)
        while incoming.offset < meta.size:
            chunk = await BACKOFF.retry_async(
                lambda: self._chunk(source, meta.name, incoming.offset),
                on=(PeerUnreachable, PeerRefused),
                tries=CHUNK_TRIES,
            )
            await asyncio.to_thread(incoming.write, chunk)
        path = await asyncio.to_thread(incoming.finish)
        log.info("fetched snapshot %s (%d bytes) in %.1f s", meta.name, meta.size, time.monotonic() - began)
        return path

    async def _chunk(self, source: NodeId, name: str, offset: int) -> bytes:
        path = f"/peer/snapshot/{name}?offset={offset}&length={CHUNK_BYTES}"
        address = self._address_of(source)
        if address is None:
            async with await self._tunnel.open(source, "GET", path, timeout=CHUNK_SECONDS) as response:
                if response.status != 200:
                    raise PeerRefused(response.status, "no such snapshot")
                return await response.read()
        return await self._peers.fetch(address, path, seconds=CHUNK_SECONDS)
