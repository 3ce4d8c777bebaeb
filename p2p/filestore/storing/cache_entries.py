"""The entries of a node's cache of trees (`tree_cache`), one file each. Thread-safe.

A file's mtime is the entry's last use. The files are not synced, since a lost entry is only made or fetched again.
"""

from __future__ import annotations

import os
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgpack

from p2p.transfer.content import digest_of

MOST_TAGS = 16  # per entry; the newest are kept


class CacheEntry(NamedTuple):
    key: str
    root: str
    note: bytes
    label: str
    shared: bool
    tags: tuple[str, ...] = ()
    used_at: float = 0.0  # unix seconds

    @property
    def id(self) -> str:
        return digest_of(msgpack.packb([self.key, self.root, self.note, self.shared])).hex()[:32]

    @property
    def is_environment(self) -> bool:
        return self.shared and self.label.startswith(("environment", "bytecode of environment"))


class CacheEntries:
    """The constructor, `use`, `remove` and `evict` block."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()  # guards the tables; never held during I/O
        self._writing = threading.Lock()
        self._by_key: dict[str, dict[str, CacheEntry]] = {}  # by id
        self._roots: Counter[str] = Counter()
        self._wanted: Counter[str] = Counter()  # keys that a caller is getting
        self._returned_at: dict[str, float] = {}  # by key; monotonic
        self.changes = 0  # of anything but the times of use
        self.in_use: list[Callable[[], Collection[str]]] = []  # each returns roots that must stay; may block
        folder.mkdir(mode=0o700, exist_ok=True)
        for file in folder.iterdir():
            self._load(file)

    def _load(self, file: Path) -> None:
        with suppress(ValueError, TypeError):
            entry = CacheEntry(*msgpack.unpackb(file.read_bytes(), use_list=False)[:6])
            if entry.id == file.name:
                self._put(file.name, entry._replace(used_at=file.stat().st_mtime))
                return
        file.unlink()  # partly written

    def has_root(self, root: str) -> bool:
        return root in self._roots

    def roots(self) -> list[str]:
        with self._lock:
            return list(self._roots)

    def of_key(self, key: str) -> list[CacheEntry]:
        """Most recently used first."""
        with self._lock:
            return sorted(self._by_key.get(key, {}).values(), key=lambda entry: -entry.used_at)

    def by_id(self) -> dict[str, CacheEntry]:
        with self._lock:
            return {id: entry for entries in self._by_key.values() for id, entry in entries.items()}

    def hold(self, key: str) -> None:
        """Protects a key's entries from eviction until `release`."""
        with self._lock:
            self._wanted[key] += 1

    def release(self, key: str) -> None:
        with self._lock:
            self._wanted -= Counter([key])
            if key in self._by_key:
                self._returned_at[key] = time.monotonic()

    def use(self, entry: CacheEntry) -> None:
        """Adds an entry, or marks it as used and adds its tags."""
        id = entry.id
        with self._writing:
            known = self._by_key.get(entry.key, {}).get(id)
            earlier = known.tags if known is not None else ()
            tags = (*earlier, *(tag for tag in entry.tags if tag not in earlier))[-MOST_TAGS:]
            self._put(id, entry._replace(tags=tags, used_at=time.time()))
            with suppress(OSError):  # on a full disk, the entry lasts until the node stops
                if known is not None and tags == earlier:
                    os.utime(self._folder / id)
                else:
                    (self._folder / id).write_bytes(msgpack.packb(entry._replace(tags=tags)[:6]))

    def _put(self, id: str, entry: CacheEntry) -> None:
        with self._lock:
            entries = self._by_key.setdefault(entry.key, {})
            if id not in entries:
                self._roots[entry.root] += 1
            if id not in entries or entries[id].tags != entry.tags:
                self.changes += 1
            entries[id] = entry

    def remove(self, entry: CacheEntry) -> None:
        self._remove(entry, lambda: True)

    def evict(self, entry: CacheEntry, *, idle_since: float) -> bool:
        """Removes an entry unless a caller is getting its key, or has got it since that monotonic time."""

        def is_idle() -> bool:
            return entry.key not in self._wanted and self._returned_at.get(entry.key, 0.0) < idle_since

        return self._remove(entry, is_idle)

    def _remove(self, entry: CacheEntry, may: Callable[[], bool]) -> bool:
        id = entry.id
        with self._writing:
            with self._lock:
                if not may() or self._by_key.get(entry.key, {}).pop(id, None) is None:
                    return False
                if not self._by_key[entry.key]:
                    del self._by_key[entry.key]
                    self._returned_at.pop(entry.key, None)
                self._roots[entry.root] -= 1
                if not self._roots[entry.root]:
                    del self._roots[entry.root]
                self.changes += 1
            (self._folder / id).unlink(missing_ok=True)
        return True
