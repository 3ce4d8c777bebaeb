"""An *edition* is one state of a followed folder at one source. Each of its files is a sequence of *pieces*, which
are objects of the store. A file that has changed in part shares its other pieces with the previous edition."""

from __future__ import annotations

import enum
import os
import stat
from bisect import bisect_right
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple

from coordination.leader.components.following import Serial
from p2p.filestore.storing.store import Missing, Store
from p2p.runner.confinement.behalf import by_node
from p2p.transfer.content import CHUNK_BYTES, DIGEST_BYTES, chunk_length, digest_of, digests_of, object_id
from p2p.transfer.durable import write_behind
from p2p.transfer.holes import LEAST_BYTES, write_fully, write_sparse, zero_digest
from p2p.transfer.tree import Entry

Read = Callable[[int, int], bytes]  # takes an offset and a length


class FileChangeKind(enum.IntEnum):
    """How the source changes a file."""

    WHOLE = 0
    LINES = 1
    DATABASE = 2


class FilePiece(NamedTuple):
    """A range of a file that is stored as one object.

    The fields are those of a tree's `Entry`. A link has a single piece, whose `content` is the link's target.
    """

    size: int
    content: bytes

    @property
    def object(self) -> str:
        return object_id(self.content)

    def entry(self, path: bytes) -> Entry:
        return Entry(path, stat.S_IFREG | 0o644, self.size, self.content)

    def is_at(
        self, offset: int, read: Read, is_hole: Callable[[int, int], bool] = lambda offset, length: False
    ) -> bool:
        """Whether the data at this offset is this piece. A chunk for which `is_hole` is true is not read."""
        for number, digest in enumerate(digests_of(self.content)):
            chunk = offset + number * CHUNK_BYTES, chunk_length(self.size, number)
            if not (self.is_zeros(number) and is_hole(*chunk)) and digest_of(read(*chunk)) != digest:
                return False
        return True

    def is_zeros(self, number: int) -> bool:
        """Whether this is a whole chunk of zeros."""
        is_whole = chunk_length(self.size, number) == CHUNK_BYTES
        return is_whole and self.content.startswith(zero_digest(CHUNK_BYTES), number * DIGEST_BYTES)


EMPTY = FilePiece(0, b"")


class EditionFile(NamedTuple):
    """One version of a file or link. It has at least one piece.

    `is_uploaded` means that the file is unchanged since the job was submitted. `is_appended` means that the source's
    node has seen the program append to it. `identity` tells files of the same name apart: within an attempt, it changes
    when another file takes the name. It is 0 if it is not known.
    """

    pieces: tuple[FilePiece, ...]
    mode: int
    saved_ns: int
    kind: FileChangeKind = FileChangeKind.WHOLE
    is_uploaded: bool = False
    identity: int = 0
    is_appended: bool = False

    @classmethod
    def of(cls, entry: Entry, saved_ns: int) -> EditionFile:
        return cls((FilePiece(entry.size, entry.content),), entry.mode, saved_ns)

    @classmethod
    def unpacked(cls, fields: Sequence[Any]) -> EditionFile:
        rows, mode, saved_ns, kind, is_uploaded, identity, is_appended = fields
        pieces = tuple(FilePiece(int(size), os.fsencode(content)) for size, content in rows)
        return cls(
            pieces, int(mode), int(saved_ns), FileChangeKind(kind), bool(is_uploaded), int(identity), bool(is_appended)
        )

    @property
    def size(self) -> int:
        return sum(piece.size for piece in self.pieces)

    @property
    def is_link(self) -> bool:
        return stat.S_ISLNK(self.mode)

    def by_offset(self) -> dict[int, FilePiece]:
        pieces = {}
        offset = 0
        for piece in self.pieces:
            pieces[offset] = piece
            offset += piece.size
        return pieces

    def is_in(self, store: Store) -> bool:
        return all(store.has_object(piece.object, piece.size) for piece in set(self.pieces) if piece.size)


class Notes(NamedTuple):
    """What an edition says beside its files."""

    unfinished: Collection[bytes] = ()  # being written; a follower keeps the version that it has
    deleted: Collection[bytes] = ()  # of the uploaded files
    skipped: Sequence[str] = ()  # messages
    restored_ns: int = 0  # the last write among the files from which the attempt has resumed
    open: Collection[bytes] = ()  # of its files, those that the source has open for writing


class Edition(NamedTuple):
    """One state of a followed folder at one source. The paths of `files` are relative to the folder."""

    job: str
    source: str
    serial: Serial
    files: Mapping[bytes, EditionFile]
    notes: Notes


class _Span(NamedTuple):
    """Bytes at an `offset` of a version, which are `skipped` bytes into one chunk of a piece."""

    offset: int
    length: int
    piece: FilePiece
    number: int
    skipped: int

    @property
    def is_zeros(self) -> bool:
        return self.piece.is_zeros(self.number)


class VersionContent:
    """Reads a version from the store, also on a job's behalf. Blocks. Raises Missing."""

    def __init__(self, version: EditionFile, store: Store) -> None:
        self.version = version
        self._store = store
        self._pieces = version.by_offset()
        self._offsets = list(self._pieces)

    def _spans(self, start: int, end: int) -> Iterator[_Span]:
        for offset in self._offsets[bisect_right(self._offsets, start) - 1 : bisect_right(self._offsets, end)]:
            piece = self._pieces[offset]
            first = max(start - offset, 0)
            last = min(end - offset, piece.size)
            while first < last:
                number, skipped = divmod(first, CHUNK_BYTES)
                length = min(last - first, CHUNK_BYTES - skipped)
                yield _Span(offset + first, length, piece, number, skipped)
                first += length

    def _read(self, span: _Span) -> bytes:
        if span.is_zeros:
            return bytes(span.length)
        return by_node(read_chunk, self._store, span.piece, span.number)[span.skipped : span.skipped + span.length]

    def blocks(self, start: int, end: int) -> Iterator[bytes]:
        return map(self._read, self._spans(start, end))

    def _is_hole(self, offset: int, length: int) -> bool:
        return all(span.is_zeros for span in self._spans(offset, offset + length))

    def read(self, offset: int, length: int) -> bytes:
        return b"".join(self.blocks(offset, offset + length))

    def shared_bytes(self, other: EditionFile) -> int:
        """The length of those first pieces of `other` with which this version starts."""
        size = self.version.size
        for offset, piece in other.by_offset().items():
            own = self._pieces.get(offset, EMPTY)
            if own.size == piece.size:
                is_shared = own == piece
            else:
                is_shared = offset + piece.size <= size and piece.is_at(offset, self.read, self._is_hole)
            if not is_shared:
                return offset
        return other.size

    def changed_blocks(self, old: EditionFile | None) -> Iterator[tuple[int, bytes]]:
        """What must be written over the old version, with its offsets. The first piece is always included."""
        has = {} if old is None else old.by_offset()
        for start, piece in self._pieces.items():
            if not start or has.get(start) != piece:
                offset = start
                for block in self.blocks(start, start + piece.size):
                    yield offset, block
                    offset += len(block)

    def equals(self, other: EditionFile) -> bool:
        """Whether the two versions have the same content, even if they are divided into different pieces."""
        if self.version.is_link != other.is_link:
            return False
        if len(self.version.pieces) == len(other.pieces) == 1:
            return self.version.pieces[0].content == other.pieces[0].content
        return self.version.size == other.size == self.shared_bytes(other)

    def write(self, target: Path, permissions: int, start: int = 0) -> None:
        """Creates a file with the content from `start` on, and at least these permissions."""
        first, *others = self.version.pieces
        mode = self.version.mode | permissions
        if self.version.is_link:
            target.symlink_to(os.fsdecode(first.content))
        elif not others and not start:
            self._store.copy_object(first.entry(b"")._replace(mode=mode), target)
        else:
            size = self.version.size
            write = write_sparse if size - start >= LEAST_BYTES else write_fully
            with target.open("xb") as file:
                for span in self._spans(start, size):
                    if not span.is_zeros:
                        write(file.fileno(), self._read(span), span.offset - start)
                        write_behind(file.fileno(), span.offset - start, span.length)
                file.truncate(max(size - start, 0))
                os.fchmod(file.fileno(), mode & 0o777)


def read_chunk(store: Store, piece: FilePiece, number: int) -> bytes:
    """Raises Missing. A damaged object is deleted, so that it is downloaded again."""
    try:
        data = store.read_object(piece.object, chunk_length(piece.size, number), number * CHUNK_BYTES)
    except FileNotFoundError:
        data = b""
    if not data or not piece.content.startswith(digest_of(data), number * DIGEST_BYTES):
        store.lose([piece.object])
        raise Missing(f"the content {piece.object[:12]} is damaged on this disk")
    return data
