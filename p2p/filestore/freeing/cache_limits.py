"""Keeps a node's caches within `files.cache_disk_share`, and shrinks them when space is short. Blocks.

The caches are the entries of `tree_cache` and the folders of `package_caches`. The least recently used part is deleted
first, and nothing that a job uses.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Collection
from contextlib import suppress
from functools import partial

from config.settings import FileSettings
from coordination.space import node_plan
from coordination.space.amounts import NOTHING, Space, of_tree, total
from p2p.filestore.freeing.cleaner import ASK_AT_ONCE, NO_LEADER
from p2p.filestore.freeing.package_caches import Deletable, PackageCaches
from p2p.filestore.storing.cache_entries import CacheEntry
from p2p.filestore.storing.store import Missing, Store
from p2p.system import disk_space

RECENT_SECONDS = 60.0  # the limit spares what was used within this time, so that a sweep builds its environment once
SCRIPT_SECONDS = 3600.0  # the environment of a script is deleted after this long, if no process uses it
ROUNDS = 3  # a tree and a package cache may share files, which count only when one of the two is gone


class CacheLimits:
    """`needed` queries the leader for the trees that jobs or names need, and raises one of `NO_LEADER` without one."""

    def __init__(
        self,
        store: Store,
        settings: FileSettings,
        needed: Callable[[Collection[str]], set[str]],
        reserve_bytes: int = 0,
        *,
        packages: PackageCaches | None,
        knows_jobs: Callable[[], bool],
    ) -> None:
        self._store, self._settings, self._needed, self._reserve = store, settings, needed, reserve_bytes
        self._lock = threading.Lock()
        self._sizes: dict[str, Space] = {}  # by root: the space that no more recently used entry has
        self._package_space = NOTHING
        self.limit_bytes = int(disk_space.usage(store.folder).total * settings.cache_disk_share)
        self._packages = packages
        self._knows_jobs = knows_jobs

    @property
    def used_bytes(self) -> int:
        return self._used().bytes

    def _used(self) -> Space:
        """Does not block. Trees that were added since the last measurement count in full."""
        trees = filter(None, map(self._store.find, self._store.cached.roots()))
        return self._package_space + total(self._sizes.get(held.root, held.space) for held in trees)

    def trim(self) -> None:
        """Applies the limit, and gives way if the disk or the store is nearly full."""
        self.limit_bytes = int(disk_space.usage(self._store.folder).total * self._settings.cache_disk_share)

        def lacking() -> Space:
            disk = disk_space.measure(self._store.folder)
            return node_plan.cache_excess(disk, self._used(), limit_bytes=self.limit_bytes, reserve_bytes=self._reserve)

        self._shrink(lacking, recent_seconds=RECENT_SECONDS, script_seconds=SCRIPT_SECONDS)

    def clean(self, free_bytes: float = math.inf) -> int:
        """Deletes the unused environments of scripts, and then others until this much of the disk is free. Returns the
        bytes by which the caches have shrunk."""
        return self._shrink(partial(self._short_of, free_bytes))

    def free(self, lacking: Callable[[], Space]) -> None:
        """Deletes until nothing is `lacking`, unless the caches are too small for that."""
        if (size := lacking()) and not size - self._used():
            self._shrink(lacking)

    def _short_of(self, free_bytes: float) -> Space:
        return Space(int(min(free_bytes, 1 << 62) - disk_space.usage(self._store.folder).free))

    def _shrink(self, lacking: Callable[[], Space], *, recent_seconds: float = 0.0, script_seconds: float = 0.0) -> int:
        with self._lock:
            parts = self._measure()
            before = self.used_bytes
            if not self._knows_jobs():
                return 0
            if self._packages is not None and self._packages.delete_script_environments(script_seconds):
                parts = self._measure()
            for _ in range(ROUNDS):
                if not self._delete(parts, lacking(), time.time() - recent_seconds):
                    break
                self._store.sweep()
                parts = self._measure()
            return max(before - self.used_bytes, 0)

    def _delete(self, parts: Collection[Deletable], size: Space, used_before: float) -> bool:
        """Deletes parts of this total size, least recently used first. Returns whether it deleted any."""
        surplus, deleted = len(parts) - node_plan.MOST_CACHE_ENTRIES, 0
        for part in node_plan.cache_order(parts, used_before):
            if not size and deleted >= surplus:
                break
            with suppress(OSError, *NO_LEADER):
                if part.delete():
                    size, deleted = size - part.size, deleted + 1
        return deleted > 0

    def _measure(self) -> list[Deletable]:
        packages = self._packages.measure() if self._packages is not None else []
        self._package_space = total(cache.size for cache in packages)
        cached, since = self._store.cached, time.monotonic()
        in_use = {root for roots in cached.in_use for root in roots()}
        entries = sorted(cached.by_id().values(), key=lambda entry: (entry.root not in in_use, -entry.used_at))
        self._measure_trees(list(dict.fromkeys(entry.root for entry in entries)))
        unused = [entry for entry in entries if entry.root not in in_use]
        verdicts = _Verdicts([entry.root for entry in reversed(unused)], self._needed)
        sizes = dict(self._sizes)  # a tree counts for its most recently used entry
        evict = partial(self._evict, verdicts=verdicts, idle_since=since)
        return packages + [
            Deletable(tree.used_at, sizes.pop(tree.root, NOTHING), partial(evict, tree)) for tree in unused
        ]

    def _measure_trees(self, roots: list[str]) -> None:
        if roots == list(self._sizes):
            return
        seen, sizes = set[str](), dict.fromkeys(roots, NOTHING)
        for root in roots:
            with suppress(Missing):
                new = self._store.object_bytes(self._store.tree(root))
                own = [size for id, size in new.items() if id not in seen]
                sizes[root] = of_tree(sum(own), len(own))
                seen.update(new)
        self._sizes = sizes

    def _evict(self, entry: CacheEntry, *, verdicts: _Verdicts, idle_since: float) -> bool:
        """The tree stays if a job or a name has the same content."""
        held = self._store.find(entry.root)
        is_needed = held is not None and verdicts.is_needed(entry.root)
        if not self._store.cached.evict(entry, idle_since=idle_since):
            return False
        if held is not None and not is_needed:
            self._store.drop(entry.root, unused_since=held.used_at)
        return True


class _Verdicts:
    """Asks the leader about `roots` in pages, when the first of a page is due. After a failure it asks no more."""

    def __init__(self, roots: list[str], needed: Callable[[Collection[str]], set[str]]) -> None:
        self._waiting, self._ask = roots, needed
        self._is_needed: dict[str, bool] = {}
        self._failure: Exception | None = None

    def is_needed(self, root: str) -> bool:
        while root not in self._is_needed:
            if self._failure is not None:
                raise self._failure
            page, self._waiting = self._waiting[:ASK_AT_ONCE], self._waiting[ASK_AT_ONCE:]
            try:
                needed = self._ask(page)
                self._is_needed |= {digest: digest in needed for digest in page}
            except NO_LEADER as error:
                self._failure = error
        return self._is_needed[root]
