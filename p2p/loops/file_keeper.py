"""Deletes this node's unneeded files and fetches corrupt ones again. `Keeper` decides what may be deleted."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import TypeVar

from coordination.errors import Refused, in_words
from coordination.http.link import Address
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.filestore.cache_limits import CacheLimits
from p2p.filestore.eviction import evictable
from p2p.filestore.job_room import JobRoom
from p2p.filestore.keeper import NO_LEADER, Keeper
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.snapshot_space import SnapshotSpace
from p2p.filestore.store import Held
from p2p.loops.base import Loop

T = TypeVar("T")
INTERVAL_SECONDS = 300.0
ANSWER_SECONDS = 20.0


class FileKeeperLoop(Loop):
    name = "FileKeeperLoop"

    def __init__(self, files: NodeFiles, *, reserve_bytes: int) -> None:
        """Must be called on the event loop. `reserve_bytes` of the disk are kept free for other uses."""
        super().__init__(INTERVAL_SECONDS)
        self._files, self._event_loop = files, asyncio.get_running_loop()
        self._has_lacked = False
        self.caches = files.caches = CacheLimits(files.store, files.settings, self._needed_or_in_use, reserve_bytes)
        self.keeper = Keeper(
            files.store,
            files.settings,
            self._needed,
            reserve_bytes=reserve_bytes,
            free_disk=self._free_disk,
            free_caches=self.caches.free,
            surplus=self._surplus,
            evictable=self._evictable,
            snapshots=SnapshotSpace(
                files.store,
                old=lambda: self._from_thread(lambda: files.leader.old_snapshots(files.node)),
                give_up=lambda items: self._from_thread(lambda: files.leader.drop_snapshots(files.node, items)),
                needed=self._needed_or_in_use,
            ),
        )
        files.make_room, files.measure_space = self.keeper.make_room, self.keeper.free_bytes
        self._room = files.room = JobRoom(files.store, self.keeper, self._holders, reserve_bytes)
        files.on_cached = self._on_cached

    def _on_cached(self) -> None:
        if self.caches.used_bytes > self.caches.limit_bytes:
            self.poke()

    def _free_disk(self, size: int) -> None:
        self._files.free_disk(size)  # the worker sets it later
        self._room.free_folders(size)

    def _needed(self, roots: Collection[str]) -> set[str]:
        return self._from_thread(lambda: self._files.leader.needed_files(list(roots)))

    def _needed_or_in_use(self, roots: Collection[str]) -> set[str]:
        async def question() -> set[str]:
            return await self._files.leader.needed_files(list(roots)) | set(filter(self._files.old.is_in_use, roots))

        return self._from_thread(question)

    def _holders(self, root: str, apart_from: Collection[str]) -> Sequence[Address]:
        async def question() -> list[Address]:
            staying = self._files.peers.staying().keys() - apart_from
            return self._files.addresses(staying.intersection(await self._files.holders(root)))

        try:
            return self._from_thread(question)
        except NO_LEADER:
            return ()

    def _surplus(self, roots: Collection[str], named: bool) -> set[str]:
        return self._from_thread(lambda: self._files.surplus(list(roots), named=named))

    def _evictable(self) -> Iterable[Held]:
        archive = self._files.archive
        return evictable(self._files.store, archive, self._archived) if archive is not None else ()

    def _archived(self, roots: Collection[str]) -> set[str]:
        return self._from_thread(lambda: self._files.archived(list(roots)))

    def _from_thread(self, question: Callable[[], Awaitable[T]]) -> T:
        return asyncio.run_coroutine_threadsafe(self._ask(question), self._event_loop).result()

    async def _ask(self, question: Callable[[], Awaitable[T]]) -> T:
        try:
            async with asyncio.timeout(ANSWER_SECONDS):
                return await question()
        except NO_LEADER:
            raise
        except TRANSIENT_ERRORS as error:  # this node is the leader, and is overloaded or stopping
            raise Refused(503, in_words(error)) from None

    async def _report_lack(self) -> None:
        lacking = await self._files.run(self.keeper.lacking_bytes)
        if lacking or self._has_lacked:
            self._files.lacking_bytes, self._has_lacked = lacking, True
            self._files.on_change()

    async def turn(self) -> None:
        self.keeper.is_stopping = False
        try:
            self.stats["read_bytes"] += await self._files.run(self.keeper.read_on, self.interval_seconds)
            if await self._files.run(self._files.store.restore):
                self._files.on_change()
            for root in list(self._files.store.lost):
                self._files.store.lost.discard(root)
                self._files.fetch_soon(root)
            await self._files.run(self.caches.trim)
            await self._files.run(self._room.settle_loans)
            try:
                self.stats["deleted"] += await self._files.run(self.keeper.tidy)
                await self._report_lack()
            except NO_LEADER as error:
                self._failed(error)  # nothing is deleted without a leader
            await self._files.run(self.keeper.loosen)
        except asyncio.CancelledError:
            self.keeper.is_stopping = True
            raise
