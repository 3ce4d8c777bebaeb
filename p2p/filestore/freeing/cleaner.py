"""Deletes a node's unneeded trees as `coordination.space.node_plan` chooses, and scrubs the others. Blocks.

The leader reports which trees a name, job or array needs. Other trees, and surplus copies, are deleted after
`keep_unused_hours`, or earlier in LRU order when space is short. A surplus copy of a named tree is deleted only for
space, because a user may have placed it here on purpose. Three rules take precedence:

- A tree used within the last hour stays, since its job may be about to be submitted.
- Nothing is deleted while no leader responds.
- Nothing is deleted in the first minute after a leader returns, since results may still be unreported.

While space is not short, each turn asks the leader about one page of the expired trees, and about more only while that
finds many to delete. The outputs of earlier jobs therefore do not burden an idle cluster.

Old snapshots are exempt from these waits (`snapshot_space`). When files do not fit, superseded snapshots are deleted
before anything else, and spare ones after everything else. Large trees must leave room for the next saves of the jobs
that run here (`job_room`).

Archived trees are only a cache, and are evicted for space even if they are needed (`eviction`). The entries of
`tree_cache` keep their trees until `cache_limits` evicts them.

All objects are read slowly once a week. Corrupt ones are deleted and fetched again. Packs of small objects are
loosened a few minutes after they have arrived (`objects`). What remains of a damaged tree stays while it is needed.
"""

from __future__ import annotations

import errno
import math
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from itertools import chain

from config.settings import FileSettings
from coordination.errors import OutcomeUnknown, Refused
from coordination.scheduling.space import offered_bytes
from coordination.space import node_plan
from coordination.space.amounts import LOW_SHARE, NOTHING, Space, StoreSpace, store_space, total
from coordination.space.node_plan import DeletionStage
from p2p.filestore.freeing.snapshot_space import SnapshotSpace
from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.filestore.storing.store import HeldTree, Store
from p2p.system import disk_space
from p2p.transfer import packs
from p2p.transfer.download import BandwidthLimit
from p2p.transfer.holes import LEAST_BYTES

SETTLED_SECONDS = 60.0  # a leader has received all pending results after this long
SILENCE_SECONDS = 900.0  # after this long without a query, there may have been no leader
SWEEP_SECONDS = 3600.0
RECHECK_SECONDS = 86_400.0  # between sweeps that read every tree
FEW_TREES = 1_000  # a node with more does not sweep when it starts
WEEK_SECONDS = 7 * 86_400.0
READ_BYTES_PER_SECOND = 50e6
NEWS_SHARE, NEWS_SECONDS = 0.02, 5.0  # a larger change of the room is reported early, but no more often than this
REFUSED_SECONDS = 2 * 86_400.0  # room for a refused tree is requested for longer than a deletion warning takes
ASK_AT_ONCE = 1_000
FRUITFUL_SHARE = 0.02  # if this much of a page was deleted, the next page follows in the same turn
COMING_SECONDS = 60.0  # space is reserved for arrivals that made progress within this time
PACKED_SECONDS = 120.0  # a new pack stays while its tree is replicated and its first jobs start
NO_ROOM = "there is no room for"  # other nodes search a refusal for these words
NO_LEADER = (Refused, OutcomeUnknown, TimeoutError)


class NoRoom(OSError):
    """ENOSPC for incoming files, printed without the error number."""

    def __init__(self, sentence: str) -> None:
        super().__init__(errno.ENOSPC, sentence)

    def __str__(self) -> str:
        return str(self.strerror)


class StoreCleaner:
    """`needed` queries the leader for needed trees, and raises one of `NO_LEADER` without one.

    `surplus` queries which of them enough other nodes keep, optionally including named trees. `reserve_bytes` of the
    disk are left for other uses, and `free_disk` deletes caches outside the store until that much is free.
    `free_caches` evicts cached trees and packages until its argument returns that nothing is lacking.
    """

    def __init__(
        self,
        store: Store,
        settings: FileSettings,
        needed: Callable[[Collection[str]], set[str]],
        *,
        reserve_bytes: int = 0,
        free_disk: Callable[[Space], object] = lambda size: None,
        free_caches: Callable[[Callable[[], Space]], None] = lambda lacking: None,
        surplus: Callable[[Collection[str], bool], set[str]] = lambda roots, named: set(),
        evictable: Callable[[], Iterable[HeldTree]] = tuple,
        snapshots: SnapshotSpace | None = None,
        now: Callable[[], float] = time.time,
    ) -> None:
        self._store, self._settings, self._needed, self._now = store, settings, needed, now
        self._reserve, self._free_disk, self._surplus = reserve_bytes, free_disk, surplus
        self._evictable, self._free_caches, self._snapshots = evictable, free_caches, snapshots
        self._lock = threading.Lock()  # serializes deletion decisions
        self._swept_at = float("-inf")
        self._rechecked_at = now()
        self._unasked: list[HeldTree] = []  # the rest of a pass over the expired trees, which starts at the end
        self._answers_since: float | None = None  # since when a leader has responded to every query
        self._answered_at = float("-inf")
        self._pace = BandwidthLimit(READ_BYTES_PER_SECOND)
        self._reading: Iterator[int] | None = None
        self._to_read = 0.0  # the scrubbing budget in bytes; negative after a large file
        self._place = store.folder / "read"  # names the object that was read last
        self._refused = (0, float("-inf"))  # the size and time of the last tree that did not fit
        self._dropped = 0
        self._reported: tuple[Space, Space] | None = None  # the capacity and the room at the last `report`
        self._reported_at = 0.0
        self.for_jobs = 0  # bytes of the disk that running jobs are expected to write
        self.is_stopping = False

    # -- deletion ------------------------------------------------------------------------------------------------------

    def tidy(self) -> int:
        """Deletes expired trees and returns their number. Raises one of `NO_LEADER`."""
        with self._lock:
            self._start()
            if self._now() - self._rechecked_at >= RECHECK_SECONDS:
                self._rechecked_at = self._now()
                self._store.recheck()
                self._sweep()
            elif self._now() - self._swept_at >= SWEEP_SECONDS:
                self._sweep()
            self._give_up_damaged()
            before = self._dropped
            if self._drop_expired():
                self._sweep()
            headroom = node_plan.headroom(self._store.used, self._space())
            self._free_superseded(headroom)
            self._drop_until(headroom, self._evictable())
            self._drop_until(node_plan.least_room(self._store.used, self._space()), self._unneeded())
            if self._lacking(NOTHING):
                self._free_unneeded(NOTHING)
            return self._dropped - before

    def _start(self) -> None:
        """Finds how much space the store uses, the first time."""
        if self._swept_at > float("-inf"):
            return
        if self._store.count > FEW_TREES:
            self._store.measure()
            self._swept_at = self._now()
        else:
            self._sweep()

    def _give_up_damaged(self) -> None:
        """The needed ones are fetched again instead, because a node with the lost files may have returned."""
        idle = self._store.damaged(untouched_since=self._now() - node_plan.YOUNG_SECONDS)
        for at in range(0, len(idle), ASK_AT_ONCE):
            needed = self._ask(page := idle[at : at + ASK_AT_ONCE])
            self._store.lost.update(needed)
            for root in set(page) - needed if self._is_settled() else ():
                self._store.give_up(root)

    def _drop_expired(self) -> int:
        if not self._unasked:
            self._unasked = self._unused(self._settings.keep_unused_hours)
        count = 0
        while True:
            page = self._unasked[-ASK_AT_ONCE:]
            del self._unasked[-ASK_AT_ONCE:]
            dropped = sum(map(self._drop, self._unneeded_of(page, is_pressed=False)))
            count += dropped
            if not self._unasked or dropped < FRUITFUL_SHARE * len(page) or self.is_stopping:
                return count

    def share_bytes(self) -> int:
        """The number of bytes that the store may use."""
        return int(disk_space.usage(self._store.folder).total * self._settings.disk_share)

    def make_room(self, size: int) -> None:
        """Frees space for `size` bytes, or raises NoRoom."""
        coming = self.coming_bytes(but=size)
        kept = self._room() - self._room(self.for_jobs) if self.for_jobs and size >= LARGE_BYTES else 0
        wanted = size + coming + kept
        if size <= 0 or (self._swept_at > float("-inf") and wanted <= self._room()):
            return
        with self._lock:
            why = self._free_unneeded(Space(wanted))
            self._free_spare(wanted)
            if wanted > (room := self._room()):
                # A huge upload must not displace everything else, and jobs need their room only while they run.
                if size <= (self._store.used_bytes + room) // 2 and size + coming > room:
                    self._refused = size, self._now()
                free = size_text(max(room, 0))
                problem = f"{NO_ROOM} {size_text(size)} of files on this node: {free} are free for them"
                problem += f", and {size_text(coming)} are on their way already" if coming else ""
                problem += f", and running jobs need {size_text(kept)} for their next saves" if kept else ""
                raise NoRoom(f"{problem}; {why}{disk_space.usage(self._store.folder).caveat}")

    def free_unneeded(self, size: int) -> None:
        """Deletes up to `size` bytes that no job or name needs."""
        with self._lock:
            wanted, free = self._room() + size, disk_space.usage(self._store.folder).free
            self._free_unneeded(Space(wanted))
            self._free_disk(Space(free + size))  # the room may be limited by the store's share instead

    def free_spare(self, size: int) -> None:
        with self._lock:
            self._free_spare(self._room() + size)

    def _free_unneeded(self, wanted: Space) -> str:
        """Deletes until there is this much room. Returns why no more can be deleted."""
        self._start()
        try:
            for step in node_plan.STEPS:
                if self._lacking(wanted):
                    self._carry_out(step, wanted)
        except NO_LEADER:
            return "there is no leader to confirm that others can be deleted"
        if not self._is_settled():
            return "it is not yet known whether others can be deleted"
        return "the others are needed, or were used within the last hour"

    def _carry_out(self, step: DeletionStage, wanted: Space) -> None:
        match step:
            case DeletionStage.SUPERSEDED_SNAPSHOTS:
                self._free_superseded(wanted)
            case DeletionStage.INTERRUPTED_TRANSFERS:
                self._store.ready.discard()
                if any(arrival.touched_at < time.time() - COMING_SECONDS for arrival in self._store.arrivals()):
                    self._store.sweep(abandoned_seconds=COMING_SECONDS)
            case DeletionStage.FINISHED_FOLDERS:
                self._free_disk(wanted + disk_space.measure(self._store.folder).reserve(self._reserve))
            case DeletionStage.UNNEEDED_TREES:
                self._drop_until(wanted, chain(self._unneeded(), self._evictable()))
            case DeletionStage.CACHES:
                self._free_caches(lambda: self._lacking(wanted))

    def _free_superseded(self, wanted: Space) -> None:
        """`old_trees` drops most superseded snapshots, but rarely sweeps. That sweep needs no leader."""
        self._sweep_for(wanted)
        if self._snapshots is not None and self._lacking(wanted):
            with suppress(*NO_LEADER):
                self._snapshots.drop_superseded()
            self._sweep_for(wanted)

    def _free_spare(self, wanted: int) -> None:
        if self._snapshots is not None and (lacking := wanted - self._room()) > 0:
            with suppress(*NO_LEADER):
                self._snapshots.drop_spare(lacking)
            self._sweep_for(Space(wanted))

    def _sweep_for(self, wanted: Space) -> None:
        if self._store.has_garbage and self._lacking(wanted):
            self._sweep()

    def free_bytes(self) -> int:
        """How many more bytes fit without deleting anything."""
        return max(self._room(self.for_jobs), 0)

    def offered_bytes(self) -> int:
        """The part of `free_bytes` that is offered for copies and prefetches."""
        free = self.free_bytes()
        return offered_bytes(free, (self._store.used_bytes + free) * LOW_SHARE)

    def report(self) -> StoreSpace:
        """What the leader needs to know to delete results. A learned quota may be wrong, so it does not count. Raises
        one of `NO_LEADER`."""
        stored, room = self._store.used, self._space(learned=False)
        self._reported, self._reported_at = (stored + room, room), time.monotonic()
        refused, refused_at = self._refused
        if room.bytes >= refused or self._now() - refused_at >= REFUSED_SECONDS:
            refused, self._refused = 0, (0, refused_at)
        wanted = node_plan.headroom(stored, room).at_least(Space(refused))
        return store_space(stored, room, unneeded=self._unneeded_space(wanted - room), refused_bytes=refused)

    def has_news(self) -> bool:
        """Whether the room has changed much since the last `report`."""
        if self._reported is None or time.monotonic() - self._reported_at < NEWS_SECONDS:
            return False
        capacity, room = self._reported
        change = self._space(learned=False) - room
        return bool(change.at_least(change * -1) - capacity.at_least(NOTHING) * NEWS_SHARE)

    def _unneeded_space(self, enough: Space) -> Space:
        """Measures the unneeded trees until it has found `enough`. They count even if they are too young to go yet."""
        held, found = self._store.held() if enough else [], NOTHING
        for at in range(0, len(held), ASK_AT_ONCE):
            page = held[at : at + ASK_AT_ONCE]
            needed = self._needed([tree.root for tree in page])
            needed -= self._surplus(needed, True) if needed else needed
            found += total(tree.space for tree in page if tree.root not in needed)
            if not enough - found:
                break
        return found

    def _lacking(self, wanted: Space) -> Space:
        return wanted - self._space()

    def _room(self, kept: int = 0) -> int:
        return self._space(kept).bytes

    def _space(self, kept: int = 0, *, learned: bool = True) -> Space:
        """The room for more files, if `kept` bytes stay free for jobs."""
        disk = disk_space.measure(self._store.folder, learned=learned)
        return disk.room(self._store.used, share=self._settings.disk_share, reserve_bytes=self._reserve + kept)

    def coming_bytes(self, *, but: int = 0) -> int:
        """The bytes that other arrivals still need. The caller's own arrival, which lacks `but` bytes, is excluded."""
        since = time.time() - COMING_SECONDS
        coming = [arrival.needed_bytes for arrival in self._store.arrivals() if arrival.written_at >= since]
        with suppress(ValueError):
            coming.remove(but)
        return sum(coming)

    def _drop_until(self, wanted: Space, trees: Iterable[HeldTree]) -> None:
        """Drops these trees in their order until there is this much room."""
        dropped = filter(self._drop, trees)
        while lacking := self._lacking(wanted):
            before = self._dropped
            for held in dropped:
                if not (lacking := lacking - held.space):
                    break
            if self._dropped == before:
                break
            self._sweep()  # shared objects stay, so this may not have freed enough

    def _unneeded(self) -> Iterator[HeldTree]:
        """The trees that may be deleted for space, least recently used first."""
        old = self._unused()
        for at in range(0, max(len(old), 1), ASK_AT_ONCE):  # at least once, to check for a leader
            yield from self._unneeded_of(old[at : at + ASK_AT_ONCE], is_pressed=True)
            if not self._is_settled():
                return

    def _unused(self, keep_hours: float = 0.0) -> list[HeldTree]:
        outside_cache = (held for held in self._store.held() if not self._store.cached.has_root(held.root))
        return node_plan.unused_trees(outside_cache, self._now(), keep_hours)

    def _unneeded_of(self, page: list[HeldTree], *, is_pressed: bool) -> list[HeldTree]:
        needed = self._ask([held.root for held in page])
        if needed:
            needed = needed - self._surplus(needed, is_pressed)
        return [held for held in page if held.root not in needed] if self._is_settled() else []

    def _ask(self, roots: Collection[str]) -> set[str]:
        try:
            needed = self._needed(roots)
        except NO_LEADER:
            self._answers_since = None
            raise
        now = self._now()
        if self._answers_since is None or not 0 <= now - self._answered_at < SILENCE_SECONDS:
            self._answers_since = now
        self._answered_at = now
        return needed

    def _is_settled(self) -> bool:
        return self._answers_since is not None and self._now() - self._answers_since >= SETTLED_SECONDS

    def _drop(self, held: HeldTree) -> bool:
        """Drops a tree unless it was used since the leader was queried."""
        is_dropped = self._store.drop(held.root, unused_since=held.used_at)
        self._dropped += is_dropped
        return is_dropped

    def _sweep(self) -> None:
        self._store.sweep()
        self._swept_at = self._now()

    def loosen(self) -> None:
        """Gives the objects of older packs their own files, and those that a shared folder has copied. They stay packed
        while the disk is nearly full."""
        content = self._store.content
        for pack in content.packs_of(list(content.copies)).union(content.packs_before(self._now() - PACKED_SECONDS)):
            if self.is_stopping or not content.has_room(self._reserve, packs.MOST_OBJECTS):
                break
            self._store.loosen([pack])
        self._store.flush_folders()

    # -- scrubbing -----------------------------------------------------------------------------------------------------

    def read_on(self, seconds: float) -> int:
        """Scrubs the share of the store that is due for `seconds`, and returns the bytes read."""
        self._to_read += min(self._store.used_bytes / WEEK_SECONDS, READ_BYTES_PER_SECOND) * seconds
        read = 0
        while self._to_read > 0 and not self.is_stopping:
            if self._reading is None:
                self._reading = self._read_all()
            size = next(self._reading, None)
            if size is None:
                self._reading = None  # the pass is complete; the next call starts another
                break
            self._to_read -= size
            read += size
            self._pace.spend(size)
        return read

    def _read_all(self) -> Iterator[int]:
        """Reads all objects from the saved position on, and yields each chunk's share of its object's space."""
        after = ""
        with suppress(OSError, UnicodeDecodeError):
            after = self._place.read_text()
        for id, length in self._store.objects(after):
            sound, last = True, 0
            share = self._store.content.data_bytes(id, length) / length if length >= LEAST_BYTES else 1
            for size, is_sound in self._store.read(id):
                sound = sound and is_sound
                if size and last:
                    yield last
                last = math.ceil(size * share) or last
            if not sound and self._store.content.size(id) is not None:  # and was not deleted meanwhile
                self._store.lose([id])
            self._place.write_text(id)
            yield last  # yield last, since the generator may not be resumed for a long time
        self._place.unlink(missing_ok=True)


def size_text(size: int) -> str:
    return f"{size / 1e9:,.1f} GB" if size >= 1e9 else f"{size / 1e6:.1f} MB" if size >= 1e5 else f"{size:,} bytes"
