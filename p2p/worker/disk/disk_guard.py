"""Runs `p2p.filestore.freeing.job_room` on a worker, and gives it the folders of finished attempts to delete."""

from __future__ import annotations

import asyncio
import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from coordination.space.amounts import Disk, Space, total
from coordination.space.node_plan import lack_for_folders
from p2p.filestore.freeing.job_room import CALM_SECONDS, JobRoom
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.quota.ballast import BALLAST_BYTES
from p2p.system.tasks import run_periodically
from p2p.worker.attempt.allocations import JOB_BYTES, Allocations
from p2p.worker.attempt.local_job import Key
from p2p.worker.folders.job_folders import JobFolders
from p2p.worker.hooks import AttemptHook
from p2p.worker.logs.job_logs import JobLogs
from p2p.worker.logs.log_trees import written_in

log = logging.getLogger(__name__)

MEASURE_SECONDS = 10.0
BUSY_SHARE = 0.01  # the largest share of time for measuring
CHANGED_SHARE = 0.01  # of the node's other room; after a smaller change, the last size of the finished folders stands
ESTIMATE_SECONDS = 300.0  # but no longer than this


class DiskGuard(AttemptHook):
    def __init__(self, files: NodeFiles, room: JobRoom, allocations: Allocations, logs: JobLogs) -> None:
        self._files = files
        self._room = room
        self._allocations = allocations
        self._logs = logs
        self._finished = FinishedFolders(allocations, logs)
        self._drops = files.store.drops  # when the leader was last notified

    async def run(self) -> None:
        """The parts run side by side, because making room may wait for a leader."""
        await asyncio.gather(self._measure(), self._repeat(self._room.look), self._repeat(self._room.tidy))

    async def _measure(self) -> None:
        files = self._files

        async def measure() -> float:
            seconds = 0.0
            with suppress(OSError):  # the last measurement stays
                await self._logs.load()
                self._room.finished = self._finished  # only now is it known which folders are in use
                began = time.monotonic()
                cache_bytes = files.caches.used_bytes
                self._allocations.disk_room = await files.run(self._room.attainable_bytes, cache_bytes)
                seconds = time.monotonic() - began
                await files.run(self._room.free_for_jobs)
                if self._allocations.awaits_room:
                    await files.run(files.make_room, JOB_BYTES + BALLAST_BYTES)
                elif self._allocations.disk_full:
                    await files.run(files.make_room, JOB_BYTES)
            return max(MEASURE_SECONDS, seconds / BUSY_SHARE)

        await run_periodically(measure, MEASURE_SECONDS)

    async def _repeat(self, step: Callable[[], float]) -> None:
        had_attempts = True
        while True:
            has_attempts = bool(self._allocations.jobs or self._room.lenders)
            delay = CALM_SECONDS
            if has_attempts or had_attempts:  # one more step finds that no room is needed
                delay = await self._step(step)
            had_attempts = has_attempts
            await asyncio.sleep(delay)

    async def _step(self, step: Callable[[], float]) -> float:
        try:
            delay = await self._files.run(step)
        except Exception as error:
            log.warning("cannot make room for the running jobs: %s", error, exc_info=not isinstance(error, OSError))
            delay = CALM_SECONDS
        if self._drops != self._files.store.drops:
            self._drops = self._files.store.drops
            self._files.on_change()
        return delay


class FinishedFolders:
    """The folders of finished attempts that hold no only copy. Blocks; thread-safe."""

    def __init__(self, allocations: Allocations, logs: JobLogs) -> None:
        self._allocations = allocations
        self._logs = logs
        self._folders = JobFolders(allocations.folder, allocations.folder_sizes, allocations.folder_outcomes)
        self._lock = threading.Lock()
        self._estimate = 0
        self._estimate_expires_at = 0.0
        self._other_bytes = 0  # at its last large change
        self._writers: set[Key] = set()  # the attempts that were unfinished then, and still are

    def estimate(self, other_bytes: int) -> int:
        """As `size`, which reads thousands of folders. They grow or shrink only at the expense of the node's
        `other_bytes` of room, so they are read after those have changed, and after an attempt that may have been the
        cause has finished. For one caller."""
        busy = set(self._allocations.jobs)
        has_changed = abs(other_bytes - self._other_bytes) >= CHANGED_SHARE * other_bytes
        if has_changed or not self._writers <= busy:
            self._estimate = self.size()
            self._estimate_expires_at = 0.0  # a folder of the last second counts only the next time
        elif time.monotonic() >= self._estimate_expires_at:
            self._estimate = self.size()
            self._estimate_expires_at = time.monotonic() + ESTIMATE_SECONDS
        if has_changed:
            self._other_bytes = other_bytes
            self._writers = busy
        self._writers &= busy
        return self._estimate

    def size(self) -> int:
        with self._lock:
            return total(self._folders.disposable(self._allocations.busy_folders()).values()).bytes

    def delete(self, disk: Disk, wanted_free: Space, reserve_bytes: int) -> int:
        """Returns how many folders were deleted. Logs that are not stored yet stay."""
        with self._lock:
            sizes = self._folders.disposable(self._allocations.busy_folders())
            lacking = lack_for_folders(disk, wanted_free, total(sizes.values()), reserve_bytes)
            return self._folders.dispose(sizes, lacking, self._unstored_logs())

    def _unstored_logs(self) -> dict[str, tuple[str, ...]]:
        unstored = [self._allocations.attempt_folder(*key) for key in list(self._logs.unstored)]
        return {folder.name: tuple(file.name for file in written_in(str(folder))) for folder in unstored}
