"""A tree as a tar archive. Pure.

The layout depends only on the file list and one time. Its size is thus known before any content is read, and every node
produces the same bytes.
"""

from __future__ import annotations

import tarfile
from collections.abc import Iterator

from p2p.transfer.tree import Entry, Tree

Segment = bytes | Entry  # these bytes, or the content of this file


def segments(tree: Tree, modified_at: float) -> Iterator[Segment]:
    """The archive of a folder, in order."""
    for entry in tree.entries:
        yield _header(entry, modified_at)
        if entry.size:
            yield entry
            yield bytes(-entry.size % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)


def length_of(segment: Segment) -> int:
    return len(segment) if isinstance(segment, bytes) else segment.size


def _header(entry: Entry, modified_at: float) -> bytes:
    """GNU's format takes paths of any length and encoding, and files of any size."""
    member = tarfile.TarInfo(entry.path.decode("utf-8", "surrogateescape"))
    member.size, member.mtime, member.mode = entry.size, int(modified_at), entry.mode & 0o777
    if entry.is_link:
        member.type, member.linkname = tarfile.SYMTYPE, entry.content.decode("utf-8", "surrogateescape")
    elif not entry.is_file:
        member.type = tarfile.DIRTYPE
    return member.tobuf(tarfile.GNU_FORMAT, "utf-8", "surrogateescape")
