"""The disks of the simulation of copies, with inodes and jobs' folders, on the clock of the learning simulation."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import NamedTuple

from config.settings import QueueSettings
from coordination.scheduling.copies import CopyNeed, Gap
from coordination.scheduling.space import offered_bytes
from coordination.space import amounts
from coordination.space.amounts import Space
from coordination.space.node_plan import Folder
from tests.simulation.copies import world as copies
from tests.simulation.copies.queue import next_target
from tests.simulation.copies.views import SETTINGS, Views
from tests.simulation.learning.virtual_time import VirtualLoop

RESERVE_BYTES = QueueSettings().min_free_disk_mb * copies.MB
FOLDER = Space(copies.MB, 10)  # what a finished attempt leaves on its node


@dataclass(eq=False)
class Tree(copies.Tree):
    files: int = 1

    @property
    def size(self) -> Space:
        return amounts.of_tree(self.size_bytes, self.files)


class Held(NamedTuple):
    tree: Tree
    used_at: float  # by the nodes' clock, which steps


@dataclass(eq=False)
class Disk(copies.Node):
    capacity_inodes: int = 0
    absent_since: float = 0.0
    stored: Space = field(default_factory=Space)
    held: dict[str, Held] = field(default_factory=dict)  # by root
    folders: set[Folder] = field(default_factory=set)
    unreported: set[str] = field(default_factory=set)  # the roots that it has gained or lost since its last report

    @property
    def used(self) -> Space:
        return self.stored + FOLDER * len(self.folders)

    @property
    def free_bytes(self) -> int:
        """For files, as a real node reports it."""
        free = max(self.room().bytes, 0)
        return offered_bytes(free, (self.stored.bytes + free) * amounts.LOW_SHARE)

    def measure(self) -> amounts.Disk:
        total = Space(self.capacity_bytes, self.capacity_inodes)
        return amounts.Disk(total, total - self.used)

    def room(self) -> Space:
        return self.measure().room(self.stored, share=SETTINGS.disk_share, reserve_bytes=RESERVE_BYTES)


class Disks(copies.World):
    """Transfers take no time, which the simulation of copies covers."""

    nodes: dict[str, Disk]

    def __init__(self, seed: int, loop: VirtualLoop) -> None:
        self._loop = loop
        super().__init__(seed)
        self.trees: dict[str, Tree] = {}  # those with a holder
        self._views = Views(self)

    now = property(lambda self: self._loop.time(), lambda self, _: None)

    def existing(self) -> list[Disk]:
        return [disk for disk in self.nodes.values() if not disk.is_lost]

    def write(self, tree: Tree, disk: Disk) -> bool:
        """Stores a new tree, and its second copy where the real `assess` wants it. Returns whether it fits the disk."""
        tree = self.trees.get(tree.root, tree)
        if tree.size - disk.measure().free:
            return False
        self._put(tree, disk)
        need, fleet, refusing = CopyNeed(SETTINGS.copies, Gap.COPIES), self._views.of_worker(disk), list[str]()
        while target := next_target(self, disk, tree, tree.holders, need, fleet, refusing):
            if not self.fetch(tree.root, target):
                refusing.append(target.name)
        return True

    def fetch(self, root: str, disk: Disk) -> bool:
        """Returns whether the disk has the tree afterwards."""
        tree = self.trees.get(root)
        if tree is None:
            return False
        if root not in disk.held and (tree.size - disk.room() or not any(map(disk.reaches, tree.holders.values()))):
            return False
        self._put(tree, disk)
        return True

    def _put(self, tree: Tree, disk: Disk) -> None:
        if tree.root not in disk.held:
            self.trees[tree.root] = tree
            self.store(tree, disk)
            disk.stored += tree.size
            disk.unreported.add(tree.root)
        disk.held[tree.root] = Held(tree, self._loop.now_ms() / 1000)

    def remove(self, roots: Iterable[str], disk: Disk) -> None:
        for root in disk.held.keys() & roots:
            tree = disk.held.pop(root).tree
            self.delete(tree, disk)
            disk.stored -= tree.size
            disk.unreported.add(root)
            if not tree.holders:
                del self.trees[root]

    def lose(self, disk: Disk) -> None:
        self.remove(list(disk.held), disk)
        self.change("lost machine", [disk], is_up=False, is_lost=True, absent_since=self.now)
