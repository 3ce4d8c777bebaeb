"""System calls that some hosts lack, each with a fallback.

There are two ways to lack one. A Python that was built against an old C library (conda's, and older builds of uv's)
has no ``os.pidfd_open``, ``os.copy_file_range`` or ``os.RWF_NOWAIT``, whatever the kernel can do. So this module makes
the calls through ``ctypes``, in the same way on every Python. And a call can fail: with ENOSYS on an old kernel or in
gVisor, and with EPERM under the seccomp profile of an old Docker. Then the fallback does the same work more slowly.

Ruff rejects direct uses of these calls elsewhere (``banned-api`` in pyproject.toml). The runner, the engines and the
restart process import this module, so it uses only the standard library.
"""

from __future__ import annotations

import ctypes
import errno
import os
import select
import struct
import time
from collections.abc import Sequence
from contextlib import suppress
from typing import Self

FIRST_POLL_SECONDS, LONGEST_POLL_SECONDS = 0.001, 0.1  # between two reads of /proc, for a process without a pidfd
_PIDFD_SEND_SIGNAL, _PIDFD_OPEN = 424, 434  # the same on x86, Arm, POWER, RISC-V and s390
_RWF_NOWAIT = 8  # <linux/fs.h>
_AT_FDCWD = -100  # <linux/fcntl.h>
_AT_SYMLINK_NOFOLLOW = 0x100
_STATX_BTIME = 0x800  # <linux/stat.h>

_libc = ctypes.CDLL(None, use_errno=True)


class ProcessHandle:
    """A reference to one process, which need not be a child. It never refers to a later process with the same pid, and
    it stays valid across ``fork``.

    It is a pidfd where the kernel has them (Linux 5.3). Elsewhere the process is identified by its start time in /proc.
    That leaves a few microseconds between the check and a signal, in which the pid would have to be freed and reused.

    Raises ProcessLookupError if there is no such process, and may raise PermissionError for another user's.
    """

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.pidfd: int | None = None
        self._start: bytes | None = None
        try:
            self.pidfd = _call("syscall", _PIDFD_OPEN, pid, 0)
        except ProcessLookupError:
            raise
        except OSError:
            self._start, _ = _start_and_liveness(pid)
            if self._start is None:
                os.kill(pid, 0)  # with hidepid, /proc does not list the processes of other users
                raise _no_such_process() from None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        if self.pidfd is not None:
            os.close(self.pidfd)
            self.pidfd = None

    def has_exited(self) -> bool:
        """Whether all its threads have exited. It need not have been reaped."""
        if self.pidfd is not None:
            return bool(_readable([self.pidfd], 0.0))
        start, alive = _start_and_liveness(self.pid)
        return start != self._start or not alive

    def wait(self, seconds: float | None = None) -> bool:
        """Waits until the process exits, and does not reap it. Returns False on a timeout."""
        return first_ready([self], seconds) is not None

    def send_signal(self, number: int) -> None:
        """Raises PermissionError, and may raise ProcessLookupError if the process has exited."""
        if self.pidfd is not None:
            try:
                _call("syscall", _PIDFD_SEND_SIGNAL, self.pidfd, number, 0, 0)
                return
            except OSError:
                pass  # If the reason is the process and not the system call, the lines below raise the same error.
        if self.has_exited():
            raise _no_such_process()
        os.kill(self.pid, number)


def first_ready(sources: Sequence[int | ProcessHandle], seconds: float | None = None) -> int | ProcessHandle | None:
    """Waits until a file descriptor is readable or a process has exited, and returns that source. If several are ready,
    it returns the first in `sources`. Returns None on a timeout."""
    descriptors = [source if isinstance(source, int) else source.pidfd for source in sources]
    watched = [descriptor for descriptor in descriptors if descriptor is not None]
    deadline = None if seconds is None else time.monotonic() + seconds
    timeout: float | None = 0.0
    pause = FIRST_POLL_SECONDS
    while True:
        readable = _readable(watched, timeout)
        for source, descriptor in zip(sources, descriptors, strict=True):
            if descriptor in readable:
                return source
            if isinstance(source, ProcessHandle) and descriptor is None and source.has_exited():
                return source
        timeout = None if deadline is None else deadline - time.monotonic()
        if timeout is not None and timeout <= 0:
            return None
        if None in descriptors:
            timeout = pause if timeout is None else min(pause, timeout)
            pause = min(2 * pause, LONGEST_POLL_SECONDS)


def copy_range(source: int, target: int, offset: int, length: int) -> int:
    """Copies up to `length` bytes at `offset` to the same offset of another file, and returns how many: 0 at the end of
    the source. File systems that can do so share the blocks."""
    read_at, write_at = ctypes.c_int64(offset), ctypes.c_int64(offset)
    try:
        return _call(
            "copy_file_range", source, ctypes.addressof(read_at), target, ctypes.addressof(write_at), length, 0
        )
    except OSError:
        return os.pwrite(target, os.pread(source, length, offset), offset)


def is_cached(file: int, offset: int) -> bool:
    """Whether the byte at `offset` is known to be in the page cache. False where the kernel cannot report that."""
    byte = ctypes.c_char()
    vector = (ctypes.c_size_t * 2)(ctypes.addressof(byte), 1)  # struct iovec
    try:
        return _call("preadv2", file, ctypes.addressof(vector), 1, offset, _RWF_NOWAIT) == 1
    except OSError:
        return False


def sync_file_system(file: int) -> None:
    """Flushes the file system of an open file with syncfs(2), or all file systems where that call is missing."""
    try:
        _call("syncfs", file)
    except OSError as error:
        if error.errno not in (errno.ENOSYS, errno.EPERM):
            raise
        os.sync()


def file_system_type(file: int) -> int:
    """The magic number of an open file's file system, as in <linux/magic.h>, or 0 if it is not known."""
    status = (ctypes.c_ulong * 32)()  # struct statfs, which starts with the type
    try:
        _call("fstatfs", file, ctypes.addressof(status))
    except OSError:
        return 0
    return int(status[0]) & 0xFFFFFFFF


def wait_for_writes(file: int) -> None:
    """Waits for a write or a truncation that is in progress, on file systems such as ext4. They set a file's times
    before they change it.

    The seek only serves to take the file's lock. It starts beyond the end, so no file system searches for holes."""
    with suppress(OSError):
        os.lseek(file, 1 << 62, os.SEEK_DATA)


def birth_time_ns(path: bytes) -> int:
    """When a file was created, which a rename does not change. 0 if that is not known. Follows no link."""
    name, status = ctypes.create_string_buffer(path), ctypes.create_string_buffer(256)  # struct statx
    try:
        _call("statx", _AT_FDCWD, ctypes.addressof(name), _AT_SYMLINK_NOFOLLOW, _STATX_BTIME, ctypes.addressof(status))
    except OSError:
        return 0
    mask, seconds, nanoseconds = struct.unpack_from("=I76xqI", status)
    return int(seconds * 1_000_000_000 + nanoseconds) if mask & _STATX_BTIME else 0


def _call(name: str, *arguments: int) -> int:
    """Calls a function of the C library. Raises OSError, with ENOSYS if the library has no such function."""
    function = getattr(_libc, name, None)
    if function is None:
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    result: int = function(*map(ctypes.c_long, arguments))
    if result < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return result


def _readable(descriptors: Sequence[int], seconds: float | None) -> set[int]:
    poll = select.poll()
    for descriptor in descriptors:
        poll.register(descriptor, select.POLLIN)
    return {descriptor for descriptor, _ in poll.poll(None if seconds is None else seconds * 1000)}


def _start_and_liveness(pid: int) -> tuple[bytes | None, bool]:
    """The start time of a process (None if there is no such process), and whether any of its threads is alive. The main
    thread can be a zombie while other threads still hold the files and locks of the process."""
    try:
        with open(f"/proc/{pid}/stat", "rb", buffering=0) as file:  # noqa: PTH123  (pathlib is slow to import)
            fields = file.read(4096).rpartition(b")")[2].split()  # man 5 proc_pid_stat, from the third field on
    except (FileNotFoundError, ProcessLookupError):
        return None, False
    return fields[19], fields[0] not in (b"Z", b"X") or int(fields[17]) > 1


def _no_such_process() -> ProcessLookupError:
    return ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH))
