"""Counts the trees that contain each object, so that a sweep reads only the trees that came or went since the last one.

The counts are only in memory. They are made again from all trees after a restart, and whenever they are in doubt.
"""

from __future__ import annotations

import threading
from array import array
from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Protocol

from p2p.transfer.incoming import Missing
from p2p.transfer.tree import BadTree, Tree, decode

BUCKETS = 1_024  # so that an insertion moves only a few kilobytes, even with millions of objects


class Trees(Protocol):
    """The part of `Store` that this module uses."""

    def tree(self, root: str) -> Tree: ...
    def objects(self) -> Iterator[tuple[str, int]]: ...


class References:
    """Any thread may note a change. The other methods block, and are for one thread at a time."""

    def __init__(self, store: Trees, roots: Callable[[], list[str]]) -> None:
        """`roots` lists all trees, including those that are not durable yet."""
        self._store = store
        self._roots = roots
        self._counts = _Counts()
        self._counted: set[str] = set()  # roots
        self._lock = threading.Lock()  # guards the notes below
        self._added: set[str] = set()
        self._dropped: dict[str, str] = {}  # roots, by the paths of their lists in the trash
        self._suspects: set[str] = set()  # includes every object that no tree contains
        self.needs_recount = True

    def note_added(self, root: str) -> None:
        with self._lock:
            self._added.add(root)

    def note_dropped(self, root: str, path: str) -> None:
        with self._lock:
            self._added.discard(root)
            self._dropped[path] = root

    def note_suspects(self, ids: Iterable[str]) -> None:
        """These objects may be in no tree."""
        with self._lock:
            self._suspects.update(ids)

    def require_recount(self) -> None:
        with self._lock:
            self.needs_recount = True

    def needs(self, path: str) -> bool:
        """Whether the next `update` reads this file."""
        return path in self._dropped

    def update(self) -> None:
        """Brings the counts up to date. Raises OSError."""
        with self._lock:
            added, self._added = self._added, set()
            dropped, self._dropped = self._dropped, {}
            needed_recount, self.needs_recount = self.needs_recount, False
        try:
            if not needed_recount and all(self._subtract(root, path) for path, root in dropped.items()):
                self._add(added - self._counted)
            else:
                self._count_all()
        except BaseException:
            self.require_recount()
            raise

    def take_unused(self) -> set[str]:
        """The objects that no tree contained at the last `update`. The caller notes those that it does not delete."""
        with self._lock:
            suspects, self._suspects = self._suspects, set()
        return {id for id in suspects if not self._counts.get(id)}

    def only_in(self, roots: Iterable[str]) -> set[str]:
        """The objects of these trees that no other tree contained at the last `update`."""
        uses: Counter[str] = Counter()
        for root in self._counted.intersection(roots):
            with suppress(Missing):
                uses.update(self._store.tree(root).object_sizes().keys())
        return {id for id, count in uses.items() if self._counts.get(id) == count}

    def _count_all(self) -> None:
        self._counts = _Counts()
        self._counted = set()
        self._add(self._roots())
        self.note_suspects([id for id, _ in self._store.objects() if not self._counts.get(id)])

    def _add(self, roots: Iterable[str]) -> None:
        for root in roots:
            with suppress(Missing):
                for id in self._store.tree(root).object_sizes():
                    self._counts.add(id, 1)
                self._counted.add(root)

    def _subtract(self, root: str, path: str) -> bool:
        """Returns False if the dropped tree's list is lost or damaged."""
        try:
            tree = decode(Path(path).read_bytes())
        except (OSError, BadTree):
            return False
        if tree.root != root:
            return False
        ids = tree.object_sizes()
        if root in self._counted:
            self._counted.remove(root)
            for id in ids:
                self._counts.add(id, -1)
        self.note_suspects(ids)
        return True


class _Counts:
    """A counter that takes 12 bytes for each id, where a dictionary takes 150. Ids with the same 64-bit hash share
    their count, which can only keep an object for longer."""

    def __init__(self) -> None:
        self._buckets: dict[int, tuple[array[int], array[int]]] = defaultdict(lambda: (array("q"), array("I")))

    def get(self, id: str) -> int:
        key = hash(id)
        keys, counts = self._buckets[key % BUCKETS]
        at = bisect_left(keys, key)
        return counts[at] if at < len(keys) and keys[at] == key else 0

    def add(self, id: str, change: int) -> None:
        key = hash(id)
        keys, counts = self._buckets[key % BUCKETS]
        at = bisect_left(keys, key)
        if at == len(keys) or keys[at] != key:
            keys.insert(at, key)
            counts.insert(at, 0)
        counts[at] += change
        if not counts[at]:
            del keys[at], counts[at]
