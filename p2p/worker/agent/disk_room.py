"""Measures the room that this node can make, and deletes finished attempts' folders before the keeper deletes trees."""

from __future__ import annotations

import asyncio
import logging
import shutil
import threading
import time
from contextlib import suppress

from p2p.filestore.node_files import NodeFiles
from p2p.worker.agent.logs.job_logs import JobLogs
from p2p.worker.allocations import JOB_BYTES, Allocations
from p2p.worker.hooks import AttemptHook
from p2p.worker.job_folders import JobFolders
from p2p.worker.log_trees import written_in

log = logging.getLogger(__name__)

EVERY_SECONDS, BUSY_SHARE = 10.0, 0.01  # between measurements, and the largest share of time for reading folders


class DiskRoom(AttemptHook):
    def __init__(self, files: NodeFiles, allocations: Allocations, logs: JobLogs, reserve_bytes: int) -> None:
        self._files, self._allocations, self._logs = files, allocations, logs
        self._reserve = max(reserve_bytes, 2 * JOB_BYTES)
        self._folders, self._lock, self._knows_jobs = JobFolders(allocations.folder), threading.Lock(), False
        self._free_copies, files.free_disk = files.free_disk, self._free_disk

    async def run(self) -> None:
        while True:
            seconds = 0.0
            with suppress(OSError):  # the last measurement stays
                await self._logs.load()
                self._knows_jobs, began = True, time.monotonic()
                self._allocations.disk_room = await self._files.run(self._measure)
                seconds = time.monotonic() - began
                if self._allocations.disk_full:
                    await self._files.run(self._files.make_room, JOB_BYTES)
            await asyncio.sleep(max(EVERY_SECONDS, seconds / BUSY_SHARE))

    def _free_disk(self, free_bytes: int) -> None:
        """If the folders cannot meet the request, they are deleted only to restore the reserve. Blocks."""
        self._free_copies(free_bytes)
        with self._lock:
            free = shutil.disk_usage(self._files.store.folder).free
            if self._knows_jobs and free < free_bytes:
                sizes = self._folders.disposable(self._allocations.busy_folders())
                goal = free_bytes if free + sum(sizes.values()) >= free_bytes else self._reserve
                unstored = [self._allocations.attempt_folder(*key) for key in list(self._logs.unstored)]
                logs = {folder.name: tuple(one.name for one in written_in(str(folder))) for folder in unstored}
                if deleted := self._folders.dispose(sizes, goal - free, logs):
                    log.warning("the disk is short of space, so %d folders of finished attempts were deleted", deleted)

    def _measure(self) -> int:
        """Counts all trees and caches, although some are needed, so this errs towards trying the node. That includes
        an earlier snapshot of the job, whose unchanged files take no further space. Blocks."""
        files = self._files
        with self._lock:
            folders = sum(self._folders.disposable(self._allocations.busy_folders()).values())
        own = files.store.used_bytes + (files.caches.used_bytes if files.caches is not None else 0) + folders
        share = int(shutil.disk_usage(files.store.folder).total * files.settings.disk_share)
        return min((files.measure_space() or 0) + own, share)
