"""Content digests: BLAKE3 per chunk, which is twenty times faster than SHA-256 without SHA instructions.

A file's *object id* is the digest of its only chunk, or a digest of all its chunk digests. Chunks can thus be verified
as they arrive from any node, and equal files are stored once.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import groupby, repeat
from pathlib import Path

from blake3 import blake3

from p2p.system.portable import READ_NO_FOLLOW, pread
from p2p.transfer.holes import data_ranges, may_have_holes, zero_digest

CHUNK_BYTES = 4 << 20
DIGEST_BYTES = 32
# Domain separation, so that a small file cannot have the id of a multi-chunk file.
_OF_CHUNKS = "p2p-orchestrator 2026 object of several chunks"


def digest_of(data: bytes | bytearray | memoryview) -> bytes:
    return blake3(data).digest()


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
    for found, pieces in groupby(_chunk_pieces(handle, start, end), key=lambda piece: piece[0] // CHUNK_BYTES):
        chunk = bytearray(CHUNK_BYTES)
        for offset, length in pieces:
            if len(data := read_fully(handle, length, offset)) < length:
                return
            chunk[offset % CHUNK_BYTES : offset % CHUNK_BYTES + length] = data
        yield from repeat(zeros, found - number)
        yield digest_of(chunk)
        number = found + 1
    yield from repeat(zeros, min(end, os.fstat(handle).st_size) // CHUNK_BYTES - number)


def _chunk_pieces(handle: int, start: int, end: int) -> Iterator[tuple[int, int]]:
    """(offset, length) of a file's data, split at the boundaries of chunks."""
    for offset, stop in data_ranges(handle, start, end):
        while offset < stop:
            length = min(stop - offset, CHUNK_BYTES - offset % CHUNK_BYTES)
            yield offset, length
            offset += length


def hash_file(handle: int) -> tuple[int, bytes]:
    """(size, digests of the chunks) of an open file. Blocks."""
    chunks = list(read_chunks(handle))
    return sum(size for size, _ in chunks), b"".join(digest for _, digest in chunks)
