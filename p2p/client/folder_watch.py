"""Detects cheaply whether a folder may have changed since it was read.

A file is compared by its size, times and inode, and a directory by the names in it. In a large folder, inotify(7)
selects the paths to compare. Where it is unavailable, all paths are compared each time.
"""

from __future__ import annotations

import os
import stat
import sys
import time
import weakref
from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path

from p2p.system import inotify
from p2p.transfer.sending.choose import NEVER_SENT, folders_above
from p2p.transfer.sending.remembered import TICK_NS

FEW_PATHS = 200  # comparing this many costs less than a submission, and a user has few inotify instances
SWEEP_SECONDS = 1.0  # inotify misses writes from other machines, through hard links and to mapped memory
SWEEP_SHARE = 0.05  # of the time, at most
FINE_TICK_NS = 20_000_000  # the resolution of timestamps that have fractions of a second
_CONTENT = inotify.MODIFY | inotify.ATTRIB | inotify.CLOSE_WRITE
_NAMES = inotify.MOVE | inotify.CREATE | inotify.DELETE

Stamp = tuple[int, ...] | frozenset[str] | None


class FolderWatch:
    """Watches these `paths` and their directories, except for the contents of `unwatched` files. `read_at_ns` is when
    reading the folder began."""

    def __init__(self, top: Path, paths: Collection[bytes], unwatched: Collection[bytes], read_at_ns: int) -> None:
        self._top = os.fsencode(top) + b"/"
        folders = {b"", *map(os.fsencode, folders_above(map(os.fsdecode, paths)))}
        self._events = _Events.open(self._top) if len(paths) > FEW_PATHS else None
        self._stamps: dict[bytes, Stamp] = {}
        self.is_reliable = True  # False if a path changed so recently that its stamp may be newer than what was read
        for path in (*folders, *paths):
            if path not in unwatched:
                self._add(path, read_at_ns)
        self._differing: set[bytes] = set()
        self._sweep_at = time.monotonic() + SWEEP_SECONDS

    def _add(self, path: bytes, read_at_ns: int) -> None:
        stamp = self._stamps[path] = self._stamp(path)
        if self._events and isinstance(stamp, frozenset) and not self._events.watch(self._top, path):
            self._events = None
        try:
            status = os.lstat(self._top + path)
        except OSError:
            self.is_reliable = False
        else:
            at, tick = changed_at(status)
            self.is_reliable &= not read_at_ns - tick <= at <= time.time_ns() + tick

    def changed(self) -> set[bytes]:
        """The files that have changed, and the directories whose names have."""
        began = time.monotonic()
        suspects: Iterable[bytes] | None = self._events.take() if self._events else None
        if suspects is None or began > self._sweep_at:
            self._differing = self._compare(self._stamps)
            self._sweep_at = began + max(SWEEP_SECONDS, (time.monotonic() - began) / SWEEP_SHARE)
        else:
            self._differing |= self._compare(self._stamps.keys() & suspects)
        return self._differing

    def _compare(self, paths: Iterable[bytes]) -> set[bytes]:
        return {path for path in paths if self._stamp(path) != self._stamps[path]}

    def _stamp(self, path: bytes) -> Stamp:
        try:
            status = os.lstat(self._top + path)
            if stat.S_ISDIR(status.st_mode):
                return frozenset(os.listdir(os.fsdecode(self._top + path))) - NEVER_SENT  # noqa: PTH208 - faster
        except OSError:
            return None
        return status.st_size, status.st_mtime_ns, status.st_ctime_ns, status.st_ino, status.st_mode


def changed_at(status: os.stat_result) -> tuple[int, int]:
    """When a file was last changed, and how much later that may really have been, in nanoseconds."""
    at = status.st_mtime_ns if os.name == "nt" else status.st_ctime_ns
    return at, FINE_TICK_NS if at % 1_000_000_000 else TICK_NS


class _Events:
    """An inotify instance."""

    def __init__(self, instance: inotify.Inotify) -> None:
        self._inotify, self._pid = instance, os.getpid()
        self._folders: dict[int, bytes] = {}
        weakref.finalize(self, instance.close)

    @classmethod
    def open(cls, top: bytes) -> _Events | None:
        if sys.platform == "linux":
            instance = inotify.Inotify()
            if instance.open():
                events = cls(instance)
                return events if events._works(top) else None
        return None

    def _works(self, top: bytes) -> bool:
        """Some sandboxes and file systems accept watches but report nothing."""
        with suppress(OSError):
            self.watch(top, b"", inotify.OPEN)
            os.close(os.open(top, os.O_RDONLY))
        return bool(self.take())

    def watch(self, top: bytes, folder: bytes, mask: int = _CONTENT | _NAMES) -> bool:
        number = self._inotify.watch(top + folder, mask)
        if number is not None:
            self._folders[number] = folder
        return number is not None

    def take(self) -> set[bytes] | None:
        """The paths with events since the previous call, or None if events may have been lost."""
        if os.getpid() != self._pid:  # the events belong to the parent process
            return None
        paths, is_complete = set(), True
        for number, mask, name in self._inotify.events():
            if (folder := self._folders.get(number)) is None:  # the kernel's queue has overflowed
                is_complete = False
                continue
            paths.add((folder + b"/" + name).strip(b"/"))
            if mask & _NAMES:
                paths.add(folder)
        return paths if is_complete else None
