"""Reads a job's files as pieces, and stages those that the store lacks. Blocks. Call it on the job's behalf.

Borders are at fixed offsets, so a source that has resumed cuts its files into the pieces that its followers have.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from functools import cached_property, partial
from typing import NamedTuple

from p2p.features.components.delivery.editions import EMPTY, EditionFile, FilePiece, Read
from p2p.features.components.sqlite.committed import HEADER_BYTES, Committed
from p2p.filestore.storing.store import Store
from p2p.job_folder.folder_scan import Stamp
from p2p.runner.confinement.behalf import by_node
from p2p.snapshots.storing.files import ChangedSinceListing, SnapshotContents
from p2p.transfer.content import CHUNK_BYTES, digest_of, read_fully
from p2p.transfer.holes import is_hole, write_end

SMALL_BYTES = 64 << 10  # a piece of a database, or of the end of a growing file
TEXT_BYTES = 4_096  # at each end of a file


class LastCut(NamedTuple):
    """The version of a file that was last divided into pieces, and the stamp that the file had then.

    For a database, `overlaid` has the ranges that were read from its write-ahead log or journal.
    """

    stamp: Stamp
    version: EditionFile
    overlaid: Sequence[tuple[int, int]] = ()


class Cutter:
    """Stages pieces in the folder of a capture, and lists them in its `sources`. Raises Changed and OSError."""

    def __init__(self, store: Store, files: SnapshotContents, make_room: Callable[[int], None]) -> None:
        self.store = store
        self._folder = files.staging
        self._make_room = make_room
        self.sources = files.sources

    def stage(self, data: bytes, previous: FilePiece = EMPTY) -> FilePiece:
        """The `previous` piece at this place is known to be in the store."""
        chunks = (data[at : at + CHUNK_BYTES] for at in range(0, len(data), CHUNK_BYTES))
        piece = FilePiece(len(data), b"".join(map(digest_of, chunks)))
        if piece not in (previous, EMPTY) and piece.object not in self.sources:
            by_node(self._write, piece, data)
        return piece

    def _write(self, piece: FilePiece, data: bytes) -> None:
        if self.store.content.size(piece.object) != piece.size:
            self._make_room(piece.size)
            path = self._folder / piece.object
            with path.open("wb") as file:
                write_end(file.fileno(), data, 0)
            self.sources[piece.object] = path

    @cached_property
    def _zeros(self) -> FilePiece:
        return self.stage(bytes(CHUNK_BYTES))

    def has(self, version: EditionFile) -> bool:
        """Whether all of its pieces are staged or stored. Call it as the node."""
        unstaged = tuple(piece for piece in version.pieces if piece.object not in self.sources)
        return version._replace(pieces=unstaged).is_in(self.store)

    def file(self, handle: int, size: int, extended: EditionFile | None, *, grows: bool) -> tuple[FilePiece, ...]:
        """The first `size` bytes of a file, which starts with the version that it has `extended`."""
        known = {} if extended is None else extended.by_offset()
        large = size - size % CHUNK_BYTES if grows else size
        pieces = []
        for offset, length in [*_ranges(0, large, CHUNK_BYTES), *_ranges(large, size, SMALL_BYTES)]:
            piece = known.get(offset, EMPTY)
            if piece.size != length:
                is_zeros = length == CHUNK_BYTES and is_hole(handle, offset, length)
                piece = self._zeros if is_zeros else self.stage(_exactly(reader(handle), offset, length))
            pieces.append(piece)
        return tuple(pieces) or (EMPTY,)

    def database(self, state: Committed, previous: LastCut | None) -> tuple[FilePiece, ...]:
        """The header is a piece of its own, because a follower's differs."""
        known = {} if previous is None else previous.version.by_offset()
        touched = None  # the numbers of the blocks that may have changed, if they are known
        if previous is not None and previous.stamp == state.stamp:
            touched = set[int]()
            for offset, length in (*previous.overlaid, *state.overlaid):
                touched.update(range(offset // SMALL_BYTES, (offset + length - 1) // SMALL_BYTES + 1))
        header = min(HEADER_BYTES, state.size)
        pieces = []
        for offset, length in [*_ranges(0, header, SMALL_BYTES), *_ranges(header, state.size, SMALL_BYTES)]:
            piece = known.get(offset, EMPTY)
            if touched is None or offset // SMALL_BYTES in touched or piece.size != length:
                piece = self.stage(_exactly(state.read, offset, length), piece)
            pieces.append(piece)
        return tuple(pieces) or (EMPTY,)


def _ranges(start: int, end: int, step: int) -> Iterator[tuple[int, int]]:
    """Offsets and lengths, with borders at the multiples of `step`."""
    while start < end:
        length = min(step - start % step, end - start)
        yield start, length
        start += length


def _exactly(read: Read, offset: int, length: int) -> bytes:
    data = read(offset, length)
    if len(data) != length:
        raise ChangedSinceListing("a file became shorter while it was read")
    return data


def reader(handle: int) -> Read:
    return lambda offset, length: read_fully(handle, length, offset)


def is_in_file(piece: FilePiece, offset: int, handle: int) -> bool:
    return piece.is_at(offset, reader(handle), partial(is_hole, handle))


def extends(handle: int, now: Stamp, previous: LastCut) -> bool:
    """Whether a file still starts with its previous version. It reads all of that."""
    if not seems_to_extend(handle, now, previous):
        return False
    return all(is_in_file(piece, offset, handle) for offset, piece in previous.version.by_offset().items())


def seems_to_extend(handle: int, now: Stamp, previous: LastCut) -> bool:
    """As `extends`, but it reads only the last piece."""
    if now.inode != previous.stamp.inode or now.size < previous.version.size:
        return False
    last = previous.version.pieces[-1]
    return is_in_file(last, previous.version.size - last.size, handle)


def lacks_pages(state: Committed) -> bool:
    """Whether a database is shorter than its header says, as while a program copies it."""
    header = state.read(0, HEADER_BYTES)
    page_bytes = int.from_bytes(header[16:18])
    pages = int.from_bytes(header[28:32])
    return state.size < pages * (65_536 if page_bytes == 1 else page_bytes)


def is_binary(data: bytes) -> bool:
    return any(code in data for code in range(7))


def is_text(handle: int, size: int) -> bool:
    """Whether a file has a whole line, and no bytes at its ends that text never has."""
    ends = os.pread(handle, TEXT_BYTES, 0) + os.pread(handle, TEXT_BYTES, max(size - TEXT_BYTES, 0))
    return not is_binary(ends) and (b"\n" in ends or line_start(reader(handle), size) > 0)


def line_start(read: Read, offset: int) -> int:
    """The offset after the last newline that precedes this one, or 0."""
    while offset:
        start = max(offset - SMALL_BYTES, 0)
        newline = read(start, offset - start).rfind(b"\n")
        if newline >= 0:
            return start + newline + 1
        offset = start
    return 0
