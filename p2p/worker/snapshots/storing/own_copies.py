"""Limits the disk space that an attempt's snapshots take on its own host. Blocks.

Beyond the program's files, they may take the size of one save. Older snapshots are then left to the nodes that have
copies. `p2p.filestore.freeing.job_room` asks for more when the disk is short.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Mapping
from typing import NamedTuple

from coordination.space.node_plan import surplus_own_snapshots
from p2p.filestore.freeing.job_room import JobRoom
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.snapshots.storing.capture import Capture
from p2p.worker.snapshots.storing.saves import ALIKE

log = logging.getLogger(__name__)

AGAIN_SECONDS = 2.0  # after no other node had a snapshot


class _Local(NamedTuple):
    roots: frozenset[str]
    large: Mapping[str, int]  # the sizes of its large objects


class OwnCopies:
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
