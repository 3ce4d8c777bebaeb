"""Writes large files without filling the page cache, and deletes folders with read-only content. Blocks."""

from __future__ import annotations

import ctypes
import errno
import os
import re
import shutil
import stat
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from pathlib import Path

from p2p.system import portable

WINDOW_BYTES = 8 << 20  # dirty bytes allowed per file
LEAST_BYTES = 1 << 20  # smaller writes are left to the kernel
_WAIT_BEFORE, _WRITE, _WAIT_AFTER = 1, 2, 4  # flags of sync_file_range(2)
# NFS keeps a deleted file under such a name while it is open, and removes it afterwards.
NFS_PLACEHOLDER = re.compile(rb"\.nfs[0-9A-Fa-f]{4,}\Z")


def write_behind(handle: int, offset: int, length: int) -> None:
    """Starts writeback of this range, and waits for most earlier data.

    Otherwise gigabytes of dirty pages can stall the journal's next fsync for seconds, which deposes a leader.
    """
    sync = _sync_file_range()
    if sync is None or length < LEAST_BYTES:
        return
    sync(handle, offset, length, _WRITE)
    if (before := offset + length - WINDOW_BYTES) > 0:
        start = max(before - 2 * WINDOW_BYTES, 0)
        sync(handle, start, before - start, _WAIT_BEFORE | _WRITE | _WAIT_AFTER)


def start_writing(handle: int) -> None:
    """Starts writeback of a whole file, without waiting for it."""
    if (sync := _sync_file_range()) is not None:
        sync(handle, 0, 0, _WRITE)


@cache
def _sync_file_range() -> Callable[[int, int, int, int], int] | None:
    """sync_file_range(2), which Python does not wrap. None if the C library lacks it."""
    found = getattr(ctypes.CDLL(None), "sync_file_range", None) if portable.LINUX else None
    if found is not None:
        found.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)
    return found


def open_up(folder: Path) -> None:
    """Makes a folder and its subfolders writable, where this user owns them."""
    if _open_if_own(folder):
        for place, folders, _ in os.walk(folder):  # each is opened before the walk enters it
            folders[:] = [name for name in folders if _open_if_own(Path(place, name))]


def _open_if_own(folder: Path) -> bool:
    """Another user's folder is not entered, because that user could replace what is in it with links meanwhile."""
    with suppress(OSError):
        status = folder.lstat()
        if stat.S_ISDIR(status.st_mode) and (sys.platform == "win32" or status.st_uid == os.geteuid()):
            folder.chmod(0o700)
            return True
    return False


def delete(path: Path) -> None:
    """Deletes a file, or a folder even if it has read-only content. Errors inside a folder are ignored."""
    if path.is_dir() and not path.is_symlink():
        try:
            open_up(path)
            shutil.rmtree(path, ignore_errors=True)
        except RecursionError:  # a job can nest folders more deeply than Python 3.11 follows
            import subprocess  # p2pctl starts faster without it

            subprocess.run(["rm", "-rf", "--", path], check=False, stderr=subprocess.DEVNULL)
        return
    try:
        path.unlink(missing_ok=True)
    except OSError as error:
        if error.errno != errno.EBUSY or not NFS_PLACEHOLDER.match(os.fsencode(path.name)):
            raise
