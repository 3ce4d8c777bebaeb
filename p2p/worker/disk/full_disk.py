"""Lets attempts finish on a disk that has no free blocks or inodes. Blocks.

An attempt's folder can be deleted only after its result is recorded, and that needs space. So the node releases its
ballast, and takes no jobs until the ballast fits again. A running job may take whatever is released. Each exit
therefore gets half of what is left, and the last one gets the rest.
"""

from __future__ import annotations

import errno
import shutil
from contextlib import suppress

from p2p.filestore.quota.ballast import Ballast
from p2p.raft.storage.room import take_room
from p2p.runner.linux.processes import read_stat
from p2p.system import disk_space
from p2p.worker.attempt.allocations import JOB_BYTES, SCARCE_MB, Allocations
from p2p.worker.attempt.local_job import Key

SOON_FULL_BYTES = 4 << 30  # a job may write this much between two looks


class FullDisk:
    """For one caller, which is `quota_faults`."""

    def __init__(self, allocations: Allocations, ballast: Ballast) -> None:
        self._allocations = allocations
        self._ballast = ballast
        self._alive_at_release: set[Key] = set()

    @property
    def awaits_room(self) -> bool:
        return self._allocations.awaits_room

    def look(self) -> None:
        is_full = not self._fits(JOB_BYTES)
        if is_full or self.awaits_room:
            self._recover(is_full=is_full)

    def needs_early_ballast(self) -> bool:
        """Whether a job could fill the disk before the next look. False if the ballast would use up a quota, because
        only a job's exit would release it again."""
        folder = self._allocations.folder
        missing = self._ballast.missing_bytes()
        with suppress(OSError):
            folder.mkdir(parents=True, exist_ok=True)
            if missing and shutil.disk_usage(folder).free < SOON_FULL_BYTES:
                take_room(folder, missing + JOB_BYTES)
                return True
        return False

    def keep_ballast(self) -> bool:
        """Returns False if the ballast would leave no room for a job."""
        missing = self._ballast.missing_bytes()
        if not missing:
            return True
        if not self._fits(missing + JOB_BYTES):
            return False
        self._ballast.fill()
        return True

    def _recover(self, *, is_full: bool) -> None:
        self._allocations.awaits_room = is_full or not self.keep_ballast()
        jobs = list(self._allocations.jobs.values())
        alive = {job.key for job in jobs if job.pid and not job.ended and read_stat(job.pid) is not None}
        for job in jobs:
            if self.awaits_room:
                job.met_full_disk = True
            elif job.key in alive or (job.pid is None and not job.ended):
                job.met_full_disk = False  # a later failure has another cause
        if not self.awaits_room:
            self._alive_at_release = set()
        elif is_full and jobs:
            self._release(alive)

    def _release(self, alive: set[Key]) -> None:
        if not alive:
            self._ballast.drop()
        elif alive != self._alive_at_release:
            self._ballast.halve()
        self._alive_at_release = alive

    def _fits(self, size: int) -> bool:
        """Low figures are tested by writing, because they omit root's reserve, and some file systems invent them."""
        folder = self._allocations.folder
        try:
            if shutil.disk_usage(folder).free >> 20 < SCARCE_MB:
                take_room(folder, size)
            return not disk_space.lacking_inodes(folder)
        except OSError as error:
            return error.errno != errno.ENOSPC
