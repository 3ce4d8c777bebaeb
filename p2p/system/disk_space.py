"""The size and the free space of a disk, for every guard of a node. Blocks, and raises OSError.

``statvfs`` need not show a quota: a rented volume may report hundreds of free terabytes. A node therefore registers the
quota of its volume here (`p2p.filestore.quota`). While no limit is known, the figures are those of the file system.
"""

from __future__ import annotations

import errno
import os
import shutil
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple, Protocol

from coordination.space.amounts import UNLIMITED, Disk, Space

JOB_INODES = 16


class DiskUsage(NamedTuple):
    """In bytes. `is_learned` means that the figures rest on a limit that the node has inferred, which may be wrong."""

    total: int
    used: int
    free: int
    is_learned: bool = False

    @property
    def caveat(self) -> str:
        """For the end of a message about missing space."""
        if not self.is_learned:
            return ""
        return f"; the node assumes a quota of {self.total >> 20:,} MB, so restart it if there is more room now"


class Limit(Protocol):
    device: int
    is_suspected: bool

    @property
    def capacity(self) -> int | None: ...

    def usage(self, *, learned: bool) -> DiskUsage | None: ...
    def check(self) -> bool: ...


limits: list[Limit] = []  # one for each node in this process


def usage(path: Path | str, *, learned: bool = True) -> DiskUsage:
    """Like `shutil.disk_usage`, but within the quota if the path is on the node's volume. A caller that deletes a
    user's results passes ``learned=False``, which leaves out an inferred limit."""
    disk = shutil.disk_usage(path)
    quota = _quota_of(path, learned=learned)
    if quota is None:
        return DiskUsage(disk.total, disk.used, disk.free)
    return quota._replace(total=min(quota.total, disk.total), free=min(quota.free, disk.free))


def free_beside(handle: int) -> int:
    """The free bytes on the disk of an open file."""
    disk = os.fstatvfs(handle)
    free = disk.f_bavail * disk.f_frsize
    quota = _quota_of(handle, learned=True)
    return free if quota is None else min(free, quota.free)


def free_inodes(disk: os.statvfs_result) -> int | None:
    """None if the file system has no fixed number. btrfs reports no total, and CephFS reports -1 as free."""
    return disk.f_favail if disk.f_files > 0 and disk.f_favail >= 0 else None


def measure(folder: Path, *, learned: bool = True) -> Disk:
    """The bytes of `usage`, and the inodes."""
    size, (inodes, free) = usage(folder, learned=learned), _inodes(folder)
    return Disk(Space(size.total, inodes), Space(size.free, free))


def _inodes(folder: Path) -> tuple[int, int]:
    """The total and the free number. Some file systems always report that none is free, so that figure is tested."""
    disk = os.statvfs(folder)
    free = free_inodes(disk)
    if free is None or (free == 0 and _takes_files(folder)):
        return UNLIMITED, UNLIMITED
    return disk.f_files, free


def lacking_inodes(folder: Path) -> int:
    """How many files must be deleted to restore the reserve. Zero while a job's files can be created."""
    disk = measure(folder)
    lacking = (disk.reserve(0) - disk.free).inodes
    return 0 if lacking <= 0 or _takes_files(folder) else lacking


def _takes_files(folder: Path) -> bool:
    try:
        with ExitStack() as files:
            for _ in range(JOB_INODES):
                files.enter_context(tempfile.TemporaryFile(dir=folder))
    except OSError as error:
        return error.errno != errno.ENOSPC
    return True


def suspect_quota() -> None:
    """A write has failed for lack of space. The node will soon test whether a quota is the cause. Does not block."""
    for limit in limits:
        limit.is_suspected = True


def check_quota() -> None:
    """Like `suspect_quota`, but tests now, because the caller is about to delete what it has written."""
    for limit in limits:
        limit.check()


def _quota_of(file: Path | str | int, *, learned: bool) -> DiskUsage | None:
    for limit in limits:
        if limit.capacity is not None and os.stat(file).st_dev == limit.device:  # noqa: PTH116 - or a descriptor
            return limit.usage(learned=learned)
    return None
