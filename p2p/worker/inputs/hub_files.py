"""Collects the files of one listing in the store, from earlier trees and from a download. Blocks; thread-safe.

Until all are there, they form a *partial tree* in the cache, in which each has its `HubFile.id` as its name. That tree
outlasts a failure or a restart, and other nodes can copy it. Trees share their objects, so no file is stored twice.
"""

from __future__ import annotations

import stat
import threading
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path

from p2p.filestore.storing.cache_entries import CacheEntry
from p2p.filestore.storing.store import Missing, Store
from p2p.filestore.tree_cache import WantedTree
from p2p.transfer.content import CHUNK_BYTES
from p2p.transfer.sending.scan import scan
from p2p.transfer.tree import Entry, Tree, tree_of
from p2p.worker.inputs.hub_listing import HubFile, HubListing, checksum_of

MODE = stat.S_IFREG | 0o644


class CollectedFiles:
    """`partial` describes the cache entry of the partial tree."""

    def __init__(self, store: Store, listing: HubListing, partial: WantedTree) -> None:
        self._store = store
        self._listing = listing
        self._partial = partial
        self._missing = {file.id: file for file in listing.files}
        self.ids = frozenset(self._missing)
        self._entries: dict[str, Entry] = {}  # by id
        self._root = ""  # of the partial tree
        self._lock = threading.Lock()
        self.stop = threading.Event()  # ends `reuse` early

    def missing(self) -> dict[str, HubFile]:
        """By id. Does not block."""
        return self._missing.copy()

    def missing_bytes(self) -> int:
        return sum(file.size for file in self.missing().values())

    def reuse(self, root: str) -> None:
        """Takes the files of a tree in the store whose content has a checksum of the listing."""
        with self._lock, suppress(Missing), self._store.using(root) as tree:
            ids = {file.checksum: id for id, file in self._missing.items()}
            kinds = {(file.size, bool(file.sha256)) for file in self._missing.values()}
            found: dict[str, Entry] = {}
            for entry in tree.entries:
                checksums = [self._checksum(entry, is_lfs) for is_lfs in (True, False) if (entry.size, is_lfs) in kinds]
                if self.stop.is_set():
                    return
                matches = {ids[checksum]: entry for checksum in checksums if checksum in ids}
                if checksums and entry.size and not matches and not self._store.is_sound(entry.object):
                    self._store.lose([entry.object])  # otherwise the store would keep it in place of the download
                found |= matches
            self._keep(found, {})

    def take(self, folder: Path) -> None:
        """Moves the finished downloads from a folder into the store."""
        with self._lock:
            scanned = scan(folder)
            found = {entry.path.decode(): entry for entry in scanned.tree.entries}
            self._keep(found, scanned.files)
            for id in found:
                (folder / id).unlink()

    def complete(self) -> str:
        """Stores the input's tree in place of the partial one, and returns its root. Raises BadTree and Missing."""
        with self._lock:
            paths = {self._listing.path_in_input(file): self._entries[file.id] for file in self._listing.files}
            tree = self._add(paths, {})
            self._root = ""
        self.drop_earlier_partial_trees()
        return tree.root

    def drop_earlier_partial_trees(self) -> None:
        for entry in self._store.cached.of_key(self._partial.key):
            if entry.root != self._root:
                self._drop(entry)

    def _keep(self, found: Mapping[str, Entry], sources: Mapping[str, Path]) -> None:
        if not found:
            return
        previous = self._root
        self._root = self._add({**self._entries, **found}, sources).root
        self._store.cached.use(self._cache_entry(self._root))
        if previous not in ("", self._root):
            self._drop(self._cache_entry(previous))
        self._entries.update(found)
        self._missing = {id: file for id, file in self._missing.items() if id not in found}

    def _add(self, entries: Mapping[str, Entry], sources: Mapping[str, Path]) -> Tree:
        tree = tree_of(entry._replace(path=path.encode(), mode=MODE) for path, entry in entries.items())
        try:
            self._store.add(tree, sources, link=True)
        except KeyError:
            raise Missing("a file that was already stored is damaged on this disk") from None
        return tree

    def _cache_entry(self, root: str) -> CacheEntry:
        return CacheEntry(self._partial.key, root, b"", self._partial.label, self._partial.shared)

    def _drop(self, entry: CacheEntry) -> None:
        self._store.cached.remove(entry)
        self._store.drop(entry.root)

    def _checksum(self, entry: Entry, is_lfs: bool) -> str:
        """Empty if the content cannot be read."""
        try:
            return checksum_of(self._chunks(entry), entry.size, is_lfs=is_lfs)
        except OSError:
            return ""

    def _chunks(self, entry: Entry) -> Iterator[bytes]:
        for offset in range(0, entry.size, CHUNK_BYTES):
            if self.stop.is_set():
                return
            yield self._store.read_object(entry.object, min(CHUNK_BYTES, entry.size - offset), offset)
