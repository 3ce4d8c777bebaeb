"""Finds out what an attempt has done to its files. Retries depend on this, so no file's name is looked at. Pure."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from p2p.transfer.tree import Entry

SIMILAR_SHARE = 0.1  # by which the sizes of two successive saves may differ
SIMILAR_BYTES = 2  # a counter gains a digit


def has_advanced(written: Collection[Entry], inherited: Mapping[bytes, Entry], read: Collection[bytes]) -> bool:
    """Whether the attempt has read a file that an earlier attempt wrote, and has saved the next version of it.

    The next version has new content. It replaces the file, or is a new file of about the same size, because many
    programs number their saves. A program that fails at the same point again also writes logs, which are neither.
    `read` are paths of `inherited` files.
    """
    old_contents = {entry.content for entry in inherited.values()}
    sizes = {inherited[path].size for path in read}
    return any(
        entry.path in read or (entry.path not in inherited and any(_is_similar(entry.size, size) for size in sizes))
        for entry in written
        if entry.is_file and entry.size and entry.content not in old_contents
    )


def _is_similar(size: int, earlier: int) -> bool:
    return abs(size - earlier) <= max(SIMILAR_SHARE * earlier, SIMILAR_BYTES)
