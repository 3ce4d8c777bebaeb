"""Reads a job's ``reports.jsonl`` incrementally: each line is parsed once, however often its curves are requested.

For each file, a `ReportFile` keeps the offset that it has reached, a bounded selection of the samples for drawing, and
bookmarks from which the samples after a given time can be read again. `ReportFiles` keeps those of the recently
requested files. `progress_log` decides whether this file or ``progress.json`` is used. Everything here blocks.
"""

from __future__ import annotations

import os
import re
import sys
import threading
from bisect import bisect_right
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path
from typing import Any, NamedTuple

from coordination.jobs.experiments.number_text import with_numbers
from coordination.jobs.validation import MAX_DEPTH, nested_deeper
from coordination.reads.experiments.curves import MOST_NUMBERS, ReportedSample, has_too_many, numbers_of
from p2p.job_folder.small_files import opened
from p2p.system.parsing import loads

REPORTS = "reports.jsonl"
MOST_BYTES = 16 << 20  # read at a time; if more is unread, only the end of the file is read
MOST_KEPT = 1_000  # samples with the same names; a chart has at most 500 points
MOST_GROUPS = 100  # different sets of names that are thinned separately
MOST_CACHED, MOST_FILES = 500_000, 1_000  # numbers and files in memory
BOOKMARK_LINES = 1_000
CHECKED_BYTES = 256  # before the offset: if they have changed, the file was rewritten
BLOCK_BYTES = 256 << 10
TICK_SECONDS = 0.001
TOO_MANY = f"only the first {MOST_NUMBERS} numbers of a report are drawn"
TOO_LARGE = f"{REPORTS} is larger than {MOST_BYTES >> 20} MiB, so its beginning may be missing"
NOT_JSON = f"lines of {REPORTS} that are not JSON were skipped"
NOT_FINITE = f"values in {REPORTS} that are NaN or infinite were skipped"
_NOT_FINITE = re.compile(rb'": ?(?:NaN|-?Infinity)')  # as Python's json module writes them
_STRING_VALUE = re.compile(rb':\s*"')
FLAGS = os.O_NONBLOCK | os.O_NOFOLLOW | os.O_CLOEXEC  # a job may have put anything there


class SampleWindow(NamedTuple):
    """The first `limit` samples that were reported after a time."""

    after: float
    limit: int

    @classmethod
    def of(cls, after: float | None = None, limit: int | None = None) -> SampleWindow:
        return cls(-1.0 if after is None else after, limit or sys.maxsize)


class _Bookmark(NamedTuple):
    at: float | None  # the time of the last sample before the offset
    offset: int


@dataclass(slots=True)
class _SampleGroup:
    """Evenly spaced samples with the same names. Rare reports, such as evaluations, form their own group and are not
    thinned out by frequent ones. The samples with the lowest and highest value of each name stay too."""

    last: ReportedSample
    kept: list[ReportedSample] = field(default_factory=list)
    seen: int = 0
    stride: int = 1
    lowest: dict[str, ReportedSample] = field(default_factory=dict)
    highest: dict[str, ReportedSample] = field(default_factory=dict)

    def add(self, sample: ReportedSample) -> None:
        if self.seen % self.stride == 0:
            self.kept.append(
                ReportedSample(sample.at, {sys.intern(name): value for name, value in sample.numbers.items()})
            )
            if len(self.kept) > MOST_KEPT:
                self.kept, self.stride = self.kept[::2], self.stride * 2
        self.seen, self.last = self.seen + 1, sample
        for name, value in sample.numbers.items() if sample.numbers.keys() == self.kept[0].numbers.keys() else ():
            if value < self.lowest.setdefault(name, sample).numbers[name]:
                self.lowest[name] = sample
            elif value > self.highest.setdefault(name, sample).numbers[name]:
                self.highest[name] = sample

    def samples(self) -> list[ReportedSample]:
        chosen = (*self.lowest.values(), *self.highest.values(), *self.kept, self.last)
        return list({sample.at: sample for sample in chosen}.values())


class ReportFile:
    """The parsed state of one file. Not thread-safe."""

    def __init__(self) -> None:
        self._restart(inode=0, offset=0)

    def _restart(self, inode: int, offset: int) -> None:
        self._inode, self._offset, self._checked = inode, offset, b""
        self._at: float | None = None
        self._groups: dict[tuple[str, ...], _SampleGroup] = {}
        self._bookmarks: list[_Bookmark] = []
        self._lines = 0
        self.gaps = {TOO_LARGE} if offset else set()
        self.weight = 0  # numbers in memory

    def thinned(self, handle: int) -> list[ReportedSample]:
        """Enough of the samples to draw every curve, with the first and the last."""
        unfinished = self._catch_up(handle)
        kept = [sample for group in self._groups.values() for sample in group.samples()]
        return sorted(kept, key=lambda sample: sample.at) + unfinished

    def window(self, handle: int, wanted: SampleWindow) -> list[ReportedSample]:
        self._catch_up(handle)
        later = bisect_right(self._bookmarks, wanted.after, lo=1, key=lambda bookmark: bookmark.at or 0.0)
        start = self._bookmarks[later - 1] if self._bookmarks else _Bookmark(None, self._offset)
        samples = (sample for sample in _samples_from(handle, start) if sample.at > wanted.after)
        return list(islice(samples, wanted.limit))

    @property
    def has_samples(self) -> bool:
        return self._at is not None

    def _catch_up(self, handle: int) -> list[ReportedSample]:
        """Reads the new lines. A last line without a line end may still grow, so its sample is returned, not kept."""
        status = os.fstat(handle)
        same = status.st_ino == self._inode and self._checked == _before(handle, self._offset)
        if not same or not 0 <= status.st_size - self._offset <= MOST_BYTES:
            self._restart(status.st_ino, max(status.st_size - MOST_BYTES, 0))
        unfinished = None
        for line in _lines(handle, self._offset):
            if line.endswith((b"\n", b"\r")):
                self._add(line)
            else:
                with suppress(ValueError):
                    unfinished = _sample(parse(line), self._at)
        self._checked = _before(handle, self._offset)
        self.weight = sum(len(group.kept) * len(group.last.numbers) for group in self._groups.values())
        return [unfinished] if unfinished is not None else []

    def _add(self, line: bytes) -> None:
        if self._lines % BOOKMARK_LINES == 0:
            self._bookmarks.append(_Bookmark(self._at, self._offset))
        is_cut = self._lines == 0 and self._offset > 0  # reading started in the middle of this line
        self._lines, self._offset = self._lines + 1, self._offset + len(line)
        try:
            report = parse(line)
        except ValueError:
            if line.strip() and not is_cut:
                self.gaps.add(NOT_JSON)
            return
        if _NOT_FINITE.search(line):
            self.gaps.add(NOT_FINITE)
        if (sample := _sample(report, self._at)) is None:
            return
        if len(sample.numbers) == MOST_NUMBERS and has_too_many(report):
            self.gaps.add(TOO_MANY)
        names = tuple(sample.numbers)
        if names not in self._groups and len(self._groups) >= MOST_GROUPS:
            names = ()
        if names not in self._groups:
            self._groups[names] = _SampleGroup(sample)
        self._groups[names].add(sample)
        self._at = sample.at


class ReportFiles:
    """The recently requested report files of one node. May be used from any thread."""

    def __init__(self) -> None:
        self._files: dict[Path, tuple[threading.Lock, ReportFile]] = {}  # the most recently used last
        self._lock = threading.Lock()

    def read(
        self, folder: Path, wanted: SampleWindow | None, name: str = REPORTS
    ) -> tuple[list[ReportedSample] | None, list[str]]:
        """The samples in the window, or without one a selection for drawing, and what was skipped. The samples are None
        if the file has none at all."""
        with opened(folder / name) as handle:
            if handle is None:
                return None, []
            lock, file = self._file_at(folder / name)
            with lock:
                samples = file.thinned(handle) if wanted is None else file.window(handle, wanted)
                return samples if samples or file.has_samples else None, sorted(file.gaps)

    def _file_at(self, path: Path) -> tuple[threading.Lock, ReportFile]:
        with self._lock:
            found = self._files.pop(path, None) or (threading.Lock(), ReportFile())
            weight = sum(file.weight for _, file in self._files.values())
            while weight > MOST_CACHED or len(self._files) >= MOST_FILES:
                weight -= self._files.pop(next(iter(self._files)))[1].weight
            self._files[path] = found
            return found


def gaps_in(folder: str) -> list[str] | None:
    """Describes the gaps in a finished job's curves without parsing every line. None if it has no such file."""
    with opened(f"{folder}/{REPORTS}") as handle:
        if handle is None:
            return None
        start = max(os.fstat(handle).st_size - MOST_BYTES, 0)
        gaps = {TOO_LARGE} if start else set()
        for line in map(bytes.strip, islice(_lines(handle, start), 1 if start else 0, None)):
            if _NOT_FINITE.search(line):
                gaps.add(NOT_FINITE)
            is_wide = TOO_MANY not in gaps and line.count(b":") > MOST_NUMBERS
            is_odd = NOT_JSON not in gaps and line and not looks_valid(line)
            try:
                report = parse(line) if is_wide or is_odd else None
            except ValueError:
                gaps.add(NOT_JSON)
                continue
            if report is not None and _sample(report, None) is not None and has_too_many(report):
                gaps.add(TOO_MANY)
        return sorted(gaps)


def looks_valid(line: bytes) -> bool:
    return line.startswith(b'{"') and line.endswith(b"}")


def _before(handle: int, offset: int) -> bytes:
    length = min(offset, CHECKED_BYTES)
    return os.pread(handle, length, offset - length)


def _lines(handle: int, offset: int) -> Iterator[bytes]:
    """The lines from the offset to the present end of the file, with their line ends."""
    end, rest = os.fstat(handle).st_size, b""
    while offset < end and (block := os.pread(handle, min(BLOCK_BYTES, end - offset), offset)):
        offset += len(block)
        *lines, rest = (rest + block).splitlines(keepends=True)
        yield from lines
    if rest:
        yield rest


def _samples_from(handle: int, start: _Bookmark) -> Iterator[ReportedSample]:
    at = start.at
    for line in _lines(handle, start.offset):
        try:
            sample = _sample(parse(line), at)
        except ValueError:
            continue
        if sample is not None:
            at = sample.at
            yield sample


def parse(line: bytes) -> Any:
    """The value of a line, in which numbers that were written as strings are numbers. Lists in a long line may be
    empty, because no numbers are taken from lists. Raises ValueError."""
    try:
        report = loads(line, with_long_lists=False)
    except RecursionError:
        raise ValueError("nested too deeply") from None
    if line.count(b"{") > MAX_DEPTH and nested_deeper(report, MAX_DEPTH):
        raise ValueError("nested too deeply")
    return with_numbers(report) if _STRING_VALUE.search(line) else report


def _sample(report: Any, previous: float | None) -> ReportedSample | None:
    """The numbers of a report, from which ``at`` (unix seconds) is removed. A report without that time was written a
    moment after the `previous` one."""
    least = 0.0 if previous is None else previous + TICK_SECONDS
    at = numbers_of({"at": report.pop("at", None)}).get("at", least) if isinstance(report, dict) else least
    numbers = numbers_of(report)
    return ReportedSample(max(at, least), numbers) if numbers else None
