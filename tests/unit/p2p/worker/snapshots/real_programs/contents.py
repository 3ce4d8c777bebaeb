"""Reads and checksums the content of a file, at a cost that does not depend on its holes."""

from __future__ import annotations

import mmap
import os
import zlib
from contextlib import suppress

PAGE_BYTES = 4096
SPARSE_BYTES = 128 << 20  # only sparse files have this size
_ZEROS = bytes(PAGE_BYTES)


def _extents(handle):
    """Yields the start and the end of each range that is not a hole."""
    end = 0
    with suppress(OSError):  # ENXIO after the last one
        while True:
            start = os.lseek(handle, end, os.SEEK_DATA)
            end = os.lseek(handle, start, os.SEEK_HOLE)
            yield start, end


class Content:
    """The checksum is a sum over the pages, so that a small write to a large file is cheap to log. A page of zeros
    adds nothing to it."""

    def __init__(self, size=0):
        self.data = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE) if size == SPARSE_BYTES else bytearray(size)
        self._checksum = 0

    @classmethod
    def of_bytes(cls, data):
        content = cls()
        content.write(0, data)
        return content

    @classmethod
    def of_file(cls, path):
        """Leaves the file's access time as it is."""
        handle = os.open(path, os.O_RDONLY | os.O_NOATIME)
        content = cls(os.fstat(handle).st_size)
        for start, end in _extents(handle):
            content.write(start, os.pread(handle, end - start, start))
        os.close(handle)
        return content

    @property
    def summary(self):
        return f"{len(self.data)} bytes, checksum {self._checksum:x}"

    def write(self, offset, data):
        """Returns the summary after each page, because a kill can end a write there."""
        assert offset <= len(self.data), "earlier records are missing"
        rest, summaries = memoryview(data), []
        while rest:
            page = offset // PAGE_BYTES
            length = min(len(rest), PAGE_BYTES - offset % PAGE_BYTES)
            self._checksum -= self._page_checksum(page)
            self.data[offset : offset + length] = rest[:length]
            self._checksum += self._page_checksum(page)
            offset += length
            rest = rest[length:]
            summaries.append(self.summary)
        return summaries

    def _page_checksum(self, page):
        data = self.data[page * PAGE_BYTES : (page + 1) * PAGE_BYTES]
        return 0 if _ZEROS.startswith(data) else zlib.crc32(data) * (page + 1)
