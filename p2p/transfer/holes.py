"""Sparse files. A hole reads as zeros and takes no space, so a file should cost only as much as its data.

Holes are never part of a file's content or digests. Where the system cannot find or keep them, files are merely dense.
A wrong answer would turn data into zeros, so holes are sought only where the answer is reliable (`_can_seek`).
"""

from __future__ import annotations

import errno
import os
import shutil
import sys
from collections.abc import Iterable, Iterator
from functools import lru_cache
from pathlib import Path

from blake3 import blake3

from p2p.system.portable import READ_NO_FOLLOW, pread, pwrite

BLOCK_BYTES = 4096  # the smallest hole on common file systems
LEAST_BYTES = 1 << 20  # a smaller file is treated as dense, so that it costs no further system call
_COPY_BYTES = 4 << 20
_ZERO_BLOCK = bytes(BLOCK_BYTES)
_FUSE, _ZFS = 0x65735546, 0x2FC12FC1  # the magic numbers of statfs(2)


def data_ranges(handle: int, start: int, end: int) -> Iterator[tuple[int, int]]:
    """(offset, end) of each part between `start` and `end` that may hold data."""
    if start < end and not _can_seek(handle):
        yield start, end
        return
    while start < end and (found := _next_data(handle, start, end)):
        yield found
        start = found[1]


def pieces_with_data(handles: Iterable[int], start: int, end: int, piece_bytes: int) -> set[int]:
    """The numbers of the pieces of this size in which any of the files may hold data between `start` and `end`."""
    numbers: set[int] = set()
    for handle in handles:
        for first, stop in data_ranges(handle, start, end):
            numbers.update(range(first // piece_bytes, (stop - 1) // piece_bytes + 1))
    return numbers


def _can_seek(handle: int) -> bool:
    """macOS skips the data in which a seek starts. The server of a FUSE mount has not seen cached writes. ZFS syncs its
    whole pool for a seek in a new file, and some versions report data as a hole (openzfs/zfs#15526)."""
    if sys.platform != "linux" or not may_have_holes(os.fstat(handle)):
        return False
    from p2p.system.syscalls import file_system_type  # it needs Linux

    return file_system_type(handle) not in (_FUSE, _ZFS)


def _next_data(handle: int, start: int, end: int) -> tuple[int, int] | None:
    if sys.platform != "linux":
        return start, end
    try:
        position = os.lseek(handle, 0, os.SEEK_CUR)
        first = os.lseek(handle, start, os.SEEK_DATA)
        try:
            hole = os.lseek(handle, first, os.SEEK_HOLE)
        finally:
            os.lseek(handle, position, os.SEEK_SET)
    except OSError as error:
        return None if error.errno == errno.ENXIO else (start, end)
    if not start <= first < hole:  # some file systems accept any seek and ignore it
        return start, end
    return (first, min(hole, end)) if first < end else None


def may_have_holes(status: os.stat_result) -> bool:
    """Whether a file takes less space than its length."""
    return getattr(status, "st_blocks", status.st_size) * 512 < status.st_size


def is_mostly_holes(status: os.stat_result) -> bool:
    """In another file, the search for the next hole may take longer than reading zeros."""
    return getattr(status, "st_blocks", status.st_size) * 512 < status.st_size // 2


def data_bytes(handle: int, size: int) -> int:
    """How many of the first `size` bytes of a file are not in holes."""
    if not may_have_holes(os.fstat(handle)):
        return size
    return sum(end - offset for offset, end in data_ranges(handle, 0, size))


def data_bytes_at(path: Path | str | bytes, status: os.stat_result | None = None) -> int:
    """The bytes that a copy of this file takes. Its length, if it cannot be opened. Raises OSError without `status`."""
    status = status or os.lstat(path)
    if status.st_size < LEAST_BYTES or not may_have_holes(status):
        return status.st_size
    try:
        handle = os.open(path, READ_NO_FOLLOW)
    except OSError:
        return status.st_size
    try:
        return data_bytes(handle, status.st_size)
    finally:
        os.close(handle)


def is_hole(handle: int, offset: int, length: int) -> bool:
    """Whether this range is known to have no data."""
    return not any(data_ranges(handle, offset, offset + length))


@lru_cache(maxsize=1024)
def zero_digest(length: int) -> bytes:
    """The digest of a chunk of zeros."""
    return blake3(bytes(length)).digest()


def nonzero_ranges(data: bytes | bytearray | memoryview, offset: int = 0) -> Iterator[tuple[int, int]]:
    """(start, end) of the parts of `data` between its blocks of zeros. `offset` is its place in the file."""
    view = memoryview(data)
    first = -offset % BLOCK_BYTES
    start = first if _ZERO_BLOCK.startswith(view[:first]) else 0
    # Only a block that starts with a zero needs a closer look, so dense data costs one byte for each block.
    first_bytes = bytes(view[first::BLOCK_BYTES])
    block = first_bytes.find(0)
    while block >= 0:
        at = first + block * BLOCK_BYTES
        if _ZERO_BLOCK.startswith(view[at : at + BLOCK_BYTES]):
            if start < at:
                yield start, at
            start = at + BLOCK_BYTES
        block = first_bytes.find(0, block + 1)
    if start < len(view):
        yield start, len(view)


def write_sparse(handle: int, data: bytes | bytearray | memoryview, offset: int) -> None:
    """Writes into a region that is still a hole, and skips blocks of zeros.

    Zeros at the end do not extend the file, so the caller sets its length, or uses `write_end`.
    """
    view = memoryview(data)
    for start, end in nonzero_ranges(view, offset):
        write_fully(handle, view[start:end], offset + start)


def write_end(handle: int, data: bytes | bytearray | memoryview, offset: int) -> None:
    """As `write_sparse`, for the end of a file. It writes the last byte in any case, which sets the file's length.

    `os.ftruncate` would write zeros on Windows, also over what other threads are writing.
    """
    view = memoryview(data)
    write_sparse(handle, view[:-1], offset)
    write_fully(handle, view[-1:], offset + len(view) - 1)


def write_fully(handle: int, data: bytes | bytearray | memoryview, offset: int) -> None:
    view = memoryview(data)
    written = 0
    while written < len(view):
        written += pwrite(handle, view[written:], offset + written)


def copy_file(source: Path | str, target: Path | str) -> None:
    """As `shutil.copyfile`, but it keeps holes."""
    status = os.stat(source)  # noqa: PTH116 - it may be a string
    if status.st_size < LEAST_BYTES or not may_have_holes(status):
        shutil.copyfile(source, target)
        return
    with open(source, "rb") as old, open(target, "wb") as new:  # noqa: PTH123
        copy_data(old.fileno(), new.fileno(), 0, status.st_size)


def copy_data(source: int, target: int, start: int, end: int) -> None:
    """Extends `target`, which ends at `start`, by that range of `source`."""
    for first, stop in data_ranges(source, start, end):
        offset = first
        while offset < stop and (data := pread(source, min(stop - offset, _COPY_BYTES), offset)):
            write_sparse(target, data, offset)
            offset += len(data)
    os.ftruncate(target, end)
