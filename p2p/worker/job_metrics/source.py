"""The interface of a source of metrics, and incremental reading of a file that a job is still writing."""

from __future__ import annotations

import os
from typing import Protocol

from coordination.reads.curves import Sample
from p2p.worker.report_file import CHECKED_BYTES, opened

BLOCK_BYTES = 128 << 10  # read in one step, which takes some tens of milliseconds at most
LONGEST_LINE = 1 << 20


class Source(Protocol):
    kind: str  # a metric is taken only from sources of the kind that reported it first
    problems: dict[str, None]  # what was skipped or guessed, in order; a warning is the source's name and such a text

    def read(self, *, final: bool) -> list[Sample] | None:
        """The samples of the next block, or None if there is nothing new. Values may be NaN. With `final`, the job has
        exited and an unterminated line is complete. Raises Unreadable."""


class Unreadable(Exception):
    """A source cannot be read any further. The warning is its name and this text; without a text there is none."""


class Lines:
    """The lines of a growing file. If the file is rewritten, reading starts again from its beginning."""

    def __init__(self, path: str) -> None:
        self._path, self._offset = path, 0
        self._checked = b""  # the bytes before the offset
        self.at_start = True  # whether the last block was the first of the file

    def read(self, *, final: bool) -> list[bytes] | None:
        """The next complete lines, or None if there are none."""
        with opened(self._path) as handle:
            if handle is None:
                return None
            data = self._after_offset(handle, BLOCK_BYTES)
            if len(data) == BLOCK_BYTES and not _complete(data):
                data = self._after_offset(handle, LONGEST_LINE)
        if len(data) < LONGEST_LINE and not (final and len(data) < BLOCK_BYTES):
            data = data[: _complete(data)]
        elif len(data) == LONGEST_LINE:
            data = data[: _complete(data)] or data  # the pieces of a longer line are not valid, and are skipped
        if not data:
            return None
        self.at_start = self._offset == 0
        self._offset, self._checked = self._offset + len(data), (self._checked + data)[-CHECKED_BYTES:]
        return data.splitlines()

    def _after_offset(self, handle: int, length: int) -> bytes:
        """One system call reads both the checked and the new bytes, so that they are of the same version."""
        data = os.pread(handle, len(self._checked) + length, self._offset - len(self._checked))
        if data.startswith(self._checked):
            return data[len(self._checked) :]
        self._offset, self._checked = 0, b""
        return os.pread(handle, length, 0)


def _complete(data: bytes) -> int:
    """The length of the lines that have their line end."""
    return max(data.rfind(b"\n"), data.rfind(b"\r")) + 1
