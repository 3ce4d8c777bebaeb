"""Reads the last committed state of a database as one standalone file, without a lock or a write.

Invariant: if `committed` exits without an exception, everything that was read belongs to one committed state. The main
file did not change meanwhile, and the side file that corrects its pages was not reused.
"""

from __future__ import annotations

import errno
import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from time import sleep, time_ns

from p2p.features.components.sqlite import files, side_files
from p2p.features.components.sqlite.side_files import Overlay
from p2p.job_folder.folder_scan import Stamp
from p2p.snapshots.drafts import tick_ns
from p2p.transfer.content import read_fully

HEADER_BYTES = 100
SIDE_SUFFIXES = (b"-wal", b"-shm", b"-journal")
MOST_UNWRITTEN_BYTES = 64 << 20  # of pages that are in neither file, such as free ones and the page of the locks
_MAGIC = b"SQLite format 3\0"


class Busy(Exception):
    """The database cannot be used at the moment. Try again later."""


class DatabaseLocked(Busy):
    """A writer keeps the whole database locked, and has no journal from which its committed state could be read."""


def is_database(start: bytes) -> bool:
    return start.startswith(_MAGIC)


def is_in_wal_mode(header: bytes) -> bool:
    return header[19:20] == b"\2"


@contextmanager
def committed(location: bytes) -> Iterator[Committed]:
    """A view of the last committed state. Raises Busy, at the latest on exit, if the reads may be inconsistent."""
    with ExitStack() as stack:
        handle = files.open_regular(stack, location)
        stamp = Stamp.of(os.fstat(handle))
        _outlast_tick(stamp)
        overlay = _find_overlay(stack, location, handle)
        _check_unchanged(location, stamp, overlay)
        yield Committed(handle, stamp, overlay)
        _check_unchanged(location, stamp, overlay)


class Committed:
    """A view of a database's last committed state, as if it were one file.

    `overlaid` has the ranges that come from the write-ahead log or the journal instead of the main file. Two views with
    the same `stamp` differ only in their sizes, and in the ranges that either has overlaid.
    """

    def __init__(self, handle: int, stamp: Stamp, overlay: Overlay | None) -> None:
        self._handle = handle
        self._overlay = overlay
        self.stamp: Stamp = stamp
        self.size: int = stamp.size
        self.overlaid: list[tuple[int, int]] = []  # (offset, length), ascending
        if overlay is not None:
            self.size = overlay.database_pages * overlay.page_bytes
            self.overlaid = _ranges(overlay)
            if self.size > stamp.size + len(overlay.offsets) * overlay.page_bytes + MOST_UNWRITTEN_BYTES:
                raise OSError(errno.EINVAL, "The database's WAL or journal is corrupt")

    def read(self, offset: int, length: int) -> bytes:
        """Reads `length` bytes, or fewer at the end of the view."""
        end = min(offset + length, self.size)
        if end <= offset:
            return b""
        stored = read_fully(self._handle, end - offset, offset).ljust(end - offset, b"\0")
        if self._overlay is None:
            return stored
        data = bytearray(stored)
        page_bytes = self._overlay.page_bytes
        for page_start in range(offset - offset % page_bytes, end, page_bytes):
            source = self._overlay.offsets.get(page_start // page_bytes + 1)
            if source is None:
                continue
            start = max(page_start, offset)
            stop = min(page_start + page_bytes, end)
            part = read_fully(self._overlay.handle, stop - start, source + start - page_start)
            if len(part) < stop - start:
                raise Busy("the database's WAL or journal was truncated while it was read")
            data[start - offset : stop - offset] = part
        return bytes(data)


def _outlast_tick(stamp: Stamp) -> None:
    """Waits until another write would give the file another stamp."""
    left_ns = tick_ns(stamp.ctime_ns) - max(time_ns() - stamp.ctime_ns, 0)
    if left_ns > 0:
        sleep(left_ns / 1e9)


def _find_overlay(stack: ExitStack, location: bytes, handle: int) -> Overlay | None:
    header = read_fully(handle, HEADER_BYTES, 0)
    if not header:  # SQLite discards the side files of an empty database
        return None
    journal = files.open_if_present(stack, location + b"-journal")
    if overlay := side_files.of_journal(journal):
        return overlay
    if is_in_wal_mode(header):
        wal = files.open_if_present(stack, location + b"-wal")
        return side_files.of_wal(wal, files.open_if_present(stack, location + b"-shm"))
    if journal is None and files.held_lock(handle, files.SHARED) == fcntl.F_WRLCK:
        raise DatabaseLocked("a writer has locked the database, and has no journal on disk")
    return None


def _check_unchanged(location: bytes, stamp: Stamp, overlay: Overlay | None) -> None:
    if overlay is not None and not overlay.is_current():
        raise Busy("the database's WAL or journal was reset while it was read")
    if Stamp.of(os.lstat(location)) != stamp:
        raise Busy("the database changed while it was read")


def _ranges(overlay: Overlay) -> list[tuple[int, int]]:
    ranges: list[tuple[int, int]] = []
    for page in sorted(overlay.offsets):
        if not 1 <= page <= overlay.database_pages:
            continue
        end = page * overlay.page_bytes
        start = end - overlay.page_bytes
        if ranges and sum(ranges[-1]) == start:
            start, _ = ranges.pop()
        ranges.append((start, end - start))
    return ranges
