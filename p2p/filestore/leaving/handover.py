"""Gives a leaving node's environments to a node that stays. Runs on the event loop.

Building one again takes minutes, and may give a job that resumes other versions of its packages. It is not lost work,
though, so a node stays only for a limited time, and not for an environment that no other node accepts.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Set
from typing import Any
from urllib.parse import quote

import msgpack

from coordination.http.link import LinkBroken, LinkRefused
from coordination.scheduling.copies import CopyNeed, Gap, StorageNodes, assess
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.cache_entries import CacheEntry
from p2p.system.tasks import cancel_all

log = logging.getLogger(__name__)

MOST_ENVIRONMENTS = 6  # the most recently used; the bytecode of a large one counts as another
MOST_ASKED = 3  # nodes
MOST_SECONDS = 300.0  # for all of them, since the machine may be rented


class Handover:
    """`on_idle` is called when a copy has finished."""

    def __init__(self, files: NodeFiles, on_idle: Callable[[], None]) -> None:
        self._files, self._on_idle = files, on_idle
        self._offered: dict[str, asyncio.Task[None]] = {}  # by root
        self._until = 0.0  # monotonic

    async def survey(self, staying: Set[str]) -> int:
        """Starts the next copy, and returns how many remain. The argument and errors are those of `Evacuation`."""
        entries = self._environments() if staying else []
        holders = await self._files.leader.holders([entry.root for entry in entries]) if entries else {}
        left = [entry for entry in entries if staying.isdisjoint(holders.get(entry.root, ()))]
        left = [entry for entry in left if entry.root not in self._offered or not self._offered[entry.root].done()]
        if left and left[0].root not in self._offered:
            self._until = self._until if self._offered else time.monotonic() + MOST_SECONDS
            offering = self._offer(left[0], self._files.targets.after_departure(staying))
            task = self._offered[left[0].root] = asyncio.create_task(offering, name="handover")
            task.add_done_callback(lambda _: self._on_idle())
        return len(left)

    def _environments(self) -> list[CacheEntry]:
        store = self._files.store
        entries = (
            cached for cached in store.cached.by_id().values() if cached.is_environment and store.has(cached.root)
        )
        return sorted(entries, key=lambda entry: -entry.used_at)[:MOST_ENVIRONMENTS]

    async def _offer(self, entry: CacheEntry, fleet: StorageNodes) -> None:
        path, why = f"/trees/cache?source={quote(self._files.node, safe='')}", ""
        asked: list[str] = []
        need = CopyNeed(1, Gap.COPIES)
        while len(asked) < MOST_ASKED and (targets := assess([self._files.node], need, fleet, asked).targets):
            asked.append(node := targets[0])
            try:
                while not (answer := await self._files.ask(node, path, msgpack.packb(entry[:6])))["why"]:
                    if answer["has"]:
                        return
                    if time.monotonic() >= self._until:
                        log.warning("leaving: the copy of the %s takes too long, and is not awaited", entry.label)
                        return
                why = f"{node}: {answer['why']}"
            except (LinkBroken, LinkRefused) as error:
                why = str(error)
        log.warning("leaving: no node takes the %s, so it will be built again (%s)", entry.label, why)

    async def stop(self) -> None:
        await cancel_all(self._offered.values())
        self._offered = {}


async def take(files: NodeFiles, entry: CacheEntry, source: str | None) -> dict[str, Any]:
    """The staying node's side. As `NodeFiles.hold`, and then the entry keeps the tree."""
    answer = await files.hold(entry.root, source)
    if answer["has"]:
        await files.run(files.store.cached.use, entry)
        files.on_change()
        await files.cache_reports.send()
    return answer
