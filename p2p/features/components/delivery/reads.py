"""Shows whether a follower has read a delivered file. It changes neither a file nor its times. Blocks.

A delivery gives a file equal access and modification times, so even under `relatime` the next read changes the former.
The node's own reads use O_NOATIME. A file system that keeps no access times needs inotify(7) instead, which also
reports the node's reads, so the events during those are discarded.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Collection
from pathlib import Path

from p2p.system import inotify

_MASK = inotify.ACCESS | inotify.CLOSE_NOWRITE | inotify.DONT_FOLLOW  # a memory map causes only the second


class AccessTimes:
    def __init__(self) -> None:
        self._unread_ns: dict[Path, int] = {}

    def watch(self, path: Path, delivered_ns: int) -> None:
        """Call it for each new version. `delivered_ns` is the time that it got, or 0 if that is not known."""
        self._unread_ns[path] = delivered_ns or path.lstat().st_atime_ns

    def was_read(self, path: Path, status: os.stat_result) -> bool:
        """Another follower in the same directory may have delivered a newer version."""
        return status.st_atime_ns not in (self._unread_ns[path], status.st_mtime_ns)

    def collect(self) -> None:
        """Call it before `was_read`."""

    def discard(self) -> None:
        """Call it after the node has read the files."""

    def forget(self, path: Path) -> None:
        self._unread_ns.pop(path, None)


class AccessEvents(AccessTimes):
    """Detects reads with inotify, on a file system without access times. A file that cannot be watched counts as
    unread."""

    def __init__(self) -> None:
        super().__init__()
        self._inotify = inotify.Inotify()
        weakref.finalize(self, self._inotify.close)
        self._watches: dict[Path, int | None] = {}
        self._read: Collection[int | None] = ()

    def watch(self, path: Path, delivered_ns: int) -> None:
        self._inotify.open()
        watch = self._inotify.watch(bytes(path), _MASK)
        if watch != self._watches.get(path):  # the file has been replaced
            self.forget(path)
        self._watches[path] = watch

    def was_read(self, path: Path, status: os.stat_result) -> bool:
        return self._watches[path] in self._read

    def collect(self) -> None:
        events = [(watch, mask) for watch, mask, _ in self._inotify.events()]
        if any(mask & inotify.Q_OVERFLOW for _, mask in events):
            self._read = set(self._watches.values()) - {None}
        else:
            self._read = {watch for watch, mask in events if mask & _MASK}

    def discard(self) -> None:
        self.collect()
        self._read = ()

    def forget(self, path: Path) -> None:
        if (watch := self._watches.pop(path, None)) is not None:
            self._inotify.unwatch(watch)


def reads_in(folder: Path) -> AccessTimes:
    """`folder` is one of the node's own, on the file system of the files. Raises OSError."""
    probe = folder / f"probe-{os.urandom(8).hex()}"
    try:
        with probe.open("xb+", buffering=0) as file:
            file.write(b"\n")
            os.utime(file.fileno(), ns=(0, 0))
            os.pread(file.fileno(), 1, 0)
            return AccessTimes() if os.fstat(file.fileno()).st_atime_ns else AccessEvents()
    finally:
        probe.unlink(missing_ok=True)
