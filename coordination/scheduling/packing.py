"""Finds nodes on which several different needs fit at the same time. Pure."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from coordination.scheduling.fit import WHOLE, Need, PlannedNode
from coordination.scheduling.running_usage import RunningAttempt

MOST_STEPS = 5_000  # of one search; it then reports that the needs do not fit


class Spot(NamedTuple):
    """Where one attempt, or one member of a gang, takes its resources."""

    need: Need
    node: str
    gpus: tuple[int, ...]


class FreeCapacity:
    """A private copy of the free resources and job slots of the nodes."""

    def __init__(self, nodes: Iterable[PlannedNode], slots: Mapping[str, int]) -> None:
        self.nodes = {node.name: node.copy() for node in nodes}
        self._slots = {name: slots.get(name, 0) for name in self.nodes}

    def emptied(self, running: Mapping[str, Collection[str]]) -> FreeCapacity:
        """The same nodes after the `running` attempts have finished."""
        room = FreeCapacity(
            self.nodes.values(), {name: n + len(running.get(name, ())) for name, n in self._slots.items()}
        )
        for node in room.nodes.values():
            node.cpu_milli, node.memory_mb, node.disk_mb = (
                node.total_cpu_milli,
                node.total_memory_mb,
                node.total_disk_mb,
            )
            node.tags = {}
            node.unified_taken_mb = 0
            for gpu in node.gpus:
                gpu.share, gpu.memory_mb = (0, 0) if gpu.why else (WHOLE, gpu.total_mb)
        return room

    def spots_of(self, attempts: Iterable[RunningAttempt]) -> list[Spot]:
        known = (attempt for attempt in attempts if attempt.node in self.nodes)
        return [
            Spot(attempt.need, attempt.node, tuple(self.nodes[attempt.node].numbers(attempt.gpus))) for attempt in known
        ]

    def take(self, spots: Iterable[Spot]) -> None:
        for spot in spots:
            self.nodes[spot.node].take(spot.need, spot.gpus)
            self._slots[spot.node] -= 1

    def give(self, spots: Iterable[Spot]) -> None:
        for spot in spots:
            self.nodes[spot.node].give(spot.need, spot.gpus)
            self._slots[spot.node] += 1

    def spot(self, need: Need, name: str) -> Spot | None:
        """The smallest GPUs of this node that serve the need, if it fits there."""
        node = self.nodes[name]
        if self._slots[name] <= 0 or (free := node.fitting(need)) is None:
            return None
        free.sort(key=lambda n: (node.gpus[n].share, node.gpus[n].total_mb))
        return Spot(need, name, tuple(free[: need.gpus]))

    def fitting(self, need: Need, most: int, without: Collection[str] = ()) -> list[str]:
        """Up to `most` nodes on which the need fits."""
        usable = (name for name, slots in self._slots.items() if slots > 0 and name not in without)
        return list(islice((name for name in usable if self.nodes[name].fitting(need) is not None), most))

    def pack(self, needs: Sequence[Need], without: Collection[str] = ()) -> list[Spot] | None:
        """Spots for all of these needs, on nodes that are not in `without`. The room is unchanged afterwards.

        With n members in all, n fitting nodes for each need are enough to search, because the others cannot fill them.
        """
        members = sum(need.nodes for need in needs)
        options = [(need, self.fitting(need, members, without)) for need in needs]
        options.sort(key=lambda option: (len(option[1]) - option[0].nodes, -option[0].gpu_milli, -option[0].cpu_milli))
        wanted = [(need, names, rank) for need, names in options for rank in range(need.nodes)]
        spots: list[Spot] = []
        tried = [-1]  # for each member so far, the position of its node among its options
        for _ in range(MOST_STEPS + members):
            if not tried or len(spots) == members:
                break
            need, names, rank = wanted[len(spots)]
            tried[-1] += 1
            if len(names) - tried[-1] < need.nodes - rank:
                tried.pop()
                self.give(spots[-1:])
                del spots[-1:]
            elif spot := self.spot(need, names[tried[-1]]):
                self.take([spot])
                spots.append(spot)
                tried.append(tried[-1] if rank + 1 < need.nodes else -1)  # a gang's next member needs another node
        self.give(spots)
        return spots if len(spots) == members else None
