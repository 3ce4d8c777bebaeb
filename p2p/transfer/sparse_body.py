"""The concatenated bytes of parts without their holes, as the body of a request or a response.

::

    number of extents | offset and length of each extent | the bytes of the extents

An *extent* is a range of the concatenated bytes that is sent. The rest is zeros. A node may respond in this form to a
request with the header `SPARSE`, and then repeats the header.
"""

from __future__ import annotations

import struct
from collections import deque
from collections.abc import Iterable, Iterator
from http.client import HTTPResponse

from coordination.http.link import LinkBroken, read_in_pieces, read_into
from p2p.transfer.holes import nonzero_ranges

SPARSE = "X-P2P-Sparse"
COUNT = struct.Struct("<I")
_EXTENT = struct.Struct("<II")
_SECTOR_BYTES = 512  # no file system has smaller holes
_SPARE_EXTENTS = 1_024  # for the shorter holes at the ends of files

Span = tuple[int, int]  # a start and an end


class BadExtents(ValueError):
    """The extents do not fit the parts."""


def head_of(spans: Iterable[Span]) -> bytes:
    """What precedes the bytes of these ascending spans."""
    merged: list[Span] = []
    for start, end in spans:
        merged.append((merged.pop()[0] if merged and merged[-1][1] == start else start, end))
    return COUNT.pack(len(merged)) + b"".join(_EXTENT.pack(start, end - start) for start, end in merged)


def encode(chunks: Iterable[bytes]) -> bytes:
    """The body for these parts."""
    spans: list[Span] = []
    pieces: list[bytes] = []
    position = 0
    for chunk in chunks:
        for start, end in nonzero_ranges(chunk):
            spans.append((position + start, position + end))
            pieces.append(chunk[start:end])
        position += len(chunk)
    return b"".join([head_of(spans), *pieces])


def shows_rate(data_bytes: int, size: int) -> bool:
    """Whether such a body says anything about the link. With many holes, its time is spent on hashing."""
    return 2 * data_bytes >= size


def table_bytes(count: bytes, size: int) -> int:
    """The length of the table that follows `count`, for parts of this total size. Raises BadExtents."""
    extents: int = COUNT.unpack(count)[0]
    if extents > size // _SECTOR_BYTES + _SPARE_EXTENTS:
        raise BadExtents(f"has too many extents for {size} bytes")
    return extents * _EXTENT.size


class Extents:
    """The extents of a body whose parts have `size` bytes. They are taken from the front. Raises BadExtents."""

    def __init__(self, table: bytes, size: int) -> None:
        self._spans = deque((offset, offset + length) for offset, length in _EXTENT.iter_unpack(table))
        self._position = self.data_bytes = 0
        previous_end = 0
        for start, end in self._spans:
            if not previous_end <= start < end <= size:
                raise BadExtents(f"has extents that are not in order, or beyond the {size} bytes of these parts")
            self.data_bytes += end - start
            previous_end = end

    def take(self, length: int) -> list[Span]:
        """The spans that were sent of the next `length` bytes, relative to the first of those."""
        first, limit = self._position, self._position + length
        self._position = limit
        taken = []
        while self._spans and self._spans[0][0] < limit:
            start, end = self._spans.popleft()
            if end > limit:
                self._spans.appendleft((limit, end))
            taken.append((start - first, min(end, limit) - first))
        return taken


def expand(data: bytes, spans: Iterable[Span], length: int) -> bytes:
    """The `length` bytes of which these spans were sent as `data`."""
    whole, rest = bytearray(length), memoryview(data)
    for start, end in spans:
        whole[start:end] = rest[: end - start]
        rest = rest[end - start :]
    return bytes(whole)


class PartsResponse:
    """Reads a response in either form, for parts of this total `size`. Blocks. Raises LinkBroken."""

    def __init__(self, response: HTTPResponse, size: int) -> None:
        self._response = response
        self._extents: Extents | None = None
        if SPARSE in response.headers:
            try:
                self._extents = Extents(self._read_raw(table_bytes(self._read_raw(COUNT.size), size)), size)
            except BadExtents as error:
                raise LinkBroken(f"a node's response {error}") from None
        data_bytes = size if self._extents is None else self._extents.data_bytes
        self.measured_bytes = data_bytes if shows_rate(data_bytes, size) else 0

    def _read_raw(self, length: int) -> bytes:
        read_into(self._response, memoryview(data := bytearray(length)))
        return bytes(data)

    def read(self, length: int) -> bytes:
        """The next bytes of the parts."""
        deque(self.fill(memoryview(data := bytearray(length)), length), maxlen=0)
        return bytes(data)

    def fill(self, buffer: memoryview, piece_bytes: int) -> Iterator[int]:
        """Fills the buffer with the next bytes of the parts, and yields the size of each piece that has arrived."""
        if self._extents is None:
            yield from read_in_pieces(self._response, buffer, piece_bytes)
            return
        buffer[:] = bytes(len(buffer))
        for start, end in self._extents.take(len(buffer)):
            yield from read_in_pieces(self._response, buffer[start:end], piece_bytes)
