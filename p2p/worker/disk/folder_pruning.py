"""Deletes the folders of finished attempts, periodically and when the node needs the space."""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter

from config.settings import WorkerSettings
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.inputs.work_folder import WorkFolders
from p2p.worker.logs.job_logs import JobLogs

PRUNE_SECONDS, PRUNE_CHECK_SECONDS = 300.0, 10.0
PRUNE_EARLY_SHARE = 1 / 4  # prune early once this fraction of `keep_folders` attempts has finished


class FolderPruner:
    """Use it only once the running attempts are known. `ended` counts the results that the leader has accepted."""

    def __init__(
        self,
        allocations: Allocations,
        work: WorkFolders,
        logs: JobLogs | None,
        settings: WorkerSettings,
        *,
        stats: Counter[str],
        ended: Counter[str],
    ) -> None:
        self._allocations, self._work, self._logs, self._settings = allocations, work, logs, settings
        self._stats, self._ended = stats, ended
        self._next_at, self._next_total = -math.inf, 0.0
        self._deleting = asyncio.Lock()  # one thread at a time deletes job folders

    async def run(self) -> None:
        self._next_at = -math.inf
        await run_periodically(self._prune_if_due, PRUNE_CHECK_SECONDS)

    async def make_room(self, free_bytes: int) -> int:
        """Deletes folders until `free_bytes` are free, and returns how many."""
        await asyncio.to_thread(self._work.copies.free, free_bytes)
        async with self._deleting:
            unstored = list(self._logs.unstored) if self._logs is not None else ()
            deleted = await asyncio.to_thread(self._allocations.make_room, free_bytes, unstored)
        self._stats["folders_deleted"] += deleted
        return deleted

    async def _prune_if_due(self) -> None:
        if time.monotonic() < self._next_at and self._ended.total() <= self._next_total:
            return
        settings = self._settings
        self._next_at = time.monotonic() + PRUNE_SECONDS
        self._next_total = self._ended.total() + settings.keep_folders * PRUNE_EARLY_SHARE
        await asyncio.to_thread(self._work.tidy)  # first, so that copies of inputs do not count towards the disk share
        if self._logs is not None:
            await self._logs.load()
        async with self._deleting:
            self._stats["folders_deleted"] += await asyncio.to_thread(
                self._allocations.prune,
                settings.keep_folders,
                settings.keep_folders_hours,
                settings.keep_folders_disk_share,
                list(self._logs.unstored) if self._logs is not None else (),
            )
