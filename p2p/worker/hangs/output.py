"""Recognizes progress in what a job prints and in its ``progress.json``.

A hung program may keep printing: a watchdog repeats its warning, and the clock of a progress bar ticks while its
counter stands. Such lines are not progress.
"""

from __future__ import annotations

import math
import os
import re
import time
import zlib
from collections import deque
from contextlib import suppress
from pathlib import Path

from p2p.job_folder.small_files import last_bytes

FILES = ("stdout", "stderr", "progress.json")
MOST_BYTES, MOST_LINES = 4_096, 16  # of the end of a file
POINT_BYTES = 1 << 20  # likewise
MOST_LINE_BYTES = 300  # for a point, because the patterns take quadratic time on a run of digits
_CLOCKS = re.compile(
    rb"(?:\d{4}-\d\d-\d\d[T ])?\d+(?::\d\d)+(?!\d)(?:[.,]\d+)?"  # times, with their dates
    rb"|\b\d+(?:\.\d+)? ?(?:[a-zA-Z]+/s|s/[a-z]+|ms|s|secs?|seconds?|mins?|minutes?)\b"  # rates and durations
    rb"(?!/?\w*[ =:]+-?\d)"  # but not a counter before a label, as in "step 5 tokens/s 900"
)
_ALARM = re.compile(rb"(?i)\b(?:watchdog|timed out|stuck|stalled|still waiting|no progress)\b")
_DECIMALS = re.compile(rb"\d*\.\d+(?:e[-+]?\d+)?")
_NUMBER = re.compile(rb"\d")


class RecentLines:
    """The recent lines of one file, without their clocks. Pure."""

    def __init__(self) -> None:
        self._recent: deque[bytes] = deque(maxlen=MOST_LINES)
        self._has_alarm = False

    def add(self, text: bytes) -> bool:
        """Returns whether the new text shows progress. An alarm that keeps changing may be the program's own log."""
        has_progress = False
        for line in [line for line in text.splitlines() if line.strip()][-MOST_LINES:]:
            timeless, is_alarm = _without_clocks(line), bool(_ALARM.search(line))
            if (is_alarm or _CLOCKS.search(line)) and timeless in self._recent:
                continue
            self._recent.append(timeless)
            has_progress = has_progress or self._has_alarm or not is_alarm
            self._has_alarm = self._has_alarm or is_alarm
        return has_progress


class OutputProgress:
    def __init__(self, folder: Path) -> None:
        self._lines = {folder / name: RecentLines() for name in FILES}
        self._seen: dict[Path, os.stat_result] = {}
        self._progress_at = -math.inf

    def progress_at(self) -> float:
        """When the job last showed progress (monotonic), or -inf. Blocks."""
        for path, lines in self._lines.items():
            with suppress(OSError):
                now, before = path.lstat(), self._seen.get(path)
                self._seen[path] = now
                if before is not None and (now.st_size, now.st_mtime_ns) == (before.st_size, before.st_mtime_ns):
                    continue
                is_appended = before is not None and not path.suffix and now.st_size >= before.st_size
                if lines.add(_new_text(path, before.st_size if before is not None and is_appended else 0)):
                    age_seconds = max(time.time() - now.st_mtime, 0.0)
                    self._progress_at = max(self._progress_at, time.monotonic() - age_seconds)
        return self._progress_at


def point_of(folder: Path) -> str:
    """Identifies how far a job has come. Attempts that stop at the same step have the same point. Blocks."""
    positions = [_position(last_bytes(folder / name, POINT_BYTES)) for name in FILES]
    return f"{zlib.crc32(b'|'.join(positions)):08x}"


def _position(text: bytes) -> bytes:
    """The last line with a whole number, such as a step, and the number of measurements since. Their values differ
    between attempts, and so does the number of times that a progress bar is redrawn."""
    step, measurements = b"", 0
    for line in text.splitlines(keepends=True):
        whole, decimals = _DECIMALS.subn(b"", _without_clocks(line[:MOST_LINE_BYTES]))
        if _ALARM.search(line):
            continue
        if whole != step and _NUMBER.search(whole):
            step, measurements = whole, 0
        elif decimals and line.endswith(b"\n"):
            measurements += 1
    return b"%s %d" % (step, measurements)


def _without_clocks(line: bytes) -> bytes:
    return b" ".join(_CLOCKS.sub(b"", line).split())


def silent_seconds(folder: Path) -> float:
    """The age of a job's last output, whether it was progress or not. Infinite if there is none. Blocks."""
    written_at = -math.inf
    for name in FILES:
        with suppress(OSError):
            if (status := (folder / name).lstat()).st_size:
                written_at = max(written_at, status.st_mtime)
    return max(time.time() - written_at, 0.0)


def _new_text(path: Path, offset: int) -> bytes:
    """The end of what follows `offset`, without a line whose start is cut off."""
    size = path.lstat().st_size - offset
    text = last_bytes(path, min(max(size, 0), MOST_BYTES))
    return text if size <= MOST_BYTES else b"\n".join(text.splitlines()[1:]) or text
