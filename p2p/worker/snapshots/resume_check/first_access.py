"""Records whether the first access to a file is a read or a write, with inotify(7).

Each watch ends with its first event, so a program that reads gigabytes causes one event. All attempts of a node share
one inotify instance, because a user has few of them.
"""

from __future__ import annotations

import ctypes
import enum
import os
import struct
import threading
from contextlib import suppress

IN_ACCESS, IN_MODIFY, IN_CLOSE_NOWRITE, IN_DELETE_SELF, IN_Q_OVERFLOW = 0x1, 0x2, 0x10, 0x400, 0x4000
IN_DONT_FOLLOW, IN_MASK_CREATE, IN_ONESHOT = 0x2000000, 0x10000000, 0x80000000
_READS = IN_ACCESS | IN_CLOSE_NOWRITE  # a memory map causes only the second, when it is unmapped
_MASK = _READS | IN_MODIFY | IN_DELETE_SELF | IN_DONT_FOLLOW | IN_MASK_CREATE | IN_ONESHOT
_EVENT = struct.Struct("iIII")  # watch, mask, cookie, and the length of a name, which is 0 for a watched file

_libc = ctypes.CDLL(None)


class Access(enum.Enum):
    NONE = enum.auto()
    READ = enum.auto()
    WRITTEN = enum.auto()
    DELETED = enum.auto()
    UNKNOWN = enum.auto()  # the file is not watched, or its event was lost


class FirstAccess:
    """Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._handle = -1
        self._watches: dict[int, Access] = {}

    def watch(self, location: bytes) -> int | None:
        """Returns None if the file cannot be watched, for example because the user's limit is reached."""
        with self._lock:
            if self._handle < 0:
                self._handle = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
            watch: int = _libc.inotify_add_watch(self._handle, location, ctypes.c_uint32(_MASK))
            if watch < 0 or watch in self._watches:
                return None
            self._watches[watch] = Access.NONE
            return watch

    def collect(self) -> None:
        """Takes the kernel's events, which `of` then returns."""
        with self._lock, suppress(BlockingIOError):
            while self._handle >= 0:
                for watch, mask, _, _ in _EVENT.iter_unpack(os.read(self._handle, 4_096 * _EVENT.size)):
                    for one in self._watches if mask & IN_Q_OVERFLOW else (watch,):
                        if self._watches.get(one) is Access.NONE:
                            self._watches[one] = _access(mask)

    def of(self, watch: int | None) -> Access:
        return Access.UNKNOWN if watch is None else self._watches.get(watch, Access.UNKNOWN)

    def forget(self, watch: int | None) -> None:
        with self._lock:
            if watch is not None and self._watches.pop(watch, None) in (Access.NONE, Access.UNKNOWN):
                _libc.inotify_rm_watch(self._handle, watch)

    def close_if_unused(self) -> None:
        with self._lock:
            if self._handle >= 0 and not self._watches:
                os.close(self._handle)
                self._handle = -1


def _access(mask: int) -> Access:
    if mask & _READS:
        return Access.READ
    if mask & IN_MODIFY:
        return Access.WRITTEN
    return Access.DELETED if mask & IN_DELETE_SELF else Access.UNKNOWN
