"""File locks (flock) that also work in a network home. A lock lasts until its file is closed. Blocks.

NFS grants a shared lock only on a file that is open for reading, and an exclusive lock only on one that is open for
writing. Other file systems, such as Lustre without the option ``flock``, grant none, which must not be taken for a
lock that another process holds. Fleet sends this module to hosts, so it uses only the standard library.
"""

from __future__ import annotations

import fcntl
import os
from io import FileIO


class CannotLock(OSError):
    """A lock has failed although no process holds it. The message gives the cause and the remedy."""

    def __str__(self) -> str:
        return str(self.strerror)


def take(path: os.PathLike[str], *, create: bool = True) -> FileIO | None:
    """Returns the exclusively locked file, or None if another process holds a lock. Raises OSError.

    Without `create`, the file may be another user's, so a link is not followed and a pipe does not block.
    """
    flags = os.O_CREAT if create else os.O_NOFOLLOW | os.O_NONBLOCK
    return _open_locked(path, os.O_RDWR | os.O_APPEND | flags, fcntl.LOCK_EX | fcntl.LOCK_NB)


def share(path: os.PathLike[str]) -> FileIO:
    """Waits for a shared lock, and returns the locked file. Raises OSError."""
    file = _open_locked(path, os.O_RDWR | os.O_CREAT, fcntl.LOCK_SH)
    assert file is not None, "a blocking request is never refused"
    return file


def is_taken(path: os.PathLike[str]) -> bool:
    """Whether a process holds the exclusive lock. Needs only the permission to read. Raises OSError."""
    with FileIO(os.fspath(path)) as file:
        return not _lock(file.fileno(), path, fcntl.LOCK_SH | fcntl.LOCK_NB)


def take_folder(handle: int, path: os.PathLike[str]) -> bool:
    """Locks an open folder, unless another process has. On NFS, this excludes only processes of the same machine."""
    return _lock(handle, path, fcntl.LOCK_EX | fcntl.LOCK_NB)


def _open_locked(path: os.PathLike[str], flags: int, operation: int) -> FileIO | None:
    file, is_locked = FileIO(os.open(path, flags, 0o666), "r+"), False
    try:
        is_locked = _lock(file.fileno(), path, operation)
    finally:
        if not is_locked:
            file.close()
    return file if is_locked else None


def _lock(handle: int, path: os.PathLike[str], operation: int) -> bool:
    try:
        fcntl.flock(handle, operation)
    except BlockingIOError:
        return False
    except OSError as error:
        remedy = "mount its file system with support for flock, or use a local disk"
        raise CannotLock(error.errno, f"cannot lock {os.fspath(path)}: {error.strerror}; {remedy}") from None
    return True
