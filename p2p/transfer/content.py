"""Content digests: BLAKE3 per chunk, which is twenty times faster than SHA-256 without SHA instructions.

A file's *object id* is the digest of its only chunk, or a digest of all its chunk digests. Chunks can thus be verified
as they arrive from any node, and equal files are stored once.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from functools import cache
from itertools import repeat
from pathlib import Path

from blake3 import blake3

from p2p.system.portable import READ_NO_FOLLOW, pread
from p2p.transfer.holes import LEAST_BYTES, data_ranges, is_mostly_holes, may_have_holes, zero_digest

CHUNK_BYTES = 4 << 20
DIGEST_BYTES = 32
_DIGESTS_AT_ONCE = 256
# Domain separation, so that a small file cannot have the id of a multi-chunk file.
_OF_CHUNKS = "p2p-orchestrator 2026 object of several chunks"


def digest_of(data: bytes | bytearray | memoryview) -> bytes:
    return blake3(data).digest()


def hash_bytes(data: bytes | memoryview) -> bytes:
    """The concatenated chunk digests of a file's content."""
    view = memoryview(data)
    return b"".join([digest_of(view[at : at + CHUNK_BYTES]) for at in range(0, len(view), CHUNK_BYTES)])


def object_id(chunks: bytes) -> str:
    """A file's id, from its concatenated chunk digests."""
    if len(chunks) == DIGEST_BYTES:
        return chunks.hex()
    return blake3(chunks, derive_key_context=_OF_CHUNKS).hexdigest()


def count_chunks(size: int) -> int:
    return -(-size // CHUNK_BYTES)


def chunk_length(size: int, number: int) -> int:
    return min(CHUNK_BYTES, size - number * CHUNK_BYTES)


def digests_of(chunks: bytes) -> Iterator[bytes]:
    for at in range(0, len(chunks), DIGEST_BYTES):
        yield chunks[at : at + DIGEST_BYTES]


def chunks_to_copy(chunks: bytes) -> Sequence[int]:
    """The numbers of those chunks from which a file can be made. The others are zeros, and can be left as holes.

    The last chunk is always among them, because it gives the file its length. The digest of zeros would also have to be
    computed for each length of a last chunk, at a cost that the author of a tree could choose.
    """
    count = len(chunks) // DIGEST_BYTES
    if count < 2 or (zeros := zero_digest(CHUNK_BYTES)) not in chunks:
        return range(count)
    many_zeros = zeros * _DIGESTS_AT_ONCE
    numbers: list[int] = []
    for first in range(0, count - 1, _DIGESTS_AT_ONCE):
        if not chunks.startswith(many_zeros, first * DIGEST_BYTES):
            some = range(first, min(first + _DIGESTS_AT_ONCE, count - 1))
            numbers += (number for number in some if not chunks.startswith(zeros, number * DIGEST_BYTES))
    return [*numbers, count - 1]


def digests_to_copy(chunks: bytes) -> Iterator[tuple[int, bytes]]:
    """(number, digest) of the `chunks_to_copy`."""
    return ((number, chunks[number * DIGEST_BYTES : (number + 1) * DIGEST_BYTES]) for number in chunks_to_copy(chunks))


def read_sparse(handle: int, length: int, offset: int) -> bytes:
    """As `read_fully`. In a file that is mostly holes it reads only the data, since holes would fill the page cache."""
    if length < LEAST_BYTES or not is_mostly_holes(status := os.fstat(handle)):
        return read_fully(handle, length, offset)
    end = min(offset + length, status.st_size)
    pieces: list[bytes | memoryview] = []
    for start, stop in data_ranges(handle, offset, end):
        pieces += _zeros(start - offset), read_fully(handle, stop - start, start)
        offset = stop
    return b"".join([*pieces, _zeros(max(end - offset, 0))])


def _zeros(length: int) -> bytes | memoryview:
    return _zero_chunk()[:length] if length <= CHUNK_BYTES else bytes(length)


@cache
def _zero_chunk() -> memoryview:
    return memoryview(bytes(CHUNK_BYTES))


def read_fully(handle: int, length: int, offset: int) -> bytes:
    """Reads `length` bytes, or fewer at the end of the file."""
    data = pread(handle, length, offset)
    while len(data) < length and (more := pread(handle, length - len(data), offset + len(data))):
        data += more
    return data


def read_start(path: Path | bytes, length: int) -> bytes:
    """The first bytes of a file. Empty if it is a link or cannot be read, which is left for its upload to report."""
    try:
        handle = os.open(path, READ_NO_FOLLOW)
        try:
            return read_fully(handle, length, 0)
        finally:
            os.close(handle)
    except OSError:
        return b""


def read_chunks(handle: int) -> Iterator[tuple[int, bytes]]:
    """(size, digest) of each chunk of an open file, as it is read. Holes after the first chunk are not read."""
    offset = 0
    while data := read_fully(handle, CHUNK_BYTES, offset):
        yield len(data), digest_of(data)
        offset += len(data)
        if len(data) < CHUNK_BYTES:
            break
        if offset == CHUNK_BYTES and may_have_holes(status := os.fstat(handle)):
            for digest in _sparse_digests(handle, offset, status.st_size - status.st_size % CHUNK_BYTES):
                yield CHUNK_BYTES, digest
                offset += CHUNK_BYTES


def _sparse_digests(handle: int, start: int, end: int) -> Iterator[bytes]:
    """The digests of the whole chunks between two offsets. Stops early if the file shrinks."""
    zeros = zero_digest(CHUNK_BYTES)
    number = start // CHUNK_BYTES
    for found in _chunks_with_data(handle, start, end):
        if len(chunk := read_sparse(handle, CHUNK_BYTES, found * CHUNK_BYTES)) < CHUNK_BYTES:
            return
        yield from repeat(zeros, found - number)
        yield digest_of(chunk)
        number = found + 1
    yield from repeat(zeros, min(end, os.fstat(handle).st_size) // CHUNK_BYTES - number)


def _chunks_with_data(handle: int, start: int, end: int) -> Iterator[int]:
    while found := next(data_ranges(handle, start, end), None):
        yield from range(found[0] // CHUNK_BYTES, count_chunks(found[1]))
        start = count_chunks(found[1]) * CHUNK_BYTES


def hash_file(handle: int) -> tuple[int, bytes]:
    """(size, digests of the chunks) of an open file. Blocks."""
    chunks = list(read_chunks(handle))
    return sum(size for size, _ in chunks), b"".join(digest for _, digest in chunks)
