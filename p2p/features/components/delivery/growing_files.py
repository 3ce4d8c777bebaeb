"""Brings the growing files of an edition to one instant, and proves their content. Blocks.

A program may log a game in one file and then count it in another, or edit the middle of a file that it appends to. So
the ends of all files are read until none has grown for a whole round. Each file is then read again, and must be equal.
Call it on the job's behalf.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import contextmanager

from p2p.features.components.delivery import cutting
from p2p.features.components.delivery.cutting import Cutter, LastCut
from p2p.features.components.delivery.editions import FileChangeKind
from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.snapshots import names
from p2p.snapshots.storing.files import ChangedSinceListing
from p2p.transfer.content import read_fully

MOST_END_BYTES = 64 << 20  # that a file may grow by during one try


class GrowingFile:
    """A growing file while an edition is captured. The methods raise Changed and OSError.

    `cut` is the version that has been read so far. `is_proven` means that it comes from an earlier edition, which has
    verified it already.
    """

    def __init__(self, location: bytes, cut: LastCut, *, is_proven: bool) -> None:
        self._location = location
        self._cut = cut
        self._is_proven = is_proven
        self._stamp = cut.stamp
        self._end = b""  # what follows the cut, if the file has grown since

    def catch_up(self) -> bool:
        """Reads what was appended since the last call, and returns whether there was any."""
        version = self._cut.version
        with self._opened() as handle:
            now = Stamp.of(os.fstat(handle))
            if now == self._stamp:
                return False
            is_longer = self._stamp.size <= now.size <= version.size + MOST_END_BYTES
            if version.kind is not FileChangeKind.LINES or now.inode != self._stamp.inode or not is_longer:
                raise ChangedSinceListing
            offset = version.size + len(self._end)
            self._end += read_fully(handle, now.size - offset, offset)
        self._stamp = now
        return True

    def finish(self, cutter: Cutter) -> LastCut:
        """Verifies the file's content, and returns its version at the instant. Call it after the instant."""
        old = self._cut
        if self._stamp == old.stamp and self._is_proven:
            return old
        with self._opened() as handle:
            new = old if self._stamp == old.stamp else self._extended(handle, cutter)
            has_same_end = read_fully(handle, len(self._end), old.version.size) == self._end
            if not (has_same_end and cutting.extends(handle, Stamp.of(os.fstat(handle)), old)):
                raise ChangedSinceListing
        return new

    def _extended(self, handle: int, cutter: Cutter) -> LastCut:
        version = self._cut.version
        added = len(self._end) if names.is_event_log(self._location) else self._end.rfind(b"\n") + 1
        pieces = cutter.file(handle, version.size + added, version, grows=True)
        is_appended = version.is_appended or self._is_proven
        return LastCut(
            self._stamp, version._replace(pieces=pieces, saved_ns=self._stamp.mtime_ns, is_appended=is_appended)
        )

    @contextmanager
    def _opened(self) -> Iterator[int]:
        try:
            with open_quietly(self._location) as handle:
                yield handle
        except (FileNotFoundError, NotADirectoryError):
            raise ChangedSinceListing from None
