"""Observes a program's saves: how much disk space they take, and which of them replace an earlier one.

A save is the set of files that have changed between two settled listings.
"""

from __future__ import annotations

import math
import posixpath
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from p2p.filestore.loans import LARGE_BYTES
from p2p.worker.folder_scan import Stamp
from p2p.worker.snapshots.names import parent_of
from p2p.worker.snapshots.places import Listing

RECENT = 5  # saves, of which the largest is expected next
ALIKE = 0.05  # the files of successive saves differ in size by at most this share


class Version(NamedTuple):
    """A file, and the number of the save that wrote it. Files from before the start have the number 0."""

    stamp: Stamp
    save: int


class Saves:
    """Use it from one thread at a time. Other threads may read the attributes, which are replaced and never changed."""

    def __init__(self, on_save: Callable[[float, int], None]) -> None:
        """`on_save` gets the time of each save, and the bytes of its files."""
        self._on_save, self._count = on_save, 0
        self._recent: list[dict[bytes, int]] = []  # the sizes of each save's files
        self._settled_bytes = 0
        self.settled: Mapping[bytes, Version] = {}  # the files after the last save
        self.saved_at = -math.inf
        self.rewritten: frozenset[bytes] = frozenset()  # large files that were written to again, and not replaced
        self.size = 0  # of a save
        self.is_repeated = False  # whether a large save has followed another, which shows what the program rewrites
        self.largest = b""  # file of the last save
        self.expected_bytes = 0  # by which the files will have grown at the end of the next save

    def start_from(self, listing: Listing, *, is_restored: bool) -> None:
        """Until the program saves, the newest directory of a restored snapshot is taken for a save."""
        self.settled = {path: Version(stamp, 0) for path, stamp in listing.items() if stamp.is_file}
        self._settled_bytes = _bytes_of(listing)
        large = {path: one.stamp for path, one in self.settled.items() if one.stamp.size >= LARGE_BYTES}
        if large and is_restored:
            sizes = Counter[bytes]()
            for path, stamp in large.items():
                sizes[parent_of(path)] += stamp.size
            self.size = self.expected_bytes = sizes.pop(parent_of(max(large, key=lambda path: large[path].mtime_ns)))
            self.is_repeated = any(math.isclose(size, self.size, rel_tol=ALIKE) for size in sizes.values())

    def note_rewritten(self, path: bytes) -> None:
        self.rewritten |= {path}

    def note_save(self, listing: Listing, at: float, is_log: Callable[[bytes], bool]) -> None:
        """The files have settled, and were last changed `at` this time."""
        self._count, self.saved_at, settled, new = self._count + 1, at, {}, {}
        for path, stamp in listing.items():
            if stamp.is_file and not is_log(path):
                old = self.settled.get(path)
                is_new = old is None or old.stamp.last_write != stamp.last_write
                settled[path] = Version(stamp, self._count if old is None or is_new else old.save)
                if is_new:
                    new[path] = stamp.size
                if old is not None and is_new and old.stamp.inode == stamp.inode and stamp.size >= LARGE_BYTES:
                    self.note_rewritten(path)
        self.settled, self._settled_bytes = settled, _bytes_of(listing)
        if new:
            # Frequent saves of small files must not hide the rarer ones of the weights.
            if sum(new.values()) >= min(self.size, LARGE_BYTES):
                self.is_repeated |= self.size >= LARGE_BYTES
                self._recent = [*self._recent[1 - RECENT :], new]
                self.largest = max(new, key=new.__getitem__)
                self.size = max(sum(sizes.values()) for sizes in self._recent)
            self._on_save(at, sum(new.values()))

    def note_progress(self, listing: Listing) -> None:
        """A file that is rewritten needs no more space, but it needs back what its truncation has freed."""
        growths = (sum(size for path, size in one.items() if path not in self.rewritten) for one in self._recent)
        self.expected_bytes = max(self._settled_bytes + max(growths, default=self.size) - _bytes_of(listing), 0)


def _bytes_of(listing: Listing) -> int:
    return sum(stamp.size for stamp in listing.values() if stamp.is_file)


def replaced(
    snapshot: Mapping[bytes, Version], now: Mapping[bytes, Version], is_unread: Callable[[bytes], bool]
) -> dict[bytes, set[bytes]]:
    """The directories of the snapshot's saves that the program has since replaced, each with its files.

    The program must have deleted the directory without reading its large files, and have kept a later save of the
    snapshot beside it, whose large files have the same sizes."""
    large = defaultdict[int, list[bytes]](list)
    for path, (stamp, save) in snapshot.items():
        if save and stamp.size >= LARGE_BYTES:
            large[save].append(path)
    folders = {save: posixpath.commonpath([parent_of(path) for path in paths]) for save, paths in large.items()}
    kept = [save for save, paths in large.items() if all(now.get(path) == snapshot[path] for path in paths)]
    inodes = {one.stamp.inode for one in now.values()}  # a file may have been renamed
    found = {}
    for save, paths in large.items():
        inside = {path for path in snapshot if path.startswith(folders[save] + b"/")}
        is_gone = all(path not in now and snapshot[path].save == save for path in inside)
        beside = (later for later in kept if later > save and parent_of(folders[later]) == parent_of(folders[save]))
        has_successor = is_gone and any(_are_alike(paths, large[later], snapshot) for later in beside)
        if has_successor and all(snapshot[path].stamp.inode not in inodes and is_unread(path) for path in paths):
            found[folders[save]] = inside
    return found


def _are_alike(first: Collection[bytes], second: Collection[bytes], files: Mapping[bytes, Version]) -> bool:
    one, other = (sorted(files[path].stamp.size for path in paths) for paths in (first, second))
    return len(one) == len(other) and all(math.isclose(*pair, rel_tol=ALIKE) for pair in zip(one, other, strict=True))
