"""Reports which directories have changed, with inotify(7). Not thread-safe.

A watch reports one change and must then be renewed, so a program that writes all the time causes few events.
"""

from __future__ import annotations

import ctypes
import os
import struct
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

WATCH_SHARE = 0.25  # of the user's watches, because jobs need them too
_CHANGES = 0xFCA  # IN_MODIFY, IN_CLOSE_WRITE, IN_MOVE, IN_CREATE, IN_DELETE, IN_DELETE_SELF and IN_MOVE_SELF
_OPTIONS = 0x83000000  # IN_ONESHOT, IN_DONT_FOLLOW and IN_ONLYDIR
_OVERFLOW = 0x4000
_EVENT = struct.Struct("iIII")  # watch, mask, cookie, length of the name


def allowed_watches() -> int:
    with suppress(OSError, ValueError):
        return int(int(Path("/proc/sys/fs/inotify/max_user_watches").read_text()) * WATCH_SHARE)
    return int(8192 * WATCH_SHARE)


class Changes:
    """Beyond `most_watches`, the deepest directories are not watched. Without inotify, none is."""

    def __init__(self, most_watches: int) -> None:
        self._most_watches = most_watches
        self._libc = ctypes.CDLL(None)
        self._handle: int = self._libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
        self._paths: dict[int, str] = {}  # by watch
        self._by_depth: defaultdict[int, dict[str, int]] = defaultdict(dict)

    def watch(self, path: str) -> None:
        depth = path.count("/")
        if path in self._by_depth[depth]:
            return
        if len(self._paths) >= self._most_watches:
            deepest = max((level for level, watches in self._by_depth.items() if watches), default=0)
            if deepest <= depth:
                return
            self.unwatch(next(reversed(self._by_depth[deepest])))
        watch = self._libc.inotify_add_watch(self._handle, os.fsencode(path), ctypes.c_uint32(_CHANGES | _OPTIONS))
        if watch >= 0:
            self._forget(watch)  # the directory may have had another path
            self._paths[watch] = path
            self._by_depth[depth][path] = watch

    def unwatch(self, path: str) -> None:
        watch = self._by_depth[path.count("/")].get(path)
        if watch is not None:
            self._forget(watch)
            self._libc.inotify_rm_watch(self._handle, watch)

    def take(self) -> list[str]:
        """The directories that have changed since they were passed to `watch`."""
        changed: list[str] = []
        with suppress(OSError):  # there are no more events
            while events := os.read(self._handle, 1 << 16):
                offset = 0
                while offset < len(events):
                    watch, mask, _, length = _EVENT.unpack_from(events, offset)
                    offset += _EVENT.size + length
                    watches = list(self._paths) if mask & _OVERFLOW else [watch]
                    changed += filter(None, map(self._forget, watches))
        return changed

    def _forget(self, watch: int) -> str | None:
        path = self._paths.pop(watch, None)
        if path is not None:
            del self._by_depth[path.count("/")][path]
        return path

    def close(self) -> None:
        if self._handle >= 0:
            os.close(self._handle)
            self._handle = -1
