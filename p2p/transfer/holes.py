"""Sparse files. A hole reads as zeros and takes no space, so a file should cost only as much as its data.

Holes are never part of a file's content or digests. Where the system cannot find or keep them, files are merely dense.
"""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Iterator
from functools import lru_cache

from blake3 import blake3

from p2p.system.portable import pwrite

BLOCK_BYTES = 4096  # the smallest hole on common file systems
_ZERO_BLOCK = bytes(BLOCK_BYTES)


def data_ranges(handle: int, start: int, end: int) -> Iterator[tuple[int, int]]:
    """(offset, end) of each part between `start` and `end` that may hold data. Always queries the kernel."""
    while start < end and (found := _next_data(handle, start, end)):
        yield found
        start = found[1]


def _next_data(handle: int, start: int, end: int) -> tuple[int, int] | None:
    if sys.platform == "win32":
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


def data_bytes(handle: int, size: int) -> int:
    """How many of the first `size` bytes of a file are not in holes."""
    if not may_have_holes(os.fstat(handle)):
        return size
    return sum(end - offset for offset, end in data_ranges(handle, 0, size))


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

    The caller sets the file's length with `os.ftruncate`, because zeros at the end do not extend the file.
    """
    view = memoryview(data)
    for start, end in nonzero_ranges(view, offset):
        while start < end:
            start += pwrite(handle, view[start:end], offset + start)
