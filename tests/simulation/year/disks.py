"""The disks of the simulation of copies, with inodes, on the clock of the learning simulation."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from coordination.scheduling.copies import Gap, Need
from tests.simulation.copies import world as copies
from tests.simulation.copies.queue import next_target
from tests.simulation.copies.views import SETTINGS, Views
from tests.simulation.learning.virtual_time import VirtualLoop


@dataclass(eq=False)
class Tree(copies.Tree):
    inodes: int = 1


@dataclass(eq=False)
class Disk(copies.Node):
    capacity_inodes: int = 0
    used_inodes: int = 0
    used_at: dict[str, float] = field(default_factory=dict)  # of the trees that it holds, by root
    unreported: set[str] = field(default_factory=set)  # the roots that it has gained or lost since its last report

    def fits(self, tree: Tree) -> bool:
        has_inodes = self.used_inodes + tree.inodes <= self.capacity_inodes
        return self.used_bytes + tree.size_bytes <= SETTINGS.disk_share * self.capacity_bytes and has_inodes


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
        """Stores a new tree, and its second copy where the real `assess` wants it. Returns whether it fits."""
        tree = self.trees.get(tree.root, tree)
        if not self._put(tree, disk):
            return False
        need, fleet, refusing = Need(SETTINGS.copies, Gap.COPIES), self._views.of_worker(disk), list[str]()
        while target := next_target(self, disk, tree, tree.holders, need, fleet, refusing):
            if not (target.is_up and self._put(tree, target)):
                refusing.append(target.name)
        return True

    def fetch(self, root: str, disk: Disk) -> bool:
        tree = self.trees.get(root)
        return tree is not None and any(map(disk.reaches, tree.holders.values())) and self._put(tree, disk)

    def _put(self, tree: Tree, disk: Disk) -> bool:
        if tree.root not in disk.used_at:
            if not disk.fits(tree):
                self.note("no room")
                return False
            self.trees[tree.root] = tree
            self.store(tree, disk)
            disk.used_inodes += tree.inodes
            disk.unreported.add(tree.root)
        disk.used_at[tree.root] = self.now
        return True

    def remove(self, roots: Iterable[str], disk: Disk) -> None:
        for root in disk.used_at.keys() & roots:
            tree = self.trees[root]
            self.delete(tree, disk)
            disk.used_inodes -= tree.inodes
            disk.unreported.add(root)
            del disk.used_at[root]
            if not tree.holders:
                del self.trees[root]

    def lose(self, disk: Disk) -> None:
        self.remove(list(disk.used_at), disk)
        self.change("lost machine", [disk], is_up=False, is_lost=True)
