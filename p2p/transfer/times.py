"""Encodes the modification times of a tree's entries, which are no part of the tree or its root. Pure.

The format is the msgpack array ``[1, *differences]``. Each difference is the time of an entry minus that of the entry
before it, in nanoseconds. `coordination.jobs.values.file_times` describes the text that carries this array.

Times are untrusted. Those that are invalid, or do not fit their tree, are decoded as no times.
"""

from __future__ import annotations

import base64
import stat
from collections.abc import Mapping
from itertools import accumulate, pairwise
from types import MappingProxyType

import msgpack

from coordination.jobs.values.file_times import MAX_CHARS
from p2p.transfer.content import hash_bytes
from p2p.transfer.tree import MAX_ENTRIES, Entry, Tree, tree_of

VERSION = 1
LAST_NS = (1 << 63) - 1  # in the year 2262
MAX_BYTES = 9 * MAX_ENTRIES + 6  # msgpack needs up to nine bytes for a number

Times = Mapping[bytes, int]  # nanoseconds, by the paths of a tree; empty if they are unknown
NO_TIMES: Times = MappingProxyType({})


def pack(tree: Tree, times: Times) -> bytes:
    """`times` must have every entry. A time before 1970 becomes the start of that year."""
    ordered = [0, *(min(max(times[entry.path], 0), LAST_NS) for entry in tree.entries)]
    return bytes(msgpack.packb([VERSION, *(later - earlier for earlier, later in pairwise(ordered))]))


def unpack(tree: Tree, raw: bytes) -> Times:
    try:
        version, *differences = msgpack.unpackb(raw, max_array_len=len(tree.entries) + 1)
    except (ValueError, TypeError, msgpack.UnpackException):
        return {}
    if version != VERSION or len(differences) != len(tree.entries) or {*map(type, differences)} != {int}:
        return {}
    ordered = list(accumulate(differences))
    if min(ordered) < 0 or max(ordered) > LAST_NS:
        return {}
    return {entry.path: time for entry, time in zip(tree.entries, ordered, strict=True)}


def as_text(raw: bytes) -> str | None:
    """Packed times as a text, or None if they need a tree of their own."""
    return base64.b64encode(raw).decode() if len(raw) <= MAX_CHARS // 4 * 3 else None


def from_text(tree: Tree, text: str) -> Times:
    """The times in a result of `as_text`."""
    try:
        return unpack(tree, base64.b64decode(text))
    except ValueError:
        return {}


def as_tree(raw: bytes) -> Tree:
    """The tree of a single file whose content is these packed times."""
    return tree_of([Entry(b"", stat.S_IFREG | 0o644, len(raw), hash_bytes(raw))])


def may_hold_times(tree: Tree) -> bool:
    """Whether a tree can be a result of `as_tree`. Check this before downloading it."""
    return tree.is_single_file and 0 < tree.size <= MAX_BYTES


def of_folders(times: Times) -> dict[bytes, int]:
    """For each folder above these paths, the time of the newest entry below it. The empty path is the top folder.
    A tree lists only empty folders, but programs also look for their newest checkpoint among folders."""
    newest: dict[bytes, int] = {}
    for path, time in times.items():
        above = path
        while above and newest.get(above := above.rpartition(b"/")[0], -1) < time:
            newest[above] = time
    return newest
