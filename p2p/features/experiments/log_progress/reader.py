"""Reads the new end of an attempt's log for its progress bars. Blocks."""

from __future__ import annotations

import os
import re
from contextlib import suppress

from coordination.reads.progress import BarProgress
from p2p.features.experiments.log_progress.estimate import Estimate
from p2p.features.experiments.log_progress.frames import LONGEST_LINE
from p2p.job_folder.small_files import opened

MOST_BYTES = 32 << 10  # of each stream in one read; earlier output is skipped
MOST_LINES = 300  # likewise
_LINE_END = re.compile(rb"[\r\n\x08]+")  # Keras redraws its bar with backspaces


class LogProgress:
    def __init__(self, folder: str) -> None:
        self._tails = [_Tail(f"{folder}/{stream}") for stream in ("stdout", "stderr")]
        self._estimate = Estimate()
        self._read_ms = 0

    def read(self, now_ms: int) -> BarProgress | None:
        """`now_ms` is a unix time."""
        for tail in self._tails:
            if lines := tail.new_lines():
                written_ms = min(max(tail.written_ms, self._read_ms), now_ms)  # a file server has its own clock
                self._estimate.add(lines, written_ms)
        self._read_ms = now_ms
        return self._estimate.progress(now_ms)


class _Tail:
    def __init__(self, path: str) -> None:
        self.written_ms = 0
        self._path = path
        self._offset = 0
        self._unended = b""

    def new_lines(self) -> list[str]:
        """The lines that may have a count, and then the unended line, which is returned again when it has grown. A
        frame has no line end until the next is drawn."""
        with suppress(OSError), opened(self._path) as handle:
            if handle is not None:
                lines = self._read(handle)
                counts = [line for line in lines[:-1] if b"/" in line]
                return [line.decode(errors="replace") for line in counts[-MOST_LINES:] + lines[-1:]]
        return []

    def _read(self, handle: int) -> list[bytes]:
        status = os.fstat(handle)
        if status.st_size == self._offset:
            return []
        has_gap = not 0 < status.st_size - self._offset <= MOST_BYTES
        start = max(status.st_size - MOST_BYTES, 0) if has_gap else self._offset
        data = os.pread(handle, status.st_size - start, start)
        lines = _LINE_END.split(self._unended + data)
        self._offset = start + len(data)
        self._unended = lines[-1][:LONGEST_LINE]
        self.written_ms = status.st_mtime_ns // 1_000_000
        return lines[1:] if has_gap else lines
