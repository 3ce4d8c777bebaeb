"""Finds the files below some folders that are created, rewritten or appended to. Blocks."""

from __future__ import annotations

import os
import re
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

from p2p.system.portable import READ_NO_FOLLOW
from p2p.system.syscalls import wait_for_writes

MOST_ENTRIES, MOST_IN_FOLDER = 50_000, 10_000  # of one scan, which starts with the shallowest
END_BYTES = 256
TICK_NS = 10**9  # the times of files are behind the clock by less than this
_SKIPPED = ("__pycache__", "site-packages", "node_modules", ".git", ".cache")
_BINARY = re.compile(rb"[\x00-\x06\x0e-\x1a]")  # bytes that no terminal's output has


class Change(Enum):
    CREATED = auto()  # it has got its first content, or more that is not text
    REWRITTEN = auto()
    APPENDED = auto()  # it has got more lines of text


class _Version(NamedTuple):
    inode: int
    size: int
    mtime_ns: int
    end: bytes = b""  # its last bytes, once it has been seen to change


class ChangedFiles:
    """`ignored` are the starts of paths."""

    def __init__(self, folders: Sequence[str], ignored: tuple[str, ...], since_ns: int) -> None:
        self._folders, self._ignored, self._since_ns = folders, ignored, since_ns - TICK_NS
        self._known = {path: _version(status) for path, status in self._scan()}

    def look(self) -> Iterator[tuple[str, int, Change]]:
        """Yields the path and the inode of each file that has changed since the last look. Empty files do not count."""
        for path, status in self._scan():
            before, now = self._known.get(path), _version(status)
            if before is not None and before[:3] == now[:3]:
                continue
            if not now.size or (before is None and status.st_ctime_ns < self._since_ns):  # beyond an earlier scan
                self._known.setdefault(path, now)
                continue
            with suppress(OSError):
                change = self._compare(path, before)
                yield path, self._known[path].inode, change

    def _compare(self, path: str, before: _Version | None) -> Change:
        handle = os.open(path, READ_NO_FOLLOW)
        try:
            wait_for_writes(handle)  # an append sets the time before the size
            now = _version(os.fstat(handle))
            self._known[path] = now._replace(end=(end := _end(handle, now.size)))
            if before is None or not before.size:
                return Change.CREATED
            if (
                now.inode != before.inode
                or now.size <= before.size
                or not _end(handle, before.size).endswith(before.end)
            ):
                return Change.REWRITTEN
            return Change.APPENDED if (b"\n" in end or b"\r" in end) and not _BINARY.search(end) else Change.CREATED
        finally:
            os.close(handle)

    def _scan(self) -> Iterator[tuple[str, os.stat_result]]:
        waiting, count = deque(self._folders), 0
        while waiting and count < MOST_ENTRIES:
            with suppress(OSError), os.scandir(waiting.popleft()) as entries:
                for _, entry in zip(range(MOST_IN_FOLDER), entries, strict=False):
                    count += 1
                    with suppress(OSError):
                        if entry.is_dir(follow_symlinks=False):
                            waiting += [] if entry.name in _SKIPPED or entry.path in self._folders else [entry.path]
                        elif entry.is_file(follow_symlinks=False) and not entry.path.startswith(self._ignored):
                            yield entry.path, entry.stat(follow_symlinks=False)


def _version(status: os.stat_result) -> _Version:
    return _Version(status.st_ino, status.st_size, status.st_mtime_ns)


def _end(handle: int, size: int) -> bytes:
    return os.pread(handle, min(size, END_BYTES), max(size - END_BYTES, 0))
