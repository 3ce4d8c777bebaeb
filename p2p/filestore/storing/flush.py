"""Flushes files and their names to the disk. Blocks."""

from __future__ import annotations

import os
import platform
import re
from collections.abc import Collection, Sequence
from pathlib import Path

from p2p.system import syscalls
from p2p.system.file_systems import is_local
from p2p.transfer.durable import start_writing

FEW = 16  # up to this many files are flushed one by one; for more, flushing their whole file system may be faster
BYTES_PER_FLUSH = 1 << 20  # a disk writes about this much in the time that flushing one file takes
MOST_ONE_BY_ONE = 1_000  # files that are flushed one by one where syncfs(2) is not reliable
_UNWRITTEN = re.compile(rb"^(?:Dirty|Writeback): *(\d+) kB", re.MULTILINE)


def sync_all(paths: Collection[Path | str], near: Path) -> None:
    """Flushes the content of files, or the entries of folders. `near` is a folder on the same file system."""
    if len(paths) > FEW and _prefers_file_system(len(paths), near):
        sync_file_system(near)
        return
    ordered = list(paths)
    for at in range(0, len(ordered), FEW):
        _sync_each(ordered[at : at + FEW])


def _sync_each(paths: Sequence[Path | str]) -> None:
    """All writes start before the first wait, so that they overlap and share a commit of the file system's journal."""
    handles: list[int] = []
    try:
        for path in paths:
            handles.append(os.open(path, os.O_RDONLY))
        for handle in handles[1:]:
            start_writing(handle)
        for handle in handles:
            os.fsync(handle)
    finally:
        for handle in handles:
            os.close(handle)


def _prefers_file_system(files: int, near: Path) -> bool:
    """Flushing a file system also waits for what others have written, such as gigabytes of a job's checkpoint."""
    if unwritten_bytes() > files * BYTES_PER_FLUSH:
        return False
    return files > MOST_ONE_BY_ONE or _is_syncfs_reliable(near)


def _is_syncfs_reliable(near: Path) -> bool:
    """It reports no write errors before Linux 5.8, and the server of a network volume may miss it."""
    if [int(number) for number in re.findall(r"\d+", platform.release())[:2]] < [5, 8]:
        return False
    return is_local(near)


def unwritten_bytes() -> int:
    """How much this machine has yet to write to its disks; 0 if that is not known."""
    try:
        return sum(map(int, _UNWRITTEN.findall(Path("/proc/meminfo").read_bytes()))) << 10
    except OSError:
        return 0


def sync_file_system(folder: Path) -> None:
    """Flushes everything on the file system that holds this folder."""
    handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        syscalls.sync_file_system(handle)
    except OSError as error:
        error.filename = str(folder)
        raise
    finally:
        os.close(handle)
