"""Reports this node's cache entries to the leader: all of them to a new leader, and then only changes."""

from __future__ import annotations

import asyncio
from typing import Protocol

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.files.cached_trees import MAKES, CacheReport, CacheRequest, CacheTurn, ListedCacheEntry
from p2p.filestore.storing.store import Store

MOST_AT_ONCE = 100  # entries per report; at most 3 MB


class CacheReportReceiver(Protocol):
    @property
    def leaders_seen(self) -> int: ...

    async def report_cache(self, report: CacheReport) -> bool: ...
    async def cache_turn(self, request: CacheRequest) -> CacheTurn: ...


class CacheReports:
    def __init__(self, store: Store, leader: CacheReportReceiver, node: str) -> None:
        self._store, self._leader, self._node = store, leader, node
        self._lock = asyncio.Lock()
        self.making: set[str] = set()  # keys; a new leader must know of them before it has this node's report
        self._reported: dict[str, ListedCacheEntry] = {}
        self._reported_to: int | None = None  # the leader that has `_reported`
        self._state: tuple[int, int] | None = None  # of the cache at that time

    async def send(self) -> None:
        """Sends what the leader lacks. After a failure, the next call sends everything."""
        async with self._lock:
            leader, state = self._leader.leaders_seen, (self._store.cached.changes, self._store.losses)
            if (leader, state) == (self._reported_to, self._state):
                return
            listings, whole, self._reported_to = self._listings(), leader != self._reported_to, None
            try:
                if not await self._report(listings, {} if whole else self._reported, whole=whole):
                    return
            except (Refused, OutcomeUnknown):
                return
            self._reported, self._reported_to, self._state = listings, leader, state

    def _listings(self) -> dict[str, ListedCacheEntry]:
        return {
            id: ListedCacheEntry(id, entry.tags, entry.key, entry.root, entry.note)
            if entry.shared
            else ListedCacheEntry(id, entry.tags)
            for id, entry in sorted(self._store.cached.by_id().items(), key=lambda item: item[1].used_at)
            if self._store.has(entry.root)
        }

    async def _report(
        self, listings: dict[str, ListedCacheEntry], before: dict[str, ListedCacheEntry], *, whole: bool
    ) -> bool:
        for key in list(self.making) if whole else ():
            await self._leader.cache_turn(CacheRequest(self._node, key, MAKES))
        changed = tuple(listing for id, listing in listings.items() if before.get(id) != listing)
        lost = tuple(before.keys() - listings.keys())
        for at in range(0, max(len(changed), 1), MOST_AT_ONCE):
            report = CacheReport(self._node, whole and not at, changed[at : at + MOST_AT_ONCE], () if at else lost)
            if not await self._leader.report_cache(report):
                return False
        return True
