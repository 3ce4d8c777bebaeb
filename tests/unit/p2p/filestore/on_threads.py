"""A store with a thread pool, for tests that need no node."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from config.settings import FileSettings
from coordination.errors import Refused
from coordination.leader.files.cached_trees import CacheReport, CacheRequest, CacheTurn
from coordination.leader.files.holders import FileHolders
from p2p.filestore.reporting.cache_reports import CacheReports
from p2p.filestore.storing.store import Store
from p2p.transfer.download import Unavailable
from p2p.transfer.tree import Tree


class CacheLeader:
    """The leader's side of the cache of trees, for the `FilesOnThreads` in `nodes`. Its clock stands still."""

    def __init__(self) -> None:
        self.nodes: dict[str, FilesOnThreads] = {}
        self.files, self.leaders_seen, self.now_ms = FileHolders(), 1, 0
        self.refusal: Refused | None = None
        self.expected: Collection[str] = ()  # the nodes whose reports a new leader waits for
        self.asked = asyncio.Queue[CacheRequest]()

    def change(self) -> None:
        self.files, self.leaders_seen = FileHolders(), self.leaders_seen + 1

    async def report_cache(self, report: CacheReport) -> bool:
        if self.refusal is not None:
            raise self.refusal
        return self.files.cached.report(report)

    async def cache_turn(self, request: CacheRequest) -> CacheTurn:
        self.asked.put_nowait(request)
        if self.refusal is not None:
            raise self.refusal
        return self.files.cached.turn(request, self.files.away, self.now_ms, self.expected)


class FilesOnThreads:
    """The subset of `NodeFiles` that its callers use."""

    def __init__(self, folder: Path, leader: CacheLeader | None = None, node: str = "n") -> None:
        self.store, self.leader, self.node = Store(folder), leader or CacheLeader(), node
        self.leader.nodes[node] = self
        self.cache_reports = CacheReports(self.store, self.leader, node)
        self._threads = ThreadPoolExecutor(8)
        self.settings = FileSettings()
        self.errands: Any = None  # serves the `ask` of other nodes
        self.fetches = SimpleNamespace(left={}, end_unwanted=lambda root: None)
        self.make_room: Callable[[int], None] = lambda size: None
        self.room = SimpleNamespace(free_for_jobs=lambda files: None)
        self.on_change = self.on_cached = lambda: None

    async def run(self, work: Callable[..., Any], *arguments: Any) -> Any:
        return await asyncio.get_running_loop().run_in_executor(self._threads, work, *arguments)

    def others(self) -> list[str]:
        return [node for node in self.leader.nodes if node != self.node]

    def fastest_first(self, nodes: Iterable[str]) -> list[str]:
        return list(nodes)

    async def ask(self, node: str, path: str, body: bytes) -> Any:
        return await self.leader.nodes[node].errands.poll(*json.loads(body))

    def addresses(self, nodes: Iterable[str]) -> list[str]:
        return [node for node in nodes if node in self.leader.nodes]

    async def is_on_a_node(self, root: str) -> bool:
        return any(files.store.has(root) for files in self.leader.nodes.values())

    async def listed_anywhere(self, root: str) -> Tree:
        return next(files.store.tree(root) for files in self.leader.nodes.values() if files.store.has(root))

    async def ensure(self, root: str, *, hints: Collection[str] = ()) -> None:
        for source in (self.store, *(self.leader.nodes[node].store for node in (*hints, *self.others()))):
            if source.has(root):
                tree = source.tree(root)
                objects = {entry.object: source.object_path(entry.object) for entry in tree.entries if entry.is_file}
                await self.run(lambda: self.store.add(tree, objects, link=False))  # noqa: B023 - awaited here
                return
        raise Unavailable(f"no node has the files {root[:12]}")

    def stop(self) -> None:
        self._threads.shutdown()
