"""Keeps the node's own files from filling the disk that its running jobs and its journal need. Blocks.

Room is made for the next save of each job before it begins. For a write that was not foreseen, it is made as soon as
the free space is seen to fall near the reserve. What is cheapest to lose goes first:

1. Caches, unneeded trees, and the folders of finished attempts.
2. Copies of files that a running job still has, which become `loans`.
3. Large trees that another node has.
4. Only when the disk is about to be full: spare snapshots, and the only copies of the running jobs' own.
"""

from __future__ import annotations

import logging
import math
import shutil
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Protocol

from coordination.http.link import Address
from p2p.filestore.keeper import Keeper, size_text
from p2p.filestore.loans import LARGE_BYTES
from p2p.filestore.store import Missing, Store
from p2p.transfer.download import Unavailable, fetch_tree

log = logging.getLogger(__name__)

MARGIN_SHARE, MARGIN_BYTES = 0.05, 4 << 30  # the smaller is kept free for what a program writes while room is made
BUSY_SECONDS, CALM_SECONDS = 0.1, 1.0  # between looks at the disk
CALM_BYTES = 20 << 30  # with this much to spare, no program can fill the disk between two looks
WRITE_BYTES = 2 << 20  # when this much less is free, something is writing
FUTILE_SHARE = 0.05  # of the time is spent on trying again, while not enough room can be made


class Tenant(Protocol):
    """A running attempt (`p2p.worker.agent.own_copies`)."""

    @property
    def expected_bytes(self) -> int: ...

    def trim(self) -> None: ...
    def lend(self) -> bool: ...
    def give_up(self, lacking: int) -> None: ...


class JobRoom:
    """`holders` lists the nodes that stay and may have a tree, other than the given ones. The worker sets `tenants`,
    and `lenders`, which are the folders of its attempts."""

    def __init__(
        self, store: Store, keeper: Keeper, holders: Callable[[str, Collection[str]], Sequence[Address]], reserve: int
    ) -> None:
        self._store, self._keeper, self._holders, self._reserve = store, keeper, holders, reserve
        self.tenants: Sequence[Tenant] = ()
        self.lenders: Collection[str] | None = None
        self.gave_way_at = -math.inf  # when a loan was last ended for its space
        self._lock = threading.Lock()
        self._most_free = 0  # since room was last made
        self._pinned: dict[str, int] = {}  # for the loan of each deleted file: the most that was free since
        self._retry_at, self._delay = 0.0, BUSY_SECONDS

    def look(self) -> float:
        """Does what cannot wait for a leader or another node. Returns the seconds until the next look."""
        store, free = self._store, shutil.disk_usage(self._store.folder).free
        self._keeper.for_jobs = expected = sum(tenant.expected_bytes for tenant in self.tenants)
        self._most_free = max(free, self._most_free)
        deleted = store.loans.deleted()
        self._retry_at = 0.0 if deleted.keys() - self._pinned.keys() else self._retry_at
        self._pinned = {id: max(now, self._pinned.get(id, 0)) for id, now in deleted.items()}
        wanted = self._reserve + max(expected, LARGE_BYTES)
        in_the_way = [id for id, now in deleted.items() if now < min(wanted, self._pinned[id] - WRITE_BYTES)]
        self.gave_way_at = time.monotonic() if in_the_way else self.gave_way_at
        store.recall([*store.loans.changed(), *in_the_way])
        self._delay = BUSY_SECONDS if min([free, *deleted.values()]) - wanted < CALM_BYTES else CALM_SECONDS
        return self._delay

    def tidy(self) -> float:
        """Makes room if it is needed. It runs beside `look`, and returns the same."""
        for tenant in self.tenants:
            tenant.trim()
        self._relieve()
        return self._delay

    def _relieve(self) -> None:
        disk, began = shutil.disk_usage(self._store.folder), time.monotonic()
        margin = min(int(disk.total * MARGIN_SHARE), MARGIN_BYTES)
        is_falling = self._most_free - disk.free >= WRITE_BYTES
        if not is_falling and (self._keeper.for_jobs < LARGE_BYTES or began < self._retry_at):
            return
        self._most_free = disk.free
        if not self.make(margin if is_falling else 0, [tenant.lend for tenant in self.tenants]):
            self._retry_at = began + max((time.monotonic() - began) / FUTILE_SHARE, CALM_SECONDS)
            rest = self._keeper.for_jobs  # of a save, which may use half of the reserve
            least = self._reserve // 2 + rest if rest else self._reserve + margin
            last_resorts = [self._keeper.free_spare, *(tenant.give_up for tenant in self.tenants)] if is_falling else []
            for free in last_resorts:
                if (lacking := least - shutil.disk_usage(self._store.folder).free) > 0:
                    free(lacking)

    def make(self, size: int, lenders: Iterable[Callable[[], bool]] = ()) -> bool:
        """Deletes what no user loses until `size` bytes fit, and the jobs' next saves. Returns whether they do."""
        store, keeper = self._store, self._keeper

        def wanted() -> int:
            return self._reserve + max(size, keeper.for_jobs) + keeper.coming_bytes()

        def lacking() -> int:
            return wanted() - shutil.disk_usage(store.folder).free

        def steps() -> Iterable[Callable[[], object]]:
            yield lambda: keeper.free_unneeded(lacking())
            for lend in lenders:
                yield partial(_sweep_after, lend, store)
            pinning = {root for id, loan in store.loans.all().items() if id in self._pinned for root in loan.roots}
            for held in sorted(store.held(), key=lambda held: (held.root not in pinning, held.used_at)):
                if held.size >= LARGE_BYTES and (held.root in pinning or self.has_own_files(held.root)):
                    yield partial(_sweep_after, partial(self.give_up, held.root), store)

        with self._lock:
            for step in steps() if lacking() > 0 else ():
                step()
                if lacking() <= 0:
                    break
            return lacking() <= 0

    def has_own_files(self, root: str) -> bool:
        """Whether dropping a tree may free much. A job may have mounted a tree that has a folder."""
        with suppress(Missing):
            own = (entry.size for entry in self._store.tree(root).entries if entry.object not in self._store.loans)
            return sum(own) >= LARGE_BYTES and not (self._store.folders / root).exists()
        return False

    def give_up(self, root: str, apart_from: Collection[str] = ()) -> bool:
        """Drops a tree if another node confirms that it has it. Returns whether the tree is gone."""
        if (held := self._store.find(root)) is None:
            return True
        addresses = self._holders(root, apart_from)
        if not addresses or not self._store.drop_if(root, partial(_is_at, addresses, root)):
            return False
        log.info("files %s (%s) are left to other nodes, to make room for jobs", root[:12], size_text(held.size))
        return True

    def settle_loans(self) -> None:
        """Copies the files that finished attempts have lent, if they fit. Their folders do not last."""
        self._store.recall(self._store.loans.changed())
        for loan in self._store.loans.all().values():
            if (
                self.lenders is not None
                and loan.lender not in self.lenders
                and loan.entry.size < self._keeper.free_bytes()
            ):
                with suppress(Missing, OSError):
                    self._store.own(loan.entry)


def _sweep_after(step: Callable[[], bool], store: Store) -> None:
    if step():
        store.sweep()


def _is_at(addresses: Sequence[Address], root: str) -> bool:
    try:
        fetch_tree(root, addresses)
    except Unavailable:
        return False
    return True
