"""Finds the lines that a follower lacks. Blocks.

Delivered lines stay when their source resumes from an earlier state, because readers keep offsets. Lines that the
source repeats are skipped, and those from the first difference on are appended.
"""

from __future__ import annotations

import os
from pathlib import Path

from p2p.features.components.delivery.cutting import line_start, reader
from p2p.features.components.delivery.editions import EMPTY, EditionFile, FileChangeKind, FilePiece, VersionContent
from p2p.features.components.delivery.local_folder import opened
from p2p.filestore.storing.store import Store
from p2p.runner.confinement.behalf import by_node
from p2p.transfer.content import CHUNK_BYTES


def is_extension(new: VersionContent, old: EditionFile) -> bool:
    """Whether the new version is the old one and more."""
    if old.pieces == (EMPTY,):
        return new.version.kind is FileChangeKind.LINES
    # Links have no size, nor have the files that `coordination.migrations.ledger` has read.
    return 0 < old.size < new.version.size and new.shared_bytes(old) == old.size


def first_new_line(new: VersionContent, old: EditionFile, local: Path, store: Store) -> int | None:
    """Its offset in the new version, whose source has resumed. None if there is none yet."""
    size = new.version.size
    offset = new.shared_bytes(old)
    if offset == old.size:
        return offset
    piece = old.by_offset()[offset]
    before = _delivered(piece, old.size - offset, local, store)
    if before is None:  # no line within this piece can be shown to be new
        end = offset + piece.size
        return line_start(new.read, end) if end <= size else None
    offset += len(os.path.commonprefix([before, new.read(offset, piece.size)]))  # noqa: RUF071 - they are no paths
    return line_start(new.read, offset) if offset < size else None


def _delivered(piece: FilePiece, from_end: int, local: Path, store: Store) -> bytes | None:
    """The content of a piece, from the follower's file or the store."""
    if piece.size > CHUNK_BYTES:
        return None
    with opened(local) as handle:
        if handle is not None:
            offset = os.fstat(handle).st_size - from_end
            if offset >= 0 and piece.is_at(offset, reader(handle)):
                return reader(handle)(offset, piece.size)
    alone = EditionFile((piece,), 0, 0)
    return VersionContent(alone, store).read(0, piece.size) if by_node(alone.is_in, store) else None
