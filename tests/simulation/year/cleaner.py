"""A model of `p2p.loops.file_keeper`, which measures a disk and deletes what the real `node_plan` chooses."""

from __future__ import annotations

from config.settings import WorkerSettings
from coordination.leader.dispatcher import Dispatcher
from coordination.space import node_plan
from coordination.space.amounts import Space, StoreSpace, store_space, total
from tests.simulation.copies.views import SETTINGS
from tests.simulation.learning.scenario import HOUR
from tests.simulation.year.disks import FOLDER, Disk, Disks, Held

INTERVAL_SECONDS = 4 * HOUR  # unless it lacks space; a real node tidies every five minutes
WORKER = WorkerSettings()


class Cleaner:
    def __init__(self, disks: Disks, disk: Disk) -> None:
        self._disks, self._disk = disks, disk
        self._due_at = 0.0
        self._space, self._is_reported = StoreSpace(), True

    def take_measurement(self) -> StoreSpace | None:
        is_new, self._is_reported = not self._is_reported, True
        return self._space if is_new else None

    @property
    def space(self) -> StoreSpace:
        return self._space

    async def tidy(self, leader: Dispatcher) -> None:
        if self._disks.now < self._due_at and not self._lacking() and not self._space.lacking:
            return
        disk, now = self._disk, leader.now_ms() / 1000
        self._free_folders(now)
        expired = node_plan.unused_trees(disk.held.values(), now, SETTINGS.keep_unused_hours)
        self._delete(await self._unneeded(leader, expired, is_pressed=False))
        unneeded = await self._unneeded(leader, list(disk.held.values()), is_pressed=bool(self._lacking()))
        candidates = ((held, held.tree.size) for held in node_plan.unused_trees(unneeded, now))
        self._delete(node_plan.first_to_free(candidates, self._lacking()))
        left = total(held.tree.size for held in unneeded if held.tree.root in disk.held)
        self._space, self._is_reported = store_space(disk.stored, disk.room(), unneeded=left), False
        self._due_at = self._disks.now + INTERVAL_SECONDS

    def _lacking(self) -> Space:
        room = self._disk.room()
        return node_plan.least_room(self._disk.stored, room) - room

    def _free_folders(self, now: float) -> None:
        disk = self._disk
        recent = node_plan.recent_folders(disk.folders, now, keep=WORKER.keep_folders, hours=WORKER.keep_folders_hours)
        sizes, disk.folders = dict.fromkeys(recent, FOLDER), set(recent)
        disk.folders -= {*node_plan.folders_over_share(sizes, disk.measure(), WORKER.keep_folders_disk_share)}
        # Folders are outside the store, so deleting them gives it no part of `files.disk_share`.
        lacking = Space(0, self._lacking().inodes)
        disk.folders -= {*node_plan.folders_to_free(dict.fromkeys(disk.folders, FOLDER), lacking)}

    async def _unneeded(self, leader: Dispatcher, trees: list[Held], *, is_pressed: bool) -> list[Held]:
        needed = await leader.file_queries.needed([held.tree.root for held in trees])
        needed -= await leader.file_queries.surplus(self._disk.name, list(needed), named=is_pressed)
        return [held for held in trees if held.tree.root not in needed]

    def _delete(self, trees: list[Held]) -> None:
        """Spares those that were used since the leader was asked."""
        self._disks.remove(
            [held.tree.root for held in trees if self._disk.held.get(held.tree.root) is held], self._disk
        )
