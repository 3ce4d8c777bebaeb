"""Opens the files of a job's database, and takes or tests SQLite's locks on them.

The locks belong to the open file description (OFD). They conflict with SQLite's POSIX locks, and unlike those they
survive when another thread closes the same file.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat
import struct
from contextlib import ExitStack
from typing import NamedTuple

from p2p.job_folder.folder_scan import open_quietly

_FLOCK = struct.Struct("hhqqi4x")


class Region(NamedTuple):
    offset: int
    length: int


PENDING_AND_RESERVED = Region(0x4000_0000, 2)  # of the main file
RESERVED = Region(0x4000_0001, 1)
SHARED = Region(0x4000_0002, 510)  # of the main file; a write lock here is SQLite's EXCLUSIVE lock
WAL_TRANSACTIONS = Region(120, 8)  # of the wal-index: the writer, checkpoints, recovery and the readers
WAL_CONNECTIONS = Region(128, 1)  # of the wal-index; every connection that uses it holds a read lock


def open_regular(stack: ExitStack, location: bytes, *, writable: bool = False) -> int:
    """A descriptor that `stack` closes. Raises OSError for a link, a pipe or any other special file."""
    if writable:
        handle = _open_writable(location)
        stack.callback(os.close, handle)
    else:
        handle = stack.enter_context(open_quietly(location))
    if not stat.S_ISREG(os.fstat(handle).st_mode):
        raise OSError(errno.EINVAL, "Not a regular file", os.fsdecode(location))
    return handle


def open_if_present(stack: ExitStack, location: bytes, *, writable: bool = False) -> int | None:
    try:
        return open_regular(stack, location, writable=writable)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENAMETOOLONG):
            return None
        raise


def _open_writable(location: bytes) -> int:
    flags = os.O_RDWR | os.O_NOFOLLOW | os.O_NONBLOCK
    try:
        return os.open(location, flags | os.O_NOATIME)
    except PermissionError:  # only the file's owner may use the flag
        return os.open(location, flags)


def write_fully(handle: int, data: bytes, offset: int) -> None:
    written = 0
    while written < len(data):
        written += os.pwrite(handle, data[written:], offset + written)


def try_lock(stack: ExitStack, handle: int, kind: int, region: Region) -> bool:
    """Takes a lock that `stack` releases, unless that would mean waiting."""
    try:
        fcntl.fcntl(handle, fcntl.F_OFD_SETLK, _request(kind, region))
    except (BlockingIOError, PermissionError):
        return False
    # Closing does not release the lock while a forked child still has the descriptor.
    stack.callback(fcntl.fcntl, handle, fcntl.F_OFD_SETLK, _request(fcntl.F_UNLCK, region))
    return True


def held_lock(handle: int, region: Region) -> int:
    """The kind of lock that others hold: F_RDLCK, F_WRLCK or F_UNLCK."""
    response = fcntl.fcntl(handle, fcntl.F_OFD_GETLK, _request(fcntl.F_WRLCK, region))
    return int(_FLOCK.unpack(response)[0])


def _request(kind: int, region: Region) -> bytes:
    return _FLOCK.pack(kind, os.SEEK_SET, region.offset, region.length, 0)
