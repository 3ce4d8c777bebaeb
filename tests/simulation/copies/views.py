"""What a node believes about the others. It notices an absence late, and finds the sites with the real `SiteMap`."""

from __future__ import annotations

from collections.abc import Mapping
from itertools import combinations

from config.settings import FileSettings
from coordination.scheduling import copies
from coordination.scheduling.copies import CopyNode, StorageNodes
from coordination.scheduling.space import shortage
from p2p.cluster.sites import SiteMap
from p2p.filestore.copying.targets import ESTABLISHED_SECONDS
from tests.simulation.copies.world import LASTING, POOL, Node, World

SETTINGS = FileSettings()
NOTICE_SECONDS = 3.0  # until gossip has noticed an absence, or measured the round trips of a new node
NEAR_SECONDS, FAR_SECONDS = 0.001, 0.1


class Views:
    def __init__(self, world: World) -> None:
        self._world, self._site_map = world, SiteMap()
        self._measured: dict[tuple[str, str], float] = {}

    @property
    def sites(self) -> Mapping[str, str]:
        return self._site_map.sites

    def measure(self) -> None:
        """Updates the sites. The round trips of an absent node are remembered until the node is forgotten."""
        nodes, now = self._world.nodes, self._world.now
        measured = {pair: seconds for pair, seconds in self._measured.items() if pair[0] in nodes and pair[1] in nodes}
        for a, b in combinations(nodes.values(), 2):
            if a.reaches(b) and now - max(a.started_at, b.started_at) >= NOTICE_SECONDS:
                measured[a.name, b.name] = NEAR_SECONDS if a.site == b.site else FAR_SECONDS
        if measured != self._measured or nodes.keys() != self.sites.keys():
            self._measured = measured
            zones = {name: node.zone for name, node in nodes.items()}
            self._site_map.update(zones, [(*pair, seconds) for pair, seconds in measured.items()], now)

    def seems_alive(self, observer: Node, node: Node) -> bool:
        return (self._world.absent_for(observer, node) or 0.0) < NOTICE_SECONDS

    def of_worker(self, worker: Node) -> StorageNodes:
        """As `CopyTargets.fleet`: the live nodes without their sites, and the far ones as slow."""
        return StorageNodes(
            {
                name: CopyNode(
                    node.machine,
                    self._risk(node),
                    zone=node.zone,
                    shortage=shortage(node.free_bytes),
                    slowness=(node.site != worker.site,),
                    accepts_copies=node is not worker,
                )
                for name, node in self._world.nodes.items()
                if self.seems_alive(worker, node)
            }
        )

    def of_leader(self, leader: Node) -> dict[str, CopyNode]:
        """As `FileCopiesLoop`, without the free space: the copies of an absent node still count for a while."""
        return {
            name: CopyNode(
                node.machine,
                self._risk(node),
                self.sites.get(name, ""),
                node.zone,
                accepts_copies=self.seems_alive(leader, node) and not node.is_leaving,
            )
            for name, node in self._world.nodes.items()
            if (self._world.absent_for(leader, node) or 0.0) < SETTINGS.replace_after_seconds
        }

    def absent(self, worker: Node, silent: list[str]) -> list[float]:
        """As `CopyTargets.absent`. The `silent` nodes have not responded to the worker's last request."""
        return [
            self._world.absent_for(worker, node) or 0.0
            for node in self._world.nodes.values()
            if not node.is_leaving and (node.name in silent if self.seems_alive(worker, node) else node.kind != POOL)
        ]

    def _risk(self, node: Node) -> int:
        if node.is_leaving:
            return copies.LEAVING
        if node.kind != LASTING:
            return copies.POOL if node.kind == POOL else copies.SPOT
        return copies.ESTABLISHED if self._world.now - node.started_at >= ESTABLISHED_SECONDS else copies.NEW
