"""Replicates one attempt's snapshots, offers them to the journal, and deletes the older ones.

**A snapshot is offered only once another node has it, and that node keeps the previous one until then.** The job
therefore survives the loss of any one machine, at any moment.

`job_snapshots` calls the methods of `SnapshotCopies` in this order: `add` sends a new snapshot, `offer` describes it
for the leader, `note_recorded` takes the leader's response, and `discard_old` deletes the snapshots that it has
replaced.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from hashlib import blake2b
from typing import NamedTuple

from coordination.errors import OutcomeUnknown, Refused
from coordination.job_warnings import first_of
from coordination.leader.snapshots.offers import CandidateSnapshot, OfferedSnapshots
from coordination.queue.tables.snapshots import Snapshot
from coordination.scheduling.copies import Completion, transience
from coordination.space.node_plan import surplus_own_snapshots
from p2p.filestore.copying import bundles
from p2p.filestore.copying.awaited import TreeCopies
from p2p.filestore.freeing.job_room import JobRoom
from p2p.filestore.node_files import NodeFiles
from p2p.snapshots.storing.into_store import Capture
from p2p.snapshots.storing.saves import ALIKE
from p2p.snapshots.trees import Taken
from p2p.system.tasks import cancel_all
from p2p.transfer.download import Unavailable
from p2p.worker.attempt.local_job import LocalJob

OFFERED = 4  # snapshots of a gang's member, among which the leader looks for one that all members share
SMALL_BYTES = 16 << 20
SHARDS_PER_NODE = 2
WAITING_TREES, WAITING_BYTES, WAITING_FILES = 32, 4 << 20, 500  # replaced trees of one attempt that are not deleted yet

log = logging.getLogger(__name__)
AGAIN_SECONDS = 2.0  # after no other node had a snapshot


class Withdrawn(Unavailable):
    """A snapshot cannot be copied now, and another is to be taken. Either the store has dropped it because the program
    needed its files or their space, or the other nodes are absent and may return."""


class _Copied(NamedTuple):
    serial: int
    taken: Taken


def _roots(snapshots: Iterable[Snapshot | None]) -> set[str]:
    return {tree.root for snapshot in snapshots if snapshot is not None for tree in snapshot.trees.values()}


def _is_flawed(taken: Taken) -> bool:
    return taken.snapshot is not None and bool(taken.snapshot.flaw)


class SnapshotCopies:
    def __init__(self, files: NodeFiles, job: LocalJob, own: OwnCopies | None = None) -> None:
        self._files, self._job, self._own = files, job, own
        self._copied: list[_Copied] = []  # starting with the newest recorded one
        self._newest: Snapshot | None = None  # the next capture reuses its files
        self._recorded = 0
        self.recorded_at = -math.inf  # when the newest recorded snapshot was taken
        self.followed_at = -math.inf  # see `Taken`
        self.nodes: list[str] = []  # that have the newest copy
        self._made = {saved["root"] for saved in job.spec.checkpoints}
        for snapshot in job.spec.snapshots:
            self._made.update(
                root for member in snapshot["members"] if member["rank"] == job.rank for root in member["trees"]
            )
        self.waits_since = math.inf  # when the oldest snapshot that is not recorded was taken

    @property
    def is_unrecorded(self) -> bool:
        return bool(self._copied) and self._copied[-1].serial > self._recorded

    @property
    def has_any(self) -> bool:
        return bool(self._copied)

    @property
    def has_trees(self) -> bool:
        """Whether `discard_old` may have anything to delete."""
        return bool(self._made)

    def in_use(self) -> set[str]:
        """The trees that the journal may be about to name."""
        return _roots([self._newest, *(copied.taken.snapshot for copied in self._copied)])

    async def add(self, taken: Taken, record: Callable[[], Awaitable[None]], *, is_final: bool = False) -> None:
        """Has another node copy a snapshot. Raises Unavailable if none does. For a final snapshot one copy is better
        than none, and the leader arranges more. A flawed snapshot must not take the place of a complete one, so it
        first waits for `record`, which offers that to the leader."""
        self.note(taken)
        if taken.snapshot is not None and is_final and self._files.node not in self._files.peers.staying():
            await self._rescue(taken.snapshot)
        elif taken.snapshot is not None:
            with self._job.protection.sending():
                await self._send(taken.snapshot, is_final=is_final)
        if _is_flawed(taken) and self.is_unrecorded and not _is_flawed(self._copied[-1].taken):
            await record()
        serial = self._copied[-1].serial + 1 if self._copied else 1
        others = (
            [copied for copied in self._copied if copied.taken.period is not taken.period]
            if self._job.nodes > 1
            else []
        )
        self._copied = [*others[1 - OFFERED :], _Copied(serial, taken)]
        self.waits_since = min(self.waits_since, taken.at)

    def note(self, taken: Taken) -> None:
        """The store has a new snapshot, which is deleted again unless it is added and recorded."""
        self._newest = taken.snapshot
        self._made |= _roots([taken.snapshot])
        if self._own is not None:
            self._own.note(_roots([taken.snapshot]), taken.large)
        self._files.on_change()

    def note_stored(self, taken: Taken) -> None:
        """Has `discard_old` cover a snapshot that may have been stored just as its job finished."""
        self._made |= _roots([taken.snapshot])

    def note_restored(self, large: Mapping[str, int]) -> None:
        """The job starts with these large objects of its newest snapshot."""
        if self._own is not None and self._job.spec.snapshots:
            members = (member for member in self._job.spec.snapshots[0]["members"] if member["rank"] == self._job.rank)
            self._own.note({root for member in members for root in member["trees"]}, large)

    async def _send(self, snapshot: Snapshot, *, is_final: bool) -> None:
        """The other trees repeat files of the whole one. They follow it to its node, and cost only round trips. Small
        ones share its request, once that node is known."""
        whole, *parts = dict.fromkeys(tree.root for tree in snapshot.trees.values())
        began = time.monotonic()
        if len(self.nodes) > 1 and bundles.is_small(snapshot.whole):
            together = [whole, *parts]
        else:
            await self._replicate(whole, is_final=is_final)
            together = parts
        copies = [
            asyncio.create_task(self._replicate(root, is_final=is_final, is_part=root != whole)) for root in together
        ]
        try:
            await asyncio.gather(*copies)
        finally:
            await cancel_all(copies)
        if len(self.nodes) > 1:
            self._job.protection.note_copy(time.monotonic() - began)

    async def _replicate(self, root: str, *, is_final: bool, is_part: bool = False) -> None:
        """A part of the whole tree may equal another job's, whose nodes have nothing else of this snapshot."""
        copies = min(self._files.settings.copies, 2)  # more are made later
        nodes, _, refusals = made = await self._copy(root, copies)
        if not self._files.store.has(root) and not is_final:
            raise Withdrawn
        if len(nodes) < copies and self._files.others() and not is_final:
            reasons = f" ({first_of(refusals)})" if refusals else ""
            raise Unavailable(f"no other node accepts a copy{reasons}")
        if not is_final and await self._files.completions.decide(root, made) is Completion.WAITS:
            raise Withdrawn
        self.nodes = self.nodes if is_part else nodes

    async def _rescue(self, snapshot: Snapshot) -> None:
        """Gets a snapshot off a leaving node. It waits for one copy only, because two would share the bandwidth.

        The other trees repeat files of the whole one, so they wait for it if it is large. Otherwise they would only
        add their round trips, which take seconds between overloaded machines."""
        roots = list(dict.fromkeys(tree.root for tree in snapshot.trees.values()))
        for together in (roots[:1], roots[1:]) if snapshot.whole.size > SMALL_BYTES else (roots,):
            made = await asyncio.gather(*(self._copy(root, 1) for root in together))
            self.nodes = sorted({node for copies in made for node in copies.nodes}) or self.nodes

    async def _copy(self, root: str, copies: int) -> TreeCopies:
        near = await copy_places(self._files, self._job, self.nodes)
        return await self._files.replicate(root, copies, near=near, of=[self._job.key], gang=_gang_hosts(self._job))

    def offer(self, now: float) -> OfferedSnapshots:
        def age(at: float) -> int:
            return round((now - at) * 1000)

        candidates = tuple(
            CandidateSnapshot(
                serial,
                snapshot.packed() if snapshot is not None else None,
                age(at),
                age(period.since),
                age(period.until) if period.until < math.inf else None,
            )
            for serial, (snapshot, at, period, *_) in self._copied
        )
        return OfferedSnapshots(*self._job.key, self._job.rank, self._job.nodes, self._job.ended, candidates)

    def note_recorded(self, serial: int) -> bool:
        """Returns whether `serial` is newly recorded."""
        if serial <= self._recorded or serial > self._copied[-1].serial:  # or it is from before this node's restart
            return False
        self._recorded = serial
        self._copied = [copied for copied in self._copied if copied.serial >= serial]
        self.recorded_at = self._copied[0].taken.at
        self.followed_at = max(self.followed_at, self._copied[0].taken.followed_at)
        self._job.protection.note_recorded(self._copied[0].taken.saved_at)
        self.waits_since = next((copied.taken.at for copied in self._copied if copied.serial > serial), math.inf)
        return True

    async def discard_old(self, *, is_over: bool = False) -> None:
        """Deletes unrecorded trees on all nodes. The leader may still record the offers of a finished gang member."""
        old = self._made if is_over and self._job.nodes == 1 else self._made - self.in_use()
        if is_over or not self._may_wait(old):
            self._made = self._made - old
            needed = await self._files.old.discard(old, self.nodes)
            self._made |= needed

    def _may_wait(self, old: Collection[str]) -> bool:
        """Whether these trees take so little space that they can be deleted together with later ones."""
        here = [held for held in map(self._files.store.find, old) if held is not None]
        size, files = sum(held.size for held in here), sum(held.files for held in here)
        return len(here) == len(old) <= WAITING_TREES and size <= WAITING_BYTES and files <= WAITING_FILES


async def copy_places(files: NodeFiles, job: LocalJob, previous: Collection[str]) -> list[str]:
    """The nodes that an attempt prefers for the copy of its snapshots, so that few bytes are sent now and at a restore.

    A node that has the previous snapshot has most of the next one. Otherwise a gang's member prefers a node outside the
    gang: that node may replace a lost member, and its copy survives the loss of any member. It takes the copies of at
    most `SHARDS_PER_NODE` members, because they share its link. The other members use the next member's node.

    These are only wishes (`CopyNeed.preferred`). `previous` are the nodes that have the attempt's previous snapshot.
    """
    staying = files.peers.staying()
    if warm := [node for node in previous if node != files.node and node in staying]:
        return warm
    members = (member for snapshot in job.spec.snapshots[:1] for member in snapshot["members"])
    for root in (member["root"] for member in members if member["rank"] == job.rank):
        with suppress(Refused, OutcomeUnknown):
            holders = (await files.leader.holders([root])).get(root, ())
            warm = [node for node in holders if node != files.node and node in staying]
    if job.nodes == 1:
        return warm
    risks = {name: node.risk for name, node in files.targets.fleet().nodes.items() if name in staying}
    shared_out = _shared_out(job.id, job.rank, _gang_hosts(job), risks)
    return [node for node in shared_out if node in warm][:1] or shared_out[:1]


def _gang_hosts(job: LocalJob) -> Sequence[str]:
    if job.nodes == 1:
        return ()
    return job.spec.gang["members"] if job.spec.gang else [member["worker"] for member in job.spec.members]


def _shared_out(job: str, rank: int, hosts: Sequence[str], risks: Mapping[str, int]) -> list[str]:
    """The nodes for a member's copy, its own first. All members order the nodes outside the gang alike, and begin
    with the lasting ones."""

    def order(node: str) -> tuple[int, bytes]:
        return transience(risks[node]), blake2b(f"{job} {node}".encode(), digest_size=8).digest()

    outside, mine = sorted(risks.keys() - set(hosts), key=order), rank // SHARDS_PER_NODE
    fellows = [node for node in (*hosts[rank + 1 :], *hosts[:rank]) if node in risks]
    return [*outside[mine:], *fellows, *outside[:mine]]


# -- the copies on the job's own host ----------------------------------------------------------------------------------


class _Local(NamedTuple):
    roots: frozenset[str]
    large: Mapping[str, int]  # the sizes of its large objects


class OwnCopies:
    """Limits the disk space that an attempt's snapshots take on its own host. Blocks.

    Beyond the program's files, they may take the size of one save. Older snapshots are then left to the nodes that have
    copies. `p2p.filestore.freeing.job_room` asks for more when the disk is short.
    """

    def __init__(self, job: LocalJob, capture: Capture, room: JobRoom) -> None:
        self._job, self._store, self._capture, self._room = job, capture.store, capture, room
        self._snapshots: list[_Local] = []  # the oldest first
        self._retry_at = 0.0

    @property
    def expected_bytes(self) -> int:
        return self._capture.saves.expected_bytes if self._capture.shares_disk else 0

    @property
    def save_bytes(self) -> int:
        return self._capture.saves.size

    @property
    def is_retry(self) -> bool:
        return self._job.attempt > 1

    @property
    def saves_repeatedly(self) -> bool:
        """The retry of an attempt that failed at a quota gets its room before its first save."""
        return self._capture.saves.is_repeated or self._job.preparation.follows_quota_fault

    @property
    def lacks_newest(self) -> bool:
        """Then the snapshot must be taken again, or nothing would replace the other node's copy if that is lost."""
        return bool(self._snapshots) and not all(map(self._store.has, self._snapshots[-1].roots))

    def note(self, roots: Collection[str], large: Mapping[str, int]) -> None:
        """The store has a new snapshot."""
        self._snapshots = [*self._held(), _Local(frozenset(roots), large)]

    def _held(self) -> list[_Local]:
        return [snapshot for snapshot in self._snapshots if any(map(self._store.has, snapshot.roots))]

    def before_copy(self, size: int) -> None:
        """A copy follows a save immediately, before the room for the next save would otherwise be set aside."""
        self._room.expect_saves()
        self.trim(coming=size)

    def trim(self, coming: int = 0, *, is_short: bool = False) -> None:
        """The newest snapshot may become the job's outputs, so it stays unless `coming` bytes are to be copied for the
        next. A component's stays even then, because the next one refers to its pieces of followed files."""
        snapshots, has_dropped = self._held(), False
        if not any(snapshot.large for snapshot in snapshots) or (not coming and time.monotonic() < self._retry_at):
            return
        # A rename ends a loan by path, so an estimate alone does not replace a copy with one.
        if is_short and self.saves_repeatedly and self.lend(by_path=self._job.preparation.follows_quota_fault):
            self._store.sweep()
        deleted, limit = self._store.loans.deleted(), 0 if is_short else self._capture.saves.size * (1 + ALIKE)
        gang = self._job.spec.gang["members"] if self._job.spec.gang else ()  # whose loss makes a restore necessary
        replaces_newest = coming and not self._job.spec.component
        extra = [
            {id: size for id, size in snapshot.large.items() if id in deleted or self._store.content.size(id)}
            for snapshot in snapshots
        ]
        surplus = surplus_own_snapshots(extra, limit - coming)
        for at, oldest in enumerate((snapshots if replaces_newest else snapshots[:-1])[:surplus]):
            later = {root for snapshot in snapshots[at + 1 :] for root in snapshot.roots}
            if not all(self._room.give_up(root, gang) for root in oldest.roots - later):
                self._retry_at = time.monotonic() + AGAIN_SECONDS
                break
            has_dropped = True
        if has_dropped or (coming and self._store.has_garbage):
            self._store.sweep(keep=(entry.object for entry in self._capture.reusable if coming))

    def lend(self, *, by_path: bool = True) -> bool:
        """Lets the job's files stand in for the store's copies of them. Returns whether any do."""
        older = (
            root for snapshot in self._job.spec.snapshots for member in snapshot["members"] for root in member["trees"]
        )
        roots = {*older, *(root for snapshot in self._held() for root in snapshot.roots)}
        return self._capture.lend_known(roots, by_path=by_path)

    def give_up(self) -> bool:
        """Drops the oldest snapshot that has copies here, although no other node may have it. Returns whether any."""
        for snapshot in self._held():
            if [root for root in snapshot.roots if self._room.has_own_files(root) and self._store.drop(root)]:
                self._job.protection.short_of_disk = "a snapshot was deleted from its host, whose disk is nearly full"
                log.warning("job %s, attempt %d: %s", *self._job.key, self._job.protection.short_of_disk)
                return True
        return False
