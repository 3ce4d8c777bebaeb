"""Builds the parts that free space on a node's disk. They run on threads, and query the leader through this module."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from typing import Protocol, TypeVar

from config.settings import FileSettings
from coordination.errors import Refused, in_words
from coordination.http.link import Address
from coordination.space.amounts import Space
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.filestore.backup.archive import BackupArchive
from p2p.filestore.freeing.cache_limits import CacheLimits
from p2p.filestore.freeing.cleaner import NO_LEADER, StoreCleaner
from p2p.filestore.freeing.eviction import evictable
from p2p.filestore.freeing.job_room import JobRoom
from p2p.filestore.freeing.job_use import JobUse
from p2p.filestore.freeing.package_caches import PackageCaches
from p2p.filestore.freeing.snapshot_space import SnapshotSpace
from p2p.filestore.leader_files import LeaderFiles
from p2p.filestore.peer_addresses import PeerAddresses
from p2p.filestore.storing.store import HeldTree, Store

T = TypeVar("T")
ANSWER_SECONDS = 20.0


class SpaceFiles(Protocol):
    """The part of `NodeFiles` that this module uses."""

    node: str
    store: Store
    settings: FileSettings
    leader: LeaderFiles
    peers: PeerAddresses
    archive: BackupArchive | None

    async def run(self, work: Callable[[], T]) -> T: ...
    def addresses(self, nodes: Iterable[str]) -> list[Address]: ...
    async def holders(self, root: str) -> list[str]: ...
    async def surplus(self, roots: Sequence[str], *, named: bool) -> set[str]: ...
    async def archived(self, roots: Sequence[str]) -> set[str]: ...


class FileSpace:
    def __init__(self, files: SpaceFiles, jobs: JobUse, packages: PackageCaches | None, reserve_bytes: int) -> None:
        """Must be called on the event loop. `reserve_bytes` of the disk are kept free for other uses."""
        self._files = files
        self._jobs = jobs
        self._event_loop = asyncio.get_running_loop()
        self.trim_due = asyncio.Event()  # the caches have outgrown their limit, or the leader needs a new measurement
        self.caches = CacheLimits(
            files.store,
            files.settings,
            self._needed_or_in_use,
            reserve_bytes,
            packages=packages,
            knows_jobs=jobs.is_known,
        )
        self.cleaner = StoreCleaner(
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
        self.room = JobRoom(files.store, self.cleaner, self._holders, reserve_bytes)

    def on_cached(self) -> None:
        if self.caches.used_bytes > self.caches.limit_bytes:
            self.trim_due.set()

    async def look(self, *, is_new_leader: bool) -> None:
        """Has the cleaner measure again for a new leader, and if the disk fills faster than its turns would notice."""
        if is_new_leader or await self._files.run(self.cleaner.has_news):
            self.trim_due.set()

    def _free_disk(self, wanted_free: Space) -> None:
        self._jobs.free_copies(wanted_free.bytes)
        self.room.free_folders(wanted_free)

    def _needed(self, roots: Collection[str]) -> set[str]:
        return self._from_thread(lambda: self._files.leader.needed_files(list(roots)))

    def _needed_or_in_use(self, roots: Collection[str]) -> set[str]:
        async def question() -> set[str]:
            return await self._files.leader.needed_files(list(roots)) | set(filter(self._jobs.is_in_use, roots))

        return self._from_thread(question)

    def _holders(self, root: str, apart_from: Collection[str]) -> Sequence[Address]:
        async def question() -> list[Address]:
            staying = self._files.peers.staying().difference(apart_from)
            return self._files.addresses(staying.intersection(await self._files.holders(root)))

        try:
            return self._from_thread(question)
        except NO_LEADER:
            return ()

    def _surplus(self, roots: Collection[str], named: bool) -> set[str]:
        return self._from_thread(lambda: self._files.surplus(list(roots), named=named))

    def _evictable(self) -> Iterable[HeldTree]:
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
