"""A copy of one file, with its holes. An update rewrites only the blocks that differ. Blocks."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import groupby
from pathlib import Path

from p2p.system.job_user import as_node
from p2p.system.syscalls import copy_range, wait_for_writes
from p2p.transfer.content import CHUNK_BYTES, read_fully
from p2p.transfer.durable import write_behind
from p2p.transfer.holes import BLOCK_BYTES, data_bytes, data_ranges, pieces_with_data, write_fully
from p2p.worker.folders.folder_scan import Stamp
from p2p.worker.snapshots.storing.files import ChangedSinceListing

PIECE_BYTES = 128 << 10  # compared at a time, so that both sides stay in the processor's cache


class FileCopy:
    """Each method reads the file from the descriptor `source`, and raises Changed if it has become too short.
    It first waits for a write in progress, so that it sees no part of one."""

    def __init__(self, location: Path, inode: int) -> None:
        self.location = location
        self.inode = inode
        self.size = 0
        self.exact: Stamp | None = None  # with which the file is known to have the content of this copy
        self.is_steady = False  # the last two readings were equal
        self.rewritten: set[int] = set()  # the numbers of the chunks in which a reading has found a difference

    def data_bytes(self) -> int:
        with self._target() as target:
            return data_bytes(target, self.size)

    def resize(self, source: int, size: int, check: Callable[[], None]) -> None:
        """Copies the file from the end of this copy up to `size`, or cuts the copy. Calls `check` after each chunk."""
        self.exact = None
        wait_for_writes(source)
        with self._target() as target:
            try:
                for offset, end in data_ranges(source, self.size, size):
                    self._append(source, target, offset, end, check)
                self.size = size
            finally:
                os.ftruncate(target, self.size)

    def _append(self, source: int, target: int, offset: int, end: int, check: Callable[[], None]) -> None:
        while offset < end:
            length = copy_range(source, target, offset, min(CHUNK_BYTES, end - offset))
            if not length:
                raise ChangedSinceListing
            write_behind(target, offset, length)
            self.size = offset = offset + length
            check()

    def copy_header(self, source: int) -> None:
        with self._target() as target:
            write_fully(target, read_fully(source, min(self.size, BLOCK_BYTES), 0), 0)

    def chunks(self, source: int) -> set[int]:
        """The numbers of the chunks in which the file or the copy has data."""
        wait_for_writes(source)
        with self._target() as target:
            return pieces_with_data((source, target), 0, self.size, CHUNK_BYTES)

    def hot_chunks(self) -> set[int]:
        """Those that are likely to change again. A program that rewrites a file usually rewrites its header too."""
        return {number for number in (0, *self.rewritten) if number * CHUNK_BYTES < self.size}

    def update(self, source: int, number: int, *, is_hurried: bool = False) -> bool:
        """Makes one chunk equal to the file's, and returns whether it differed. Waits for the disk unless
        `is_hurried`."""
        chunk = number * CHUNK_BYTES, min((number + 1) * CHUNK_BYTES, self.size)
        differs = False
        wait_for_writes(source)
        with self._target() as target:
            for piece in sorted(pieces_with_data((source, target), *chunk, PIECE_BYTES)):
                differs |= self._update_piece(source, target, piece * PIECE_BYTES, is_hurried=is_hurried)
        return differs

    def _update_piece(self, source: int, target: int, offset: int, *, is_hurried: bool) -> bool:
        length = min(PIECE_BYTES, self.size - offset)
        new = read_fully(source, length, offset)
        if len(new) < length:
            raise ChangedSinceListing
        old = read_fully(target, length, offset)
        if new == old:
            return False
        self.exact = None
        self.rewritten.add(offset // CHUNK_BYTES)
        for start, end in _differences(old, new):
            write_fully(target, memoryview(new)[start:end], offset + start)
            if not is_hurried:
                write_behind(target, offset + start, end - start)
        return True

    @contextmanager
    def _target(self) -> Iterator[int]:
        with as_node():
            target = os.open(self.location, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            yield target
        finally:
            os.close(target)


def _differences(old: bytes, new: bytes) -> Iterator[tuple[int, int]]:
    """The start and the end of each run of blocks that differ."""
    view = memoryview(new)

    def is_equal(offset: int) -> bool:
        return old.startswith(view[offset : offset + BLOCK_BYTES], offset)

    for are_equal, run in groupby(range(0, len(new), BLOCK_BYTES), is_equal):
        if not are_equal:
            offsets = list(run)
            yield offsets[0], min(offsets[-1] + BLOCK_BYTES, len(new))
