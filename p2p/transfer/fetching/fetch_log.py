"""Recognizes the files that a fetch has written into a folder, so that the next one may replace or delete them.

Each folder has a list in the user's cache, with the files of each *owner*: a job, or the name of ``files get``. A file
counts as unchanged by the user as long as it has the listed size and modification time.

The list may be lost, and a fetch may be killed before it has saved it. So a job's file also carries a mark:
the nanoseconds of its modification time are a checksum of the job, the path, the size and the rest of that time. A
marked file can be updated without the list. Only the list knows the files that the job has deleted, and only it works
on file systems with coarse timestamps.
"""

from __future__ import annotations

import os
import stat
import zlib
from collections.abc import Iterable
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Any, NamedTuple

import msgpack

from config.atomic_files import write_atomically
from coordination.migrations import fetch_lists
from p2p.transfer.content import digest_of
from p2p.transfer.fetching.layout import local_path, without_rank
from p2p.transfer.sending.remembered import usual_place
from p2p.transfer.tree import Entry

VERSION = 2
MOST_LISTS = 20_000  # the most recently written ones are kept
NAME_PREFIX = "files "  # of an owner that is a name. Its files keep their exact times, so they have no mark.
_MILLISECOND_NS = 1_000_000
_UNREADABLE = (OSError, ValueError, TypeError, LookupError, msgpack.UnpackException)


class FetchedEntry(NamedTuple):
    """An entry, with its path in the local folder, and the modification time that it got there."""

    entry: Entry
    mtime_ns: int


Rows = dict[bytes, FetchedEntry]


class FetchLog:
    """The files that were fetched into `folder` for `owner`, such as a job's id, and for the `others`. Without an owner
    nothing is remembered, and no file is ever recognized."""

    def __init__(self, folder: Path, owner: str) -> None:
        self._folder, self._owner = folder, owner
        self._has_marks = bool(owner) and not owner.startswith(NAME_PREFIX)
        self.others = _read(folder)
        self.written = self.others.pop(owner) if owner in self.others else _read_migrated(folder, owner)

    def mtime_ns(self, entry: Entry, made_ns: int) -> int:
        """The modification time for a file that was made at this time. The mark changes it by less than 1 ms."""
        return self._marked(entry.path, entry.size, made_ns // _MILLISECOND_NS) if self._has_marks else made_ns

    def _marked(self, path: bytes, size: int, milliseconds: int) -> int:
        """A file of a gang and its hard link below ``rank-N`` share one time, so the mark leaves that folder out."""
        checksum = zlib.crc32(b"%b\0%b\0%d\0%d" % (self._owner.encode(), without_rank(path), size, milliseconds))
        return milliseconds * _MILLISECOND_NS + 1 + checksum % (_MILLISECOND_NS - 1)

    def has_mark(self, path: bytes, status: os.stat_result) -> bool:
        expected = self._marked(path, status.st_size, status.st_mtime_ns // _MILLISECOND_NS)
        return self._has_marks and stat.S_ISREG(status.st_mode) and status.st_mtime_ns == expected

    def unchanged(self, path: bytes, local: Path, status: os.stat_result) -> Entry | None:
        """The listed entry of a path, if the local file is still as it was written."""
        row = self.written.get(path)
        return row.entry if row is not None and _is_unchanged(row, local, status) else None

    def is_intact(self) -> bool:
        """Whether the owner has files in the folder, and all of them are as they were written."""
        return bool(self.written) and all(_is_there(self._folder, row) for row in self.written.values())

    def is_shared(self, entry: Entry) -> bool:
        """Whether another owner has the same file."""
        return any(
            entry.path in rows and rows[entry.path].entry.content == entry.content for rows in self.others.values()
        )

    def save(self) -> None:
        """Does nothing if the cache cannot be written. Forgets the other owners whose files are all gone or changed."""
        if not self._owner:
            return
        lists = {owner: rows for owner, rows in self.others.items() if _has_files(self._folder, rows)}
        packed = {owner: list(rows.values()) for owner, rows in {**lists, self._owner: self.written}.items()}
        with suppress(OSError):
            file = _file_of(self._folder)
            file.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            write_atomically(file, msgpack.packb([VERSION, packed]))
            _delete_old_lists(file.parent)


def owners_in(folder: Path) -> list[str]:
    """The owners that still have an unchanged file in the folder."""
    return [owner for owner, rows in _read(folder).items() if _has_files(folder, rows)]


def _has_files(folder: Path, rows: Rows) -> bool:
    return any(row.entry.is_file and _is_there(folder, row) for row in rows.values())


def _is_there(folder: Path, row: FetchedEntry) -> bool:
    local = local_path(folder, row.entry.path)
    with suppress(OSError):
        return _is_unchanged(row, local, local.lstat())
    return False


def _is_unchanged(row: FetchedEntry, local: Path, status: os.stat_result) -> bool:
    entry, mtime_ns = row
    if stat.S_IFMT(status.st_mode) != stat.S_IFMT(entry.mode):
        return False
    if entry.is_file:
        return (status.st_size, status.st_mtime_ns) == (entry.size, mtime_ns)
    return not entry.is_link or os.fsencode(local.readlink()) == entry.content


def _file_of(folder: Path, suffix: bytes = b"") -> Path:
    return usual_place().with_name("fetched") / digest_of(os.fsencode(os.path.realpath(folder)) + suffix).hex()[:32]


def _read(folder: Path) -> dict[str, Rows]:
    with suppress(*_UNREADABLE):
        version, lists = msgpack.unpackb(_file_of(folder).read_bytes(), use_list=False)
        if version == VERSION:
            return {owner: _rows(rows) for owner, rows in dict(lists).items()}
    return {}


def _read_migrated(folder: Path, owner: str) -> Rows:
    with suppress(*_UNREADABLE):
        raw = _file_of(folder, fetch_lists.key_suffix(owner)).read_bytes()
        return _rows(fetch_lists.rows_of(msgpack.unpackb(raw, use_list=False)))
    return {}


def _rows(packed: Iterable[Any]) -> Rows:
    return {entry[0]: FetchedEntry(Entry(*entry), mtime_ns) for entry, mtime_ns in packed}


@cache  # once for each process
def _delete_old_lists(folder: Path) -> None:
    if len(lists := list(folder.iterdir())) > MOST_LISTS:
        for path in sorted(lists, key=os.path.getmtime)[: -MOST_LISTS * 9 // 10]:
            path.unlink(missing_ok=True)
