"""Deletes this node's unneeded files and finds absent and corrupt ones. `StoreCleaner` does most of the work."""

from __future__ import annotations

import asyncio

from p2p.filestore.freeing.cleaner import NO_LEADER
from p2p.filestore.node_files import NodeFiles
from p2p.loops.base import Loop

INTERVAL_SECONDS = 300.0
# While the node lacks space, the leader may delete results at any time. Each turn then asks it about every tree.
SHORTEST_SECONDS, SECONDS_PER_TREE = 10.0, 0.01


class FileKeeperLoop(Loop):
    name = "FileKeeperLoop"

    def __init__(self, files: NodeFiles) -> None:
        super().__init__(INTERVAL_SECONDS, wake=files.space.trim_due)
        self._files = files
        self.cleaner = files.space.cleaner

    async def _report_space(self) -> None:
        self._files.unreported_space = space = await self._files.run(self.cleaner.report)
        soon = min(SHORTEST_SECONDS + SECONDS_PER_TREE * self._files.store.count, INTERVAL_SECONDS)
        self.interval_seconds = soon if space.lacking or space.is_full else INTERVAL_SECONDS
        self._files.on_change()

    async def turn(self) -> None:
        self.cleaner.is_stopping = False
        try:
            await self._files.run(self._files.presence.advance, self.interval_seconds, lambda: self.cleaner.is_stopping)
            self.stats["read_bytes"] += await self._files.run(self.cleaner.read_on, self.interval_seconds)
            if await self._files.run(self._files.store.restore):
                self._files.on_change()
            self._files.repair_lost()
            await self._files.run(self._files.space.caches.trim)
            await self._files.run(self._files.space.room.settle_loans)
            try:
                self.stats["deleted"] += await self._files.run(self.cleaner.tidy)
                await self._report_space()
            except NO_LEADER as error:
                self._failed(error)  # nothing is deleted without a leader
            await self._files.run(self.cleaner.loosen)
        except asyncio.CancelledError:
            self.cleaner.is_stopping = True
            raise
