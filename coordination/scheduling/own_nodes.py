"""Keeps jobs away from pool nodes if one of the cluster's own nodes is about to request them. Pure.

`candidates` ranks own nodes first, but it knows only the open ones, and a node is closed for a moment between two
claims. A job that went to a pool node in that moment would keep a rented machine busy while an own one is idle. Only as
many jobs wait as the closed nodes have capacity for, so a long queue still reaches the pool nodes immediately.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fit import Need, PlannedNode

CLAIM_GAP_MS = 2_000  # a node that stays closed for longer may be dead, and no job waits for it


class ClosedNodes:
    """The free capacity of the own nodes that are between two claims, as the jobs of one round would use it up."""

    def __init__(self, nodes: list[PlannedNode], places: Mapping[str, int]) -> None:
        self._nodes = [node.copy() for node in nodes]
        self._places = {node.name: places[node.name] for node in nodes}

    def take(self, need: Need, jobs: int, may_use: Callable[[PlannedNode], bool]) -> int:
        """Allocates capacity for up to `jobs` jobs, and returns for how many. One node is enough for a gang, because
        it replaces one pool node."""
        taken = 0
        for node in filter(may_use, self._nodes):
            while taken < jobs and self._places[node.name] > 0 and (free := node.fitting(need)) is not None:
                node.take(need, free[: need.gpus])
                self._places[node.name] -= 1
                taken += 1
        return taken


class OwnNodes:
    def __init__(self, candidates: Candidates, places: Mapping[str, int]) -> None:
        self._candidates, self._places = candidates, places
        self._closed: dict[str, tuple[int, int]] = {}  # node -> its version, and when that was first seen closed

    def between_claims(self, now: int) -> ClosedNodes:
        nodes, before = self._candidates.nodes, self._closed
        self._closed = {}
        for name in sorted(nodes.keys() - self._candidates.open - self._candidates.pooled):
            known, version = before.get(name), nodes[name].version
            self._closed[name] = known if known is not None and known[0] == version else (version, now)
        recent = [name for name, (_, since) in self._closed.items() if now - since < CLAIM_GAP_MS]
        return ClosedNodes([nodes[name] for name in recent if self._places[name] > 0], self._places)
