"""Deletes this node's unneeded files and fetches corrupt ones again. `Keeper` decides what may be deleted."""

from __future__ import annotations

import asyncio

from p2p.filestore.freeing.keeper import NO_LEADER
from p2p.filestore.node_files import NodeFiles
from p2p.loops.base import Loop

INTERVAL_SECONDS = 300.0


class FileKeeperLoop(Loop):
    name = "FileKeeperLoop"

    def __init__(self, files: NodeFiles) -> None:
        super().__init__(INTERVAL_SECONDS, wake=files.space.trim_due)
        self._files = files
        self.keeper = files.space.keeper
        self._has_lacked = False

    async def _report_lack(self) -> None:
        lacking = await self._files.run(self.keeper.lacking_bytes)
        if lacking or self._has_lacked:
            self._files.lacking_bytes, self._has_lacked = lacking, True
            self._files.on_change()

    async def turn(self) -> None:
        self.keeper.is_stopping = False
        try:
            self.stats["read_bytes"] += await self._files.run(self.keeper.read_on, self.interval_seconds)
            if await self._files.run(self._files.store.restore):
                self._files.on_change()
            for root in list(self._files.store.lost):
                self._files.store.lost.discard(root)
                self._files.fetch_soon(root)
            await self._files.run(self._files.space.caches.trim)
            await self._files.run(self._files.space.room.settle_loans)
            try:
                self.stats["deleted"] += await self._files.run(self.keeper.tidy)
                await self._report_lack()
            except NO_LEADER as error:
                self._failed(error)  # nothing is deleted without a leader
            await self._files.run(self.keeper.loosen)
        except asyncio.CancelledError:
            self.keeper.is_stopping = True
            raise
