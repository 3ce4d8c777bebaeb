"""What the client does differently on Linux, macOS and Windows. Nodes run only on Linux.

The runner imports this module, so it uses only small parts of the standard library.
"""

from __future__ import annotations

import errno
import os
import select
import signal
import stat
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import TextIO

LINUX, WINDOWS = sys.platform == "linux", sys.platform == "win32"
BINARY: int = getattr(os, "O_BINARY", 0)  # without this flag of `os.open`, Windows translates line ends
# For opening a path that may have been replaced by a link, or by a pipe that would block.
READ_NO_FOLLOW: int = os.O_RDONLY | BINARY | getattr(os, "O_NOFOLLOW", 0) | getattr(os, "O_NONBLOCK", 0)


def with_slashes(path: str) -> str:
    """A local path with the separator that nodes use."""
    return path.replace("\\", "/") if WINDOWS else path


def permissions(mode: int) -> int:
    """The permissions that a local file or folder has on a node. Windows has no executable bit, so all of its files are
    executable there, as in a Docker build."""
    return 0o755 if WINDOWS else mode & 0o777


def has_input(stream: TextIO) -> bool:
    """Whether a pipe or file has bytes waiting. Reads none of them. Always false on Windows."""
    with suppress(OSError, ValueError):
        return not stream.isatty() and _has_bytes(stream.fileno())
    return False


def is_open_pipe(stream: TextIO) -> bool:
    """Whether a pipe has no bytes yet, but still has a writer. Always false on Windows."""
    with suppress(OSError, ValueError):
        is_pipe = not WINDOWS and stat.S_ISFIFO(os.fstat(stream.fileno()).st_mode)
        return is_pipe and not select.select([stream], [], [], 0)[0]
    return False


def is_broken_pipe(error: OSError) -> bool:
    """Whether a write failed because the reader has closed the pipe."""
    return isinstance(error, BrokenPipeError) or (WINDOWS and error.errno == errno.EINVAL)


if sys.platform == "win32":
    import hashlib
    import tempfile
    import threading
    from pathlib import Path

    def _has_bytes(handle: int) -> bool:
        return False

    def pread(handle: int, length: int, offset: int) -> bytes:
        """Like `os.pread`, but it moves the file position, so threads must not share the handle."""
        os.lseek(handle, offset, os.SEEK_SET)
        return os.read(handle, length)

    def pwrite(handle: int, data: bytes | memoryview, offset: int) -> int:
        os.lseek(handle, offset, os.SEEK_SET)
        return os.write(handle, data)

    def interrupt_after(seconds: float) -> None:
        threading.Timer(seconds, signal.raise_signal, [signal.SIGINT]).start()

    @contextmanager
    def lock_folder(folder: os.PathLike[str]) -> Iterator[None]:
        """The lock is an open file. Windows deletes a file only if no process has it open."""
        name = hashlib.sha256(os.fsencode(os.path.normcase(os.path.realpath(folder)))).hexdigest()
        path = Path(tempfile.gettempdir(), f"p2p-{name[:32]}.lock")
        try:
            path.unlink(missing_ok=True)
            file = path.open("xb")
        except (PermissionError, FileExistsError):
            raise BlockingIOError from None
        try:
            yield
        finally:
            file.close()
            with suppress(OSError):
                path.unlink()

else:
    import fcntl

    from p2p.system import locks

    pread, pwrite = os.pread, os.pwrite

    def _has_bytes(handle: int) -> bool:
        import termios

        return any(fcntl.ioctl(handle, termios.FIONREAD, bytes(4)))

    def interrupt_after(seconds: float) -> None:
        """Raises KeyboardInterrupt in the main thread after this time."""
        signal.signal(signal.SIGALRM, signal.default_int_handler)
        signal.setitimer(signal.ITIMER_REAL, seconds)

    @contextmanager
    def lock_folder(folder: os.PathLike[str]) -> Iterator[None]:
        """Raises BlockingIOError if another process holds the lock, or `locks.CannotLock`."""
        handle = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
        try:
            if not locks.take_folder(handle, folder):
                raise BlockingIOError
            yield
        finally:
            os.close(handle)
