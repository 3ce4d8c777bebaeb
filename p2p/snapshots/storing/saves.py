"""Observes a program's saves: how much disk space they take, and which files they rewrite.

A save is the set of files that have changed between two settled listings.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Callable

from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.snapshots.listing.places import Listing
from p2p.snapshots.names import is_status, parent_of

RECENT = 5  # saves, of which the largest is expected next
ALIKE = 0.05  # the files of successive saves differ in size by at most this share


class Saves:
    """The observed saves of one attempt.

    Call its methods from one thread at a time. Other threads may read the attributes, because those are replaced and
    never changed in place.
    """

    def __init__(self, on_save: Callable[[float, int], None]) -> None:
        """`on_save` gets the time of each save, and the bytes of its files."""
        self._on_save = on_save
        self._recent: list[dict[bytes, int]] = []  # the sizes of each save's files
        self._settled_bytes = 0
        self._settled: Listing = {}  # the files after the last save
        self.saved_at = -math.inf
        self.rewritten: frozenset[bytes] = frozenset()  # large files that were written to again, and not replaced
        self.size = 0  # of a save
        self.is_repeated = False  # whether a large save has followed another, which shows what the program rewrites
        self.largest = b""  # file of the last save
        self.expected_bytes = 0  # by which the files will have grown at the end of the next save

    def start_from(self, listing: Listing, *, is_restored: bool) -> None:
        """Until the program saves, the newest directory of a restored snapshot is taken for a save."""
        self._settled = {path: stamp for path, stamp in listing.items() if stamp.is_file}
        self._settled_bytes = _bytes_of(listing)
        large = {path: stamp for path, stamp in self._settled.items() if stamp.size >= LARGE_BYTES}
        if large and is_restored:
            sizes = Counter[bytes]()
            for path, stamp in large.items():
                sizes[parent_of(path)] += stamp.size
            self.size = self.expected_bytes = sizes.pop(parent_of(max(large, key=lambda path: large[path].mtime_ns)))
            self.is_repeated = any(math.isclose(size, self.size, rel_tol=ALIKE) for size in sizes.values())

    def note_rewritten(self, path: bytes) -> None:
        self.rewritten |= {path}

    def note_save(
        self, listing: Listing, at: float, is_log: Callable[[bytes], bool], is_stream: Callable[[bytes], bool]
    ) -> None:
        """The files have settled, and were last changed `at` this time. Streams and status files are no save."""
        self.saved_at, new = at, {}
        settled = {path: stamp for path, stamp in listing.items() if stamp.is_file and not is_log(path)}
        for path, stamp in settled.items():
            old = self._settled.get(path)
            if old is None or old.last_write != stamp.last_write:
                new[path] = stamp.size
                if old is not None and old.inode == stamp.inode and stamp.size >= LARGE_BYTES:
                    self.note_rewritten(path)
        self._settled, self._settled_bytes = settled, _bytes_of(listing)
        # Frequent saves of small files must not hide the rarer ones of the weights.
        if new and sum(new.values()) >= min(self.size, LARGE_BYTES):
            self.is_repeated |= self.size >= LARGE_BYTES
            self._recent = [*self._recent[1 - RECENT :], new]
            self.largest = max(new, key=new.__getitem__)
            self.size = max(sum(sizes.values()) for sizes in self._recent)
        if not all(is_stream(path) or is_status(path) for path in new):
            self._on_save(at, sum(new.values()))

    def note_progress(self, listing: Listing) -> None:
        """A file that is rewritten needs no more space, but it needs back what its truncation has freed."""
        growths = (sum(size for path, size in save.items() if path not in self.rewritten) for save in self._recent)
        self.expected_bytes = max(self._settled_bytes + max(growths, default=self.size) - _bytes_of(listing), 0)


def _bytes_of(listing: Listing) -> int:
    return sum(stamp.size for stamp in listing.values() if stamp.is_file)
