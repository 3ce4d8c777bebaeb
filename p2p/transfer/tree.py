"""The list of a folder's paths, permissions, links and chunk digests.

Trees are untrusted, so `decode` rejects any that could write outside the target folder: paths with ``..``, entries
below a link, and links that lead out. Paths are bytes. A tree of a single file has one entry, whose path is empty.
"""

from __future__ import annotations

import os
import re
import stat
import threading
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cached_property
from itertools import pairwise
from typing import NamedTuple
from weakref import WeakValueDictionary

import msgpack

from p2p.transfer.content import CHUNK_BYTES, DIGEST_BYTES, chunks_to_copy, count_chunks, digest_of, object_id
from p2p.transfer.holes import LEAST_BYTES

VERSION = 1
MAX_ENTRIES = 1_000_000
MAX_BYTES = 256 << 20  # of an encoded tree
MAX_PATH, MAX_NAME = 4_095, 255  # Linux's own limits
MAX_DEPTH = 256  # nested folders
SHARED_BYTES = 64 << 10  # a longer list is decoded once for all who use it at the same time
ROOT = re.compile(r"[0-9a-f]{64}")
_NO_NAMES = frozenset((b"", b".", b".."))
_KINDS = (stat.S_IFREG, stat.S_IFLNK, stat.S_IFDIR)


class BadTree(ValueError):
    """An invalid folder or file list. The message names the path."""


class Entry(NamedTuple):
    """A file, a link, or an empty folder. `mode` is that of stat: the kind and the permissions."""

    path: bytes
    mode: int
    size: int  # of a file; otherwise 0
    content: bytes  # a file's chunk digests, or a link's target

    @property
    def is_file(self) -> bool:
        return stat.S_ISREG(self.mode)

    @property
    def is_link(self) -> bool:
        return stat.S_ISLNK(self.mode)

    @property
    def object(self) -> str:
        """The id of a file's content."""
        return object_id(self.content)

    @property
    def most_data_bytes(self) -> int:
        """The size without the chunks that are known to be zeros."""
        if self.size <= CHUNK_BYTES:
            return self.size
        return self.size - (count_chunks(self.size) - len(chunks_to_copy(self.content))) * CHUNK_BYTES


@dataclass(frozen=True)
class Tree:
    """The entries, sorted by path. Created and validated by `tree_of` or `decode`."""

    entries: tuple[Entry, ...]
    raw: bytes  # the encoded form

    @cached_property
    def root(self) -> str:
        return digest_of(self.raw).hex()

    @cached_property
    def size(self) -> int:
        return sum(entry.size for entry in self.entries)

    @cached_property
    def most_data_bytes(self) -> int:
        return self.size - sum(entry.size - entry.most_data_bytes for entry in self.large_files)

    @cached_property
    def large_files(self) -> list[Entry]:
        """The files whose holes are kept."""
        return [entry for entry in self.entries if entry.size >= LEAST_BYTES]

    @cached_property
    def files(self) -> int:
        return sum(entry.is_file for entry in self.entries)

    @property
    def is_single_file(self) -> bool:
        return len(self.entries) == 1 and not self.entries[0].path

    def object_sizes(self) -> dict[str, int]:
        """The size of each file that has content, by id."""
        return {entry.object: entry.size for entry in self.entries if entry.size}

    def by_path(self) -> dict[bytes, Entry | None]:
        """Every file and link, and None for every directory. The empty path is the tree itself."""
        found: dict[bytes, Entry | None] = {b"": None}
        for entry in self.entries:
            above = entry.path.rpartition(b"/")[0]
            while above not in found:
                found[above] = None
                above = above.rpartition(b"/")[0]
            found[entry.path] = entry if entry.is_file or entry.is_link else None
        return found


def tree_of(entries: Iterable[Entry]) -> Tree:
    """Raises BadTree, with the path."""
    ordered = tuple(sorted(entries))
    _check(ordered)
    raw: bytes = msgpack.packb([VERSION, [tuple(entry) for entry in ordered]])
    if len(raw) > MAX_BYTES:
        raise BadTree(f"has too many files: their list is {len(raw) >> 20} MiB, and may be {MAX_BYTES >> 20}")
    return Tree(ordered, raw)


_in_use: WeakValueDictionary[bytes, Tree] = WeakValueDictionary()  # by their encoded form
_decoding: WeakValueDictionary[bytes, threading.Lock] = WeakValueDictionary()


def decode(raw: bytes) -> Tree:
    """Raises BadTree. A tree takes about ten times the memory of its encoded form, so threads share a large one."""
    if len(raw) < SHARED_BYTES:
        return _decode(raw)
    raw = bytes(raw)
    lock = _decoding.setdefault(raw, threading.Lock())
    with lock:
        if (tree := _in_use.get(raw)) is None:
            tree = _in_use[raw] = _decode(raw)
        return tree


def _decode(raw: bytes) -> Tree:
    try:
        # The hook is Python code, which lets the node's other threads run while a long list is parsed.
        version, rows = msgpack.unpackb(raw, use_list=False, max_array_len=MAX_ENTRIES, list_hook=lambda row: row)
        entries = tuple(Entry(*row) for row in rows)
        if version != VERSION:
            raise BadTree(f"is a list of version {version}; this build reads {VERSION}")
        if not all(_has_types(entry) for entry in entries):
            raise BadTree("is not a list of files")
    except BadTree:
        raise
    except (ValueError, TypeError, msgpack.UnpackException) as error:
        raise BadTree(f"is not a list of files: {type(error).__name__}") from None
    if any(first.path >= second.path for first, second in pairwise(entries)):
        raise BadTree("is not in order, or has a path twice")
    _check(entries)
    return Tree(entries, raw)


def _has_types(entry: Entry) -> bool:
    path, mode, size, content = entry
    types = type(path), type(mode), type(size), type(content)
    return types == (bytes, int, int, bytes) and 0 <= mode < 1 << 16 and 0 <= size < 1 << 63


def _check(entries: tuple[Entry, ...]) -> None:
    if len(entries) > MAX_ENTRIES:
        raise BadTree(f"has {len(entries)} files; the limit is {MAX_ENTRIES}")
    if len(entries) == 1 and not entries[0].path:
        if not entries[0].is_file:
            raise BadTree("a list with an empty path is that of a single file")
        _check_content(entries[0])
        return
    leaves = set()
    folders: set[bytes] = set()
    for entry in entries:
        if entry.path in leaves:
            raise BadTree(f"has {shown(entry.path)} twice")
        check_entry(entry)
        leaves.add(entry.path)
        above = entry.path.rpartition(b"/")[0]
        while above and above not in folders:
            folders.add(above)
            above = above.rpartition(b"/")[0]
    if both := leaves & folders:
        raise BadTree(f"has something below {shown(min(both))}, which is not a folder")


def check_entry(entry: Entry) -> None:
    """Raises BadTree for an entry that no tree may have, whatever else is in it."""
    _check_path(entry.path)
    _check_content(entry)


def _check_path(path: bytes) -> None:
    names = path.split(b"/")
    if 0 in path or not _NO_NAMES.isdisjoint(names):
        raise BadTree(f"{shown(path)} is not a path inside a folder")
    if len(path) > MAX_NAME and (len(path) > MAX_PATH or max(map(len, names)) > MAX_NAME):
        raise BadTree(f"{shown(path)} is too long a name")
    if len(names) > MAX_DEPTH:
        raise BadTree(f"{shown(path)} is below more than {MAX_DEPTH} folders")


def _check_content(entry: Entry) -> None:
    path, mode, size, content = entry
    kind = mode & ~0o777
    if kind not in _KINDS:
        raise BadTree(f"{shown(path)} is neither a file nor a link nor a folder")
    if kind == stat.S_IFREG:
        if size < 0 or len(content) != count_chunks(size) * DIGEST_BYTES:
            raise BadTree(f"{shown(path)} has the wrong number of digests")
        return
    if kind == stat.S_IFLNK:
        _check_target(path, content)
    elif content:
        raise BadTree(f"{shown(path)} is a folder with content")
    if size:
        raise BadTree(f"{shown(path)} has a size, but is not a file")


def _check_target(path: bytes, target: bytes) -> None:
    """Allows ``..`` only at the start and within the folder, so that other links cannot redirect it outside."""
    steps = target.split(b"/")
    up = 0
    while up < len(steps) and steps[up] == b"..":
        up += 1
    inside = up <= path.count(b"/") and b".." not in steps[up:]
    if not target or b"\0" in target or target.startswith(b"/") or not inside or len(target) > MAX_PATH:
        raise BadTree(f"{shown(path)} is a link to {shown(target)}, which leads out of the folder")


def shown(path: bytes) -> str:
    """A path for messages: quoted, escaped and shortened."""
    text = os.fsdecode(path)
    return repr(text if len(text) <= 200 else text[:200] + "…")
