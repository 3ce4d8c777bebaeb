"""The interface of a source of metrics, and incremental reading of a file that a job is still writing."""

from __future__ import annotations

import json
import os
from typing import Protocol

from coordination.reads.experiments.curves import ReportedSample
from p2p.job_folder.small_files import opened
from p2p.worker.reports.report_file import CHECKED_BYTES

BLOCK_BYTES = 128 << 10  # read in one step, which takes some tens of milliseconds at most
LONGEST_LINE = 1 << 20
TOO_LONG = f"has a line of more than {LONGEST_LINE >> 20} MiB, which was skipped"


class MetricSource(Protocol):
    kind: str  # a metric is taken only from sources of the kind that reported it first
    problems: dict[str, None]  # what was skipped or guessed, in order; a warning is the source's name and such a text

    def read(self, *, final: bool) -> list[ReportedSample] | None:
        """The samples of the next block, or None if there is nothing new. Values may be NaN. With `final`, the job has
        exited and an unterminated line is complete. Raises Unreadable."""


class UnreadableSource(Exception):
    """A source cannot be read any further. The warning is its name and this text."""


class GrowingFileLines:
    """The lines of a growing file. If the file is rewritten, reading starts again from its beginning."""

    def __init__(self, path: str, *, any_unicode: bool = False) -> None:
        self._path, self._offset, self._any_unicode = path, 0, any_unicode
        self._checked = b""  # the bytes before the offset
        self._encoding = "utf-8"
        self._is_cut = False  # the offset is inside a line that is too long
        self.at_start = True  # whether the last block was the first of the file
        self.is_unterminated = False  # the last line of that block
        self.has_skipped = False  # a line that is too long
        self.written_at = 0.0  # the latest unix time at which the last block can have been written

    def read(self, *, final: bool) -> list[bytes] | None:
        """The next complete lines, or None if there are none. With `any_unicode`, they are converted to UTF-8."""
        with opened(self._path) as handle:
            if handle is None:
                return None
            data = self._after_offset(handle, length := BLOCK_BYTES)
            if self._offset == 0:
                self._encoding, self._is_cut = _encoding_of(data) if self._any_unicode else "utf-8", False
            if len(data) == BLOCK_BYTES and not self._complete(data):
                data = self._after_offset(handle, length := LONGEST_LINE)
            self.written_at = os.fstat(handle).st_mtime
        complete = self._complete(data)
        is_too_long = not complete and len(data) == LONGEST_LINE
        if not is_too_long and not (final and len(data) < length):
            data = data[:complete]
        if not data:
            return None
        self.at_start, self.is_unterminated = self._offset == 0, complete < len(data)
        self._offset, self._checked = self._offset + len(data), (self._checked + data)[-CHECKED_BYTES:]
        lines = (data.decode(self._encoding, "replace").encode() if self._any_unicode else data).splitlines()
        skipped, self._is_cut = self._is_cut or is_too_long, is_too_long
        self.has_skipped |= skipped
        return lines[skipped:]

    def _complete(self, data: bytes) -> int:
        """The length of the lines that have their line end."""
        ends = ["\n".encode(self._encoding), "\r".encode(self._encoding)]
        last = max(map(data.rfind, ends))
        while last > 0 and last % len(ends[0]):  # the halves of two characters
            last = max(data.rfind(end, 0, last + 1) for end in ends)
        return last + len(ends[0]) if last >= 0 else 0

    def _after_offset(self, handle: int, length: int) -> bytes:
        """One system call reads both the checked and the new bytes, so that they are of the same version."""
        data = os.pread(handle, len(self._checked) + length, self._offset - len(self._checked))
        if data.startswith(self._checked):
            return data[len(self._checked) :]
        self._offset, self._checked = 0, b""
        return os.pread(handle, length, 0)


def _encoding_of(start: bytes) -> str:
    """The encoding of a file with its byte order, because later blocks have no mark."""
    encoding = json.detect_encoding(start).removesuffix("-sig")
    return f"{encoding}-{'le' if start[0] == 0xFF else 'be'}" if encoding in ("utf-16", "utf-32") else encoding
