"""Tells a file that was appended to from one that was written again with the same start. Their stamps are equal.

Truncating a file discards even the private copies of its pages (`unmap_mapping_range` in Linux's mm/memory.c). The node
therefore maps a file's first byte privately and inverts it, which does not affect the file. The byte stays inverted
until the file is emptied. Blocks. Call it on the job's behalf.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import NamedTuple

from p2p.filestore.storing.loans import can_stay_open
from p2p.job_folder.folder_scan import Stamp, open_quietly
from p2p.system.file_systems import TMPFS
from p2p.system.syscalls import file_system_type

MOST_FILES = 32  # of one folder, because each takes a descriptor


class _Seal(NamedTuple):
    stamp: Stamp  # of the file just after it was sealed
    page: mmap.mmap
    byte: bytes

    def is_intact(self) -> bool:
        with suppress(OSError), _pipe() as (reading, writing):
            os.write(writing, self.page)
            return os.read(reading, 1) == self.byte
        return False


class Truncations:
    def __init__(self) -> None:
        self._seals: dict[bytes, _Seal] = {}

    def watch(self, files: Mapping[bytes, Stamp]) -> None:
        """Watches only these locations from now on."""
        seals = {}
        for location, stamp in files.items():
            seal = self._seals.get(location)
            if seal is None or seal.stamp.inode != stamp.inode or not seal.is_intact():
                seal = _seal(location)
            if seal is not None:
                seals[location] = seal
        self._seals = seals

    def are_ruled_out(self, location: bytes, since: Stamp) -> bool:
        """Whether the file is known not to have been emptied since it had this stamp."""
        seal = self._seals.get(location)
        if seal is None or seal.stamp.inode != since.inode or seal.stamp.ctime_ns > since.ctime_ns:
            return False
        return seal.is_intact()


def _seal(location: bytes) -> _Seal | None:
    with suppress(OSError, ValueError, IndexError), open_quietly(location) as handle, _pipe() as (reading, writing):
        if can_stay_open(handle) or file_system_type(handle) == TMPFS:
            byte = bytes([os.pread(handle, 1, 0)[0] ^ 0xFF])
            page = mmap.mmap(handle, 1, access=mmap.ACCESS_COPY)
            os.write(writing, byte)
            os.readv(reading, [page])
            return _Seal(Stamp.of(os.fstat(handle)), page, byte)
    return None


@contextmanager
def _pipe() -> Iterator[tuple[int, int]]:
    """A page is used only through system calls. They fail for an empty file, where the node itself would get SIGBUS."""
    ends = os.pipe()
    try:
        yield ends
    finally:
        for end in ends:
            os.close(end)
