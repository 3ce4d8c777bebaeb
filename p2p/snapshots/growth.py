"""Observes how each file changes: a log only grows, and a save is written again.

A snapshot does not wait for a log. A name such as ``train.log`` counts until the file behaves like a save. A file of
any name is a log once it has been seen to behave like one. These are guesses, on which no snapshot's content depends.
"""

from __future__ import annotations

import os
import zlib
from dataclasses import dataclass
from typing import NamedTuple, Self

from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.snapshots import formats, names
from p2p.snapshots.listing.places import SnapshotPlaces

TAIL_BYTES = 64
MARK_BYTES = 16_384
APPENDS = 3  # in a row, after which a file is a log
_NEVER_IN_TEXT = frozenset([*range(7), *range(16, 27)])  # control characters that not even a progress bar prints


class GrowthMark(NamedTuple):
    """A checksum of both ends of a file's first `size` bytes. An append leaves them as they are."""

    size: int
    checksum: int

    @classmethod
    def of(cls, size: int, ends: bytes) -> Self:
        return cls(size, zlib.crc32(ends))

    def holds(self, handle: int) -> bool:
        return self == self.of(self.size, _ends(handle, self.size))


def _ends(handle: int, size: int) -> bytes:
    """The start and the end of a file's first `size` bytes, or all of them if they are few."""
    if size <= 2 * MARK_BYTES:
        return os.pread(handle, size, 0)
    return os.pread(handle, MARK_BYTES, 0) + os.pread(handle, MARK_BYTES, size - MARK_BYTES)


class WritePace(NamedTuple):
    """How often a file was seen to get new content, and the longest time between any two of its writes."""

    rewrites: int = 0
    longest_seconds: float = 0.0


_NO_PACE = WritePace()


@dataclass(slots=True)
class _File:
    mark: GrowthMark | None = None
    tail: bytes = b""
    appends: int = 0
    pace: WritePace = _NO_PACE
    is_whole: bool | None = None


class Growth:
    """The files of one attempt that have changed while it was watched."""

    def __init__(self, places: SnapshotPlaces) -> None:
        self._places = places
        self._files: dict[bytes, _File] = {}
        self._first_seen: dict[bytes, float] = {}  # by sequence: the scan that first found it changed
        self._repeated: set[bytes] = set()
        self._shortened: set[bytes] = set()  # the sequences of which a changed file has vanished

    def is_log(self, path: bytes) -> bool:
        known = self._files.get(path)
        return self._seems_log(path) if known is None else known.appends >= APPENDS and not names.is_weights(path)

    def is_rewritten(self, path: bytes) -> bool:
        """Whether it was seen to get new content a second time."""
        return self.pace(path).rewrites > 0

    def pace(self, path: bytes) -> WritePace:
        return self._files[path].pace if path in self._files else _NO_PACE

    def is_repeated(self, path: bytes) -> bool:
        """Whether a later scan than the first found a file of its sequence rewritten, or another such file."""
        return names.sequence_of(path) in self._repeated

    def is_rotated(self, path: bytes) -> bool:
        """Whether its sequence is repeated, and an earlier file of it has vanished."""
        return self.is_repeated(path) and names.sequence_of(path) in self._shortened

    def is_whole(self, path: bytes) -> bool | None:
        """See `formats.is_whole`."""
        return self._files[path].is_whole if path in self._files else None

    def changed_sequences(self) -> list[bytes]:
        return list(self._first_seen)

    def _seems_log(self, path: bytes) -> bool:
        if names.is_event_log(path):
            return True
        return names.is_log(path) and not (self._places.is_for_resuming(path) or self.is_repeated(path))

    def tail(self, path: bytes) -> bytes:
        return self._files[path].tail if path in self._files else b""

    def note_appending(self, path: bytes) -> None:
        """A process has the file open for appending."""
        self._files.setdefault(path, _File()).appends = APPENDS

    def forget(self, path: bytes) -> None:
        if self._files.pop(path, None) is not None:
            self._shortened.add(names.sequence_of(path))

    def note(self, path: bytes, before: Stamp | None, now: Stamp, scanned_at: float) -> bool:
        """Notes that a file has changed. Returns whether it is new or has only grown."""
        is_first, known = path not in self._files, self._files.setdefault(path, _File())
        is_kept = self._read(path, known, now.size)
        has_grown = before is not None and is_kept and before.inode == now.inode and now.size > before.size
        if before is not None and not is_first and before.mtime_ns != now.mtime_ns:
            seconds = max((now.mtime_ns - before.mtime_ns) / 1e9, known.pace.longest_seconds)
            known.pace = WritePace(known.pace.rewrites + (not has_grown), seconds)
        sequence = names.sequence_of(path)
        if self._first_seen.setdefault(sequence, scanned_at) < scanned_at and not has_grown:
            self._repeated.add(sequence)
        if names.is_event_log(path):
            known.appends = APPENDS
        elif not _NEVER_IN_TEXT.isdisjoint(known.tail) or not (has_grown or before is None):
            known.appends = 0
        elif is_first and self._seems_log(path):
            known.appends = APPENDS
        elif has_grown and (known.tail.endswith(b"\n") or names.is_log(path)):
            known.appends += 1
        return has_grown or before is None

    def _read(self, path: bytes, known: _File, size: int) -> bool:
        """Updates what is `known` of a file. Returns whether its previous mark still holds."""
        try:
            with open_quietly(self._places.locate(path)) as handle:
                ends = _ends(handle, size)
                previous, known.mark, known.tail = known.mark, GrowthMark.of(size, ends), ends[-TAIL_BYTES:]
                known.is_whole = formats.is_whole(handle, size, names.suffix(path))
                return previous is None or previous.holds(handle)
        except OSError:
            known.mark, known.tail, known.is_whole = None, b"", None
            return False
