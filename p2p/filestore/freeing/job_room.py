"""Keeps the node's own files from filling the disk that its running jobs and its journal need. Blocks.

The size of a job's next save is an estimate, so it only frees what no user loses: caches, unneeded trees, folders of
finished attempts, and the job's own snapshots where its files or another node can stand in. The rest goes only while
something is seen to write, and the free space is near the reserve:

1. Deleted files that are still lent, and copies of files that a job still has, which become `loans`.
2. Large trees of which another node has a real copy. The leader repairs them elsewhere, so they also go before the
   next save of a program that has saved repeatedly. A tree stays if it has arrived or been used since the oldest
   attempt here began: that attempt may rely on it, or the leader may have found no other place for it.
3. Below the reserve: spare snapshots, and the only copies of the running jobs' own. A learned quota may be wrong, so it
   takes an only copy only from a job that is being retried.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from itertools import takewhile
from typing import Protocol

from coordination.http.link import Address, Link, LinkBroken, LinkRefused
from coordination.space import node_plan
from coordination.space.amounts import Disk, Space
from p2p.filestore.freeing.cleaner import StoreCleaner, size_text
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import Missing, Store
from p2p.system import disk_space
from p2p.transfer.tree import MAX_BYTES

log = logging.getLogger(__name__)

KEPT = "X-P2P-Kept"  # with the list of a tree, unless it relies on loans or is being given up; see `_is_at`
MARGIN_SHARE, MARGIN_BYTES = 0.05, 4 << 30  # the smaller is kept free for what a program writes while room is made
BUSY_SECONDS, CALM_SECONDS = 0.1, 1.0  # between looks at the disk
CALM_BYTES = 20 << 30  # with this much to spare, no program can fill the disk between two looks
WRITE_BYTES = 2 << 20  # when this much less is free, something is writing
FUTILE_SHARE = 0.05  # of the time is spent on trying again, while not enough room can be made


class Tenant(Protocol):
    """A running attempt (`p2p.worker.snapshots.snapshot_copies`)."""

    @property
    def expected_bytes(self) -> int: ...

    @property
    def save_bytes(self) -> int: ...

    @property
    def is_retry(self) -> bool: ...

    @property
    def saves_repeatedly(self) -> bool: ...

    def trim(self, *, is_short: bool) -> None: ...
    def lend(self) -> bool: ...
    def give_up(self) -> bool: ...


class DeletableFolders(Protocol):
    """The folders of finished attempts that may be deleted (`p2p.worker.disk.disk_guard`)."""

    def size(self) -> int: ...
    def estimate(self, other_bytes: int) -> int: ...
    def delete(self, disk: Disk, wanted_free: Space, reserve_bytes: int) -> int: ...


class JobRoom:
    """`holders` lists the nodes that stay and may have a tree, other than the given ones. The worker sets `tenants`,
    `finished`, `jobs_since`, and `lenders`, which are the folders of its attempts."""

    def __init__(
        self,
        store: Store,
        cleaner: StoreCleaner,
        holders: Callable[[str, Collection[str]], Sequence[Address]],
        reserve: int,
    ) -> None:
        self._store, self._cleaner, self._holders, self._reserve = store, cleaner, holders, reserve
        self.tenants: Sequence[Tenant] = ()
        self.finished: DeletableFolders | None = None
        self.lenders: Collection[str] | None = None
        self.jobs_since = 0.0  # unix seconds; none of the node's attempts began earlier
        self.gave_way_at = -math.inf  # when a loan was last ended for its space
        self._lock = threading.Lock()
        self._deleting_folders = threading.Lock()
        self._most_free = self._most_unclaimed = 0  # since `tidy` last saw a write
        self._pinned: dict[str, int] = {}  # for the loan of each deleted file: the most that was free since
        self._margin = self._planned_free = 0  # for an unforeseen write; and what the next saves will leave
        self._learned_total: int | None = None  # when `tidy` last looked
        self._retry_at, self._delay = 0.0, BUSY_SECONDS

    def _free(self, *, learned: bool = True) -> int:
        return disk_space.usage(self._store.folder, learned=learned).free

    def _lacking(self, size: int) -> int:
        return self._reserve + size + self._cleaner.coming_bytes() - self._free()

    def expect_saves(self) -> int:
        """Sets the room for the jobs' next saves aside, and returns its size."""
        expected = sum(tenant.expected_bytes for tenant in self.tenants)
        if expected != self._cleaner.for_jobs:
            self._planned_free = 0
        self._cleaner.for_jobs = expected
        return expected

    def look(self) -> float:
        """Does what cannot wait for a leader or another node. Returns the seconds until the next look."""
        expected = self.expect_saves()
        disk = disk_space.usage(self._store.folder)
        unclaimed = disk.free - self._cleaner.coming_bytes()
        # The jobs' files are scanned less often than the disk, so a save in progress must not count twice.
        self._planned_free = max(unclaimed - expected, self._planned_free)
        is_foreseen = self._reserve <= self._planned_free <= unclaimed + WRITE_BYTES
        self._margin = 0 if is_foreseen else min(int(disk.total * MARGIN_SHARE), MARGIN_BYTES)
        deleted, least = self._store.loans.deleted(), self._reserve + self._margin
        self._retry_at = 0.0 if deleted.keys() - self._pinned.keys() else self._retry_at
        self._pinned = {id: max(free, self._pinned.get(id, 0)) for id, free in deleted.items()}
        in_the_way = [id for id, free in deleted.items() if free < min(least, self._pinned[id] - WRITE_BYTES)]
        self.gave_way_at = time.monotonic() if in_the_way else self.gave_way_at
        self._store.recall([*self._store.loans.changed(), *in_the_way])
        self._delay = BUSY_SECONDS if min([disk.free, *deleted.values()]) - expected < CALM_BYTES else CALM_SECONDS
        return self._delay

    def tidy(self) -> float:
        """Makes room if it is needed. It runs beside `look`, and returns the same."""
        began, expected = time.monotonic(), self._cleaner.for_jobs
        if is_writing := self._sees_write():
            expected = max(expected, self._margin)
        is_short = expected >= WRITE_BYTES and self._lacking(expected) > 0
        if is_due := is_short and (is_writing or began >= self._retry_at):
            self._cleaner.free_unneeded(self._lacking(expected))
        for tenant in self.tenants:
            tenant.trim(is_short=is_short and self._lacking(expected) > 0)
        if is_due:
            if repeated := sum(tenant.expected_bytes for tenant in self.tenants if tenant.saves_repeatedly):
                self.make(repeated, ())
            self._retry_at = began + max((time.monotonic() - began) / FUTILE_SHARE, CALM_SECONDS)
        if is_writing and not self.make(self._margin, [tenant.lend for tenant in self.tenants]):
            if self._free() < self._reserve:
                self._cleaner.free_spare(self._reserve - self._free())
            for tenant in self.tenants:
                while self._free(learned=tenant.is_retry) < self._reserve and tenant.give_up():
                    self._store.sweep()
        return self._delay

    def _sees_write(self) -> bool:
        """Whether space was taken by something other than this node's downloads, which have their room."""
        disk = disk_space.usage(self._store.folder)
        free = disk.free
        learned_total = disk.total if disk.is_learned else None
        if learned_total != self._learned_total:  # less is free, although nothing was written
            self._learned_total = learned_total
            self._most_free = 0
        unclaimed = free - self._cleaner.coming_bytes()
        if is_writing := min(self._most_free - free, self._most_unclaimed - unclaimed) >= WRITE_BYTES:
            self._most_free = self._most_unclaimed = 0
        self._most_free = max(free, self._most_free)
        self._most_unclaimed = max(unclaimed, self._most_unclaimed) if unclaimed == free else unclaimed
        return is_writing

    def make(self, size: int, lenders: Iterable[Callable[[], bool]]) -> bool:
        """Frees space for `size` bytes that are about to be written, and loses no tree. Returns whether they fit."""

        def steps() -> Iterable[Callable[[], bool]]:
            yield from lenders
            large = [held for held in self._store.held() if held.data_bytes >= LARGE_BYTES]
            for held in sorted(large, key=lambda held: held.used_at):
                if held.used_at < self.jobs_since and self.has_own_files(held.root):
                    yield partial(self.give_up, held.root, unused_since=held.used_at)

        with self._lock:
            if (lacking := self._lacking(size)) > 0:
                self._cleaner.free_unneeded(lacking)
            for step in takewhile(lambda _: self._lacking(size) > 0, steps() if lacking > 0 else ()):
                if step():
                    self._store.sweep()
            return self._lacking(size) <= 0

    def free_folders(self, wanted_free: Space) -> None:
        """Deletes the folders of finished attempts until this much is free (`node_plan.lack_for_folders`)."""
        with self._deleting_folders:
            disk = disk_space.measure(self._store.folder)
            if self.finished is None or not wanted_free - disk.free:
                return
            if deleted := self.finished.delete(disk, wanted_free, self._reserve):
                resource = "space" if wanted_free.bytes > disk.free.bytes else "inodes"
                log.warning(
                    "the disk is short of %s, so %d folders of finished attempts were deleted", resource, deleted
                )

    def free_for_jobs(self, files: int = 0) -> None:
        """Deletes the folders of finished attempts for the running jobs, and for one with this many input files."""
        self.free_folders(node_plan.free_for_jobs(disk_space.measure(self._store.folder), self._reserve, files))

    def attainable_bytes(self, cache_bytes: int) -> int:
        """The room that this node could make for a job's files. It counts all trees and caches, although some are
        needed, so it errs towards trying the node. That includes an earlier snapshot of the job, whose unchanged files
        take no further space."""
        share = self._cleaner.share_bytes()
        room = self._cleaner.free_bytes() + self._store.used_bytes + cache_bytes
        if room < share and self.finished is not None:
            room += self.finished.estimate(room)
        return min(room, share)

    def has_own_files(self, root: str) -> bool:
        """Whether dropping a tree may free much. A job may have mounted a tree that has a folder."""
        with suppress(Missing):
            sizes = self._store.object_bytes(self._store.tree(root))
            own = (size for id, size in sizes.items() if id not in self._store.loans)
            return sum(own) >= LARGE_BYTES and not (self._store.folders / root).exists()
        return False

    def give_up(self, root: str, apart_from: Collection[str] = (), unused_since: float = math.inf) -> bool:
        """Drops a tree if another node confirms that it has a real copy. Returns whether the tree is gone."""
        if (held := self._store.find(root)) is None:
            return True
        addresses = self._holders(root, apart_from)
        if not addresses or not self._store.drop_if(root, partial(_is_at, addresses, root), unused_since):
            return False
        log.info("files %s (%s) are left to other nodes, to make room for jobs", root[:12], size_text(held.data_bytes))
        return True

    def settle_loans(self) -> None:
        """Copies the files that finished attempts have lent, if they fit. Their folders do not last."""
        self._store.recall(self._store.loans.changed())
        for loan in self._store.loans.all().values():
            is_orphan = self.lenders is not None and loan.lender not in self.lenders
            if is_orphan and self._store.data_bytes(loan.entry) < self._cleaner.free_bytes():
                with suppress(Missing, OSError):
                    self._store.own(loan.entry)


def _is_at(addresses: Sequence[Address], root: str) -> bool:
    """`KEPT` in the request makes the node look on its disk first."""
    for address in addresses:
        asking = replace(address, headers={**address.headers, KEPT: "?"})
        with suppress(LinkBroken, LinkRefused), closing(Link(asking)) as link, link.get(f"/trees/{root}") as response:
            response.read(MAX_BYTES)  # the link treats an unread response as broken
            if response.getheader(KEPT) is not None:
                return True
    return False
