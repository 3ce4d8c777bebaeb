"""Recognizes the files that a fetch has written into a folder, so that the next one may replace or delete them.

While a job has not completed, a list of its fetched files is kept in the user's cache. A file counts as unchanged by
the user as long as it has the listed size and modification time.

The list may be lost, and a fetch may be killed before it has saved it. So each file also carries a mark: the
nanoseconds of its modification time are a checksum of the job, the path, the size and the rest of that time. A marked
file can be updated without the list. Only the list knows the files that the job has deleted, and only it works on file
systems with coarse timestamps.
"""

from __future__ import annotations

import os
import stat
import time
import zlib
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import NamedTuple

import msgpack

from config.atomic_files import write_atomically
from p2p.transfer.content import digest_of
from p2p.transfer.fetching.layout import without_rank
from p2p.transfer.sending.remembered import usual_place
from p2p.transfer.tree import Entry

VERSION = 1
KEPT_SECONDS = 60 * 86_400
_MILLISECOND_NS = 1_000_000


class FetchedEntry(NamedTuple):
    """An entry, with its path in the local folder, and the modification time that it got there."""

    entry: Entry
    mtime_ns: int


class FetchLog:
    """The files that were fetched into `folder` for `owner`, such as a job's id. Without an owner nothing is
    remembered, and no file is ever recognized."""

    def __init__(self, folder: Path, owner: str) -> None:
        self._owner = owner.encode()
        name = digest_of(b"%b\0%b" % (os.fsencode(os.path.realpath(folder)), self._owner)).hex()[:32]
        self._file = usual_place().with_name("fetched") / name
        self.written: dict[bytes, FetchedEntry] = {}
        with suppress(OSError, ValueError, TypeError, msgpack.UnpackException):
            version, rows = msgpack.unpackb(self._file.read_bytes(), use_list=False)
            if version == VERSION:
                self.written = {entry[0]: FetchedEntry(Entry(*entry), mtime_ns) for entry, mtime_ns in rows}

    def mtime_ns(self, entry: Entry, made_ns: int) -> int:
        """The modification time for a file that was made at this time. The mark changes it by less than 1 ms."""
        return self._marked(entry.path, entry.size, made_ns // _MILLISECOND_NS) if self._owner else made_ns

    def _marked(self, path: bytes, size: int, milliseconds: int) -> int:
        """A file of a gang and its hard link below ``rank-N`` share one time, so the mark leaves that folder out."""
        checksum = zlib.crc32(b"%b\0%b\0%d\0%d" % (self._owner, without_rank(path), size, milliseconds))
        return milliseconds * _MILLISECOND_NS + 1 + checksum % (_MILLISECOND_NS - 1)

    def has_mark(self, path: bytes, status: os.stat_result) -> bool:
        expected = self._marked(path, status.st_size, status.st_mtime_ns // _MILLISECOND_NS)
        return bool(self._owner) and stat.S_ISREG(status.st_mode) and status.st_mtime_ns == expected

    def unchanged(self, path: bytes, local: Path, status: os.stat_result) -> Entry | None:
        """The listed entry of a path, if the local file is still as it was written."""
        if path not in self.written:
            return None
        entry, mtime_ns = self.written[path]
        if stat.S_IFMT(status.st_mode) != stat.S_IFMT(entry.mode):
            return None
        if entry.is_file:
            return entry if (status.st_size, status.st_mtime_ns) == (entry.size, mtime_ns) else None
        return entry if not entry.is_link or os.fsencode(local.readlink()) == entry.content else None

    def save(self) -> None:
        """Does nothing if the cache cannot be written. An empty list is deleted."""
        with suppress(OSError):
            if not self._owner or not self.written:
                self._file.unlink(missing_ok=True)
                return
            self._file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(self._file, msgpack.packb([VERSION, list(self.written.values())]))
            _delete_old_lists(self._file.parent)


@cache  # once for each process
def _delete_old_lists(folder: Path) -> None:
    for path in folder.iterdir():
        with suppress(OSError):
            if path.stat().st_mtime < time.time() - KEPT_SECONDS:
                path.unlink()
