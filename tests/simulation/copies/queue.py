"""A model of `p2p.filestore.copying.queue`. The real `assess` chooses the targets."""

from __future__ import annotations

from collections.abc import Callable, Collection

from coordination.scheduling import copies
from coordination.scheduling.copies import CopyNeed, StorageNodes
from tests.simulation.copies.links import Links, Transfer
from tests.simulation.copies.world import Node, Tree, World


def next_target(
    world: World,
    asker: Node,
    tree: Tree,
    holders: Collection[str],
    need: CopyNeed,
    fleet: StorageNodes,
    refusing: list[str],
) -> Node | None:
    """The best node that has the space. A full node rejects a copy immediately, and is added to `refusing`."""
    while targets := copies.assess(holders, need, fleet, refusing).targets:
        node = min((world.nodes[name] for name in targets), key=lambda node: node.used_bytes)
        if node.free_bytes >= tree.size_bytes or not asker.reaches(node):
            return node
        refusing.append(node.name)
    return None


class Queue:
    """Runs at most `limit` transfers, and one for each tree. `on_finished` is called after each."""

    def __init__(self, world: World, links: Links, limit: float, on_finished: Callable[[Transfer], None]) -> None:
        self._world, self._links, self._limit, self._on_finished = world, links, limit, on_finished
        self.under_way: dict[Tree, Transfer] = {}

    @property
    def is_full(self) -> bool:
        return len(self.under_way) >= self._limit

    def keep_only(self, trees: Collection[Tree]) -> None:
        for tree, transfer in self.under_way.items():
            if tree not in trees or transfer.target.is_leaving:
                self._links.cancel(transfer)

    def start(
        self, tree: Tree, holders: Collection[str], need: CopyNeed, fleet: StorageNodes, sources: list[Node]
    ) -> None:
        """Starts the next copy of a tree from the nearest source, if that is possible now."""
        if tree in self.under_way or self.is_full or not sources:
            return
        if (target := next_target(self._world, sources[0], tree, holders, need, fleet, [])) is not None:
            source = min(sources, key=lambda node: (not sources[0].reaches(node), node.site != target.site))
            self.under_way[tree] = self._links.send(tree, source, target, self._finish)

    def _finish(self, transfer: Transfer) -> None:
        del self.under_way[transfer.tree]
        self._on_finished(transfer)
