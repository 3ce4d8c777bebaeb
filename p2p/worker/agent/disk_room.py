"""Measures the room that this node can make, and deletes finished attempts' folders before the keeper deletes trees."""

from __future__ import annotations

import asyncio
import logging
import shutil
import threading
import time
from contextlib import suppress

from coordination.leader.restores import Disk
from p2p.filestore.keeper import ASK_AT_ONCE, YOUNG_SECONDS
from p2p.filestore.node_files import NodeFiles
from p2p.worker.agent.dispatcher_client import NO_ANSWER, DispatcherClient
from p2p.worker.agent.logs.job_logs import JobLogs
from p2p.worker.allocations import JOB_BYTES, Allocations
from p2p.worker.hooks import AttemptHook
from p2p.worker.job_folders import LARGE_BYTES, JobFolders

log = logging.getLogger(__name__)

EVERY_SECONDS, BUSY_SHARE = 10.0, 0.01  # between measurements, and the largest share of time for reading folders


class DiskRoom(AttemptHook):
    def __init__(self, files: NodeFiles, allocations: Allocations, leader: DispatcherClient, logs: JobLogs) -> None:
        self._files, self._allocations, self._logs = files, allocations, logs
        self._disk: Disk | None = None
        leader.disk = lambda: self._disk and self._disk._replace(is_full=allocations.disk_full)
        self._folders, self._lock, self._knows_jobs = JobFolders(allocations.folder), threading.Lock(), False
        self._free_copies, files.free_disk = files.free_disk, self._free_disk

    async def run(self) -> None:
        while True:
            seconds = 0.0
            with suppress(OSError, *NO_ANSWER):  # the last measurement stays
                await self._logs.load()
                self._knows_jobs = True
                if self._allocations.disk_full:
                    await self._files.run(self._free_disk, 2 * JOB_BYTES)  # even if the reserve is out of reach
                    with suppress(OSError):
                        await self._files.run(self._files.make_room, JOB_BYTES)
                trees, began = await self._disposable_trees(), time.monotonic()
                self._disk = await self._files.run(self._measure, trees)
                seconds = time.monotonic() - began
            await asyncio.sleep(max(EVERY_SECONDS, seconds / BUSY_SHARE))

    def _free_disk(self, free_bytes: int) -> None:
        self._free_copies(free_bytes)
        with self._lock:
            if self._knows_jobs and (lacking := free_bytes - shutil.disk_usage(self._files.store.folder).free) > 0:
                busy, others = self._allocations._busy(), self._files.store.used_bytes + self._cache_bytes()
                unstored = {self._allocations.attempt_folder(*key) for key in list(self._logs.unstored)}
                if deleted := self._folders.dispose(busy, lacking, others, unstored):
                    log.warning("the disk is short of space, so %d folders of finished attempts were deleted", deleted)

    def _cache_bytes(self) -> int:
        return self._files.caches.used_bytes if self._files.caches is not None else 0

    def _measure(self, trees: int) -> Disk:
        """Trees that share files count twice, so this errs towards trying a node. Blocks."""
        files, stored = self._files, trees + self._cache_bytes()
        with self._lock:
            folders = self._folders.disposable_bytes(self._allocations._busy())
        share = int(shutil.disk_usage(files.store.folder).total * files.settings.disk_share)
        room = min((files.measure_space() or 0) + stored + folders, share - max(files.store.used_bytes - stored, 0))
        return Disk(max(room, 0), False)

    async def _disposable_trees(self) -> int:
        """The bytes of the large trees that the keeper would delete for space."""
        files, young = self._files, time.time() - YOUNG_SECONDS
        large = await files.run(lambda: [held for held in files.store.held() if held.size >= LARGE_BYTES])
        if not large:
            return 0
        old = [held.root for held in sorted(large, key=lambda held: -held.size) if held.used_at <= young][:ASK_AT_ONCE]
        snapshots, needed = await files.leader.old_snapshots(files.node), await files.leader.needed_files(old)
        roots = {*snapshots.superseded, *(root for spare in snapshots.spare for root in spare.roots)}
        roots |= set(old) - needed | await files.surplus(old, named=True)
        roots |= await files.archived([held.root for held in large][:ASK_AT_ONCE]) if files.archive else set()
        return min(sum(held.size for held in large if held.root in roots), files.store.used_bytes)
