"""Tells a busy process that computes from one that spins, by whether its memory takes new values. Blocks.

Stack traces cannot: both stay on one line. A spinning interpreter also writes to memory, but its reference counts and
instruction pointers alternate between a few values. Any computation has some word that keeps taking new ones.

The process is not paused. Reading its memory needs the same permission as py-spy.
"""

from __future__ import annotations

import errno
import os
import re
import time
from collections.abc import Collection, Iterator
from pathlib import Path

from p2p.worker.hangs.samples import counters_of

PAGE = os.sysconf("SC_PAGE_SIZE")
BATCH_BYTES = 16 << 20  # compared at a time
MOST_SECONDS = 60.0  # for one process; about 30 GB on an idle host
MOST_PAGES = 256  # that a background thread changes between two reads
READS, LEAST_VALUES = 24, 12  # a word with this many values in so many reads is counting
CHECK_SECONDS = 0.002
_WRITABLE = re.compile(rb"^([0-9a-f]+)-([0-9a-f]+) rw.p \S+ \S+ \S+ *(?! |/dev/)", re.MULTILINE)  # without devices
_PRESENT = re.compile(rb"[\x80-\xff]+")  # in the highest bytes of the entries of /proc/PID/pagemap

Range = tuple[int, int]  # address and length


def changes(pid: int, threads: Collection[int]) -> bool | None:
    """Whether the memory of a process takes new values while these threads run. None if that cannot be observed."""
    try:
        with Path(f"/proc/{pid}/mem").open("rb", buffering=0) as memory:
            return _Process(pid, threads, memory.fileno()).changes()
    except OSError as error:  # this includes the timeout
        return True if error.errno == errno.EIO else None  # it has just freed a page


class _Process:
    def __init__(self, pid: int, threads: Collection[int], memory: int) -> None:
        self._pid, self._threads, self._memory = pid, threads, memory
        self._deadline = time.monotonic() + MOST_SECONDS

    def changes(self) -> bool:
        for batch in _batches(_resident(self._pid)):
            before = self._read(batch)
            self._let_run()
            pages = [
                (address + at, PAGE)
                for (address, _), old, new in zip(batch, before, self._read(batch), strict=True)
                if old != new
                for at in range(0, len(new), PAGE)
                if old[at : at + PAGE] != new[at : at + PAGE]
            ]
            if len(pages) > MOST_PAGES or (pages and self._counts(pages)):
                return True
        return False

    def _counts(self, pages: list[Range]) -> bool:
        reads = []
        for _ in range(READS):
            reads.append(self._read(pages))
            self._let_run()
        for versions in map(set, zip(*reads, strict=True)):
            if len(versions) >= LEAST_VALUES:
                words = zip(*(memoryview(version).cast("Q") for version in versions), strict=False)
                if any(len(set(values)) >= LEAST_VALUES for values in words):
                    return True
        return False

    def _read(self, ranges: list[Range]) -> list[bytes]:
        return [os.pread(self._memory, length, address) for address, length in ranges]

    def _let_run(self) -> None:
        """Waits until each thread has run. On a loaded host, memory also stands still because its process does."""
        for thread, before in [(thread, counters_of(self._pid, thread).cpu_seconds) for thread in self._threads]:
            while counters_of(self._pid, thread).cpu_seconds < before + CHECK_SECONDS:
                time.sleep(CHECK_SECONDS)
                if time.monotonic() > self._deadline:
                    raise TimeoutError


def _resident(pid: int) -> Iterator[Range]:
    """The private, writable pages that are in memory. Small mappings come first, which include the stacks."""
    maps = Path(f"/proc/{pid}/maps").read_bytes()
    mappings = [(int(start, 16), int(end, 16)) for start, end in _WRITABLE.findall(maps)]
    with Path(f"/proc/{pid}/pagemap").open("rb", buffering=0) as pagemap:
        for start, end in sorted(mappings, key=lambda mapping: mapping[1] - mapping[0]):
            for address in range(start, end, BATCH_BYTES):
                pages = min(end - address, BATCH_BYTES) // PAGE
                entries = os.pread(pagemap.fileno(), 8 * pages, 8 * (address // PAGE))
                for run in _PRESENT.finditer(entries[7::8]):
                    yield address + run.start() * PAGE, len(run[0]) * PAGE


def _batches(ranges: Iterator[Range]) -> Iterator[list[Range]]:
    batch, size = [], 0
    for address, length in ranges:
        batch.append((address, length))
        if (size := size + length) >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    if batch:
        yield batch
