"""Replicates one attempt's snapshots, offers them to the journal, and deletes the older ones.

A snapshot is offered only once another node has it, and the previous one is kept until then. The snapshot in the
journal therefore survives the loss of any one machine.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterable
from typing import NamedTuple

from coordination.job_warnings import first_of
from coordination.leader.snapshots.offers import Candidate, SnapshotOffer
from coordination.queue.tables.files import Saved
from coordination.queue.tables.snapshots import Snapshot
from p2p.filestore.copy_targets import Copies
from p2p.filestore.node_files import NodeFiles
from p2p.transfer.download import Unavailable
from p2p.worker.local_job import LocalJob
from p2p.worker.snapshots.watcher import Taken

OFFERED = 4  # snapshots of a gang's member, among which the leader looks for one that all members share
SMALL_BYTES = 16 << 20


class _Copied(NamedTuple):
    serial: int
    taken: Taken


def _roots(snapshots: Iterable[Snapshot | None]) -> set[str]:
    return {tree.root for snapshot in snapshots if snapshot is not None for tree in snapshot.trees.values()}


class SnapshotCopies:
    def __init__(self, files: NodeFiles, job: LocalJob) -> None:
        self._files, self._job = files, job
        self._copied: list[_Copied] = []  # starting with the newest recorded one
        self._newest: Snapshot | None = None  # the next capture reuses its files
        self._recorded = 0
        self.nodes: list[str] = []  # that have the newest copy
        self._made = {saved["root"] for saved in job.spec.checkpoints}
        for snapshot in job.spec.snapshots:
            self._made.update(root for one in snapshot["members"] if one["rank"] == job.rank for root in one["trees"])
        self.waits_since = math.inf  # when the oldest snapshot that is not recorded was taken

    @property
    def is_unrecorded(self) -> bool:
        return bool(self._copied) and self._copied[-1].serial > self._recorded

    @property
    def has_any(self) -> bool:
        return bool(self._copied)

    def in_use(self) -> set[str]:
        """The trees that the journal may be about to name."""
        return _roots([self._newest, *(one.taken.snapshot for one in self._copied)])

    async def add(self, taken: Taken, *, is_final: bool = False) -> None:
        """Has another node copy a snapshot. Raises Unavailable if none does. For a final snapshot one copy is better
        than none, and the leader arranges more."""
        self._newest = taken.snapshot
        self._made |= _roots([taken.snapshot])
        self._files.on_change()
        if taken.snapshot is not None:
            is_urgent = is_final and self._files.node not in self._files.peers.staying()
            await (self._rescue(taken.snapshot) if is_urgent else self._replicate(taken.snapshot, is_final=is_final))
        serial = self._copied[-1].serial + 1 if self._copied else 1
        others = [one for one in self._copied if one.taken.period is not taken.period] if self._job.nodes > 1 else []
        self._copied = [*others[1 - OFFERED :], _Copied(serial, taken)]
        self.waits_since = min(self.waits_since, taken.at)

    async def _replicate(self, snapshot: Snapshot, *, is_final: bool) -> None:
        copies = min(self._files.settings.copies, 2)  # more are made later
        for tree in dict.fromkeys(snapshot.trees.values()):
            nodes, _, refusals = await self._copy(tree.root, copies)
            if len(nodes) < copies and self._files.others() and not is_final:
                reasons = f" ({first_of(refusals)})" if refusals else ""
                raise Unavailable(f"no other node accepts a copy{reasons}")
            self.nodes = nodes

    async def _rescue(self, snapshot: Snapshot) -> None:
        """Gets a snapshot off a leaving node. It waits for one copy only, because two would share the bandwidth.

        The other trees repeat files of the whole one, so they wait for it if it is large. Otherwise they would only
        add their round trips, which take seconds between overloaded machines."""
        roots = list(dict.fromkeys(tree.root for tree in snapshot.trees.values()))
        for together in (roots[:1], roots[1:]) if snapshot.whole.size > SMALL_BYTES else (roots,):
            made = await asyncio.gather(*(self._copy(root, 1) for root in together))
            self.nodes = sorted({node for copies in made for node in copies.nodes}) or self.nodes

    async def _copy(self, root: str, copies: int) -> Copies:
        return await self._files.replicate(root, copies, near=self.nodes, of=[self._job.key])

    def offer(self, now: float) -> SnapshotOffer:
        def age(at: float) -> int:
            return round((now - at) * 1000)

        candidates = tuple(
            Candidate(
                serial,
                snapshot.packed() if snapshot is not None else None,
                age(at),
                age(period.since),
                age(period.until) if period.until < math.inf else None,
            )
            for serial, (snapshot, at, period) in self._copied
        )
        return SnapshotOffer(*self._job.key, self._job.rank, self._job.nodes, self._job.ended, candidates)

    def as_checkpoint(self) -> bytes | None:
        """The newest snapshot for voters that predate snapshots: they record rank 0's $P2P_CHECKPOINT_DIR alone."""
        snapshot = self._copied[-1].taken.snapshot if self._copied and not self._job.rank else None
        return Saved(snapshot.name, *snapshot.checkpoints).packed() if snapshot and snapshot.checkpoints else None

    def note_recorded(self, serial: int) -> bool:
        """Returns whether `serial` is newly recorded."""
        if serial <= self._recorded or serial > self._copied[-1].serial:  # or it is from before this node's restart
            return False
        self._recorded = serial
        self._copied = [one for one in self._copied if one.serial >= serial]
        self.waits_since = next((one.taken.at for one in self._copied if one.serial > serial), math.inf)
        return True

    async def discard_old(self, *, is_over: bool = False) -> None:
        """Deletes unrecorded trees on all nodes. The leader may still record the offers of a finished gang member."""
        old = self._made if is_over and self._job.nodes == 1 else self._made - self.in_use()
        self._made = self._made - old
        self._made |= await self._files.old.discard(old, self.nodes)
