"""The system calls of inotify(7). This module can be imported on any system, but works only on Linux.

`p2p.worker.environments.read_tracer` has its own calls, because it runs as a script without this package.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections.abc import Iterator
from contextlib import suppress
from functools import cache

ACCESS = 0x1
MODIFY = 0x2
ATTRIB = 0x4
CLOSE_WRITE = 0x8
CLOSE_NOWRITE = 0x10
OPEN = 0x20
MOVE = 0xC0
CREATE = 0x100
DELETE = 0x200
DELETE_SELF = 0x400
MOVE_SELF = 0x800
Q_OVERFLOW = 0x4000
ONLYDIR = 0x1000000
DONT_FOLLOW = 0x2000000
MASK_CREATE = 0x10000000
ONESHOT = 0x80000000

_EVENT = struct.Struct("iIII")  # watch, mask, cookie, length of the name
_READ_BYTES = 1 << 16


class Inotify:
    """Not thread-safe. While it is not open, it accepts no watches and has no events."""

    def __init__(self) -> None:
        self._handle = -1

    def open(self) -> bool:
        """Returns False if the user has no instances left, or the kernel has no inotify. Safe to repeat."""
        if self._handle < 0:
            self._handle = _libc().inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        return self._handle >= 0

    def watch(self, path: bytes, mask: int) -> int | None:
        """Returns None if the path cannot be watched."""
        watch: int = _libc().inotify_add_watch(self._handle, path, ctypes.c_uint32(mask))
        return watch if watch >= 0 else None

    def unwatch(self, watch: int) -> None:
        _libc().inotify_rm_watch(self._handle, watch)

    def events(self) -> Iterator[tuple[int, int, bytes]]:
        """Takes the waiting events, each as its watch, mask and file name."""
        with suppress(BlockingIOError):
            while self._handle >= 0 and (data := os.read(self._handle, _READ_BYTES)):
                offset = 0
                while offset < len(data):
                    watch, mask, _, length = _EVENT.unpack_from(data, offset)
                    offset += _EVENT.size + length
                    yield watch, mask, data[offset - length : offset].rstrip(b"\0")

    def close(self) -> None:
        if self._handle >= 0:
            os.close(self._handle)
            self._handle = -1


@cache
def _libc() -> ctypes.CDLL:
    return ctypes.CDLL(None)
