"""How many machines the pending jobs need, found by packing them into the present, coming and possible nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from coordination.pools.facts import Room, Waiting


@dataclass(slots=True)
class Supply:
    """A pool that may add up to `machines` nodes like `template`.

    `delayed` are its machines that have been in the provider's queue for too long. Such a pool is asked last.
    """

    pool: str
    template: Room
    machines: int
    price: float = 0.0
    delayed: dict[str, Room] = field(default_factory=dict)


@dataclass(slots=True)
class Demand:
    new: Counter[str] = field(default_factory=Counter)  # machines to request, by pool
    wanted: set[str] = field(default_factory=set)  # the existing machines and nodes that pending jobs count on


def plan(backlog: Sequence[Waiting], rooms: dict[str, Room], supplies: Iterable[Supply]) -> Demand:
    """`rooms` are the present and coming nodes, in the order in which they are to be used. Changes its arguments."""
    packing = _Packing(rooms, sorted(supplies, key=lambda one: (bool(one.delayed), one.price, one.pool)))
    for waiting in backlog:
        if waiting.need.nodes == 1:
            packing.add_jobs(waiting)
        else:
            for _ in range(waiting.jobs):
                if not packing.add_gang(waiting):
                    break
    return packing.demand


class _Packing:
    def __init__(self, rooms: dict[str, Room], supplies: list[Supply]) -> None:
        self._rooms, self._supplies = rooms, supplies
        self.demand = Demand()

    def add_jobs(self, waiting: Waiting) -> None:
        left = self._fill(self._rooms, waiting, waiting.jobs)
        for supply in self._supplies:
            left = self._fill(supply.delayed, waiting, left)
            while left and supply.machines and supply.template.accepts(waiting):
                left -= self._request(supply).take(waiting, left)

    def add_gang(self, waiting: Waiting) -> bool:
        """Finds a node for every member or for none. The new ones come from one pool, so that they share a network."""
        members = _with_space(self._rooms, waiting)
        if len(members) < waiting.need.nodes:
            for supply in self._supplies:
                found = members | _with_space(supply.delayed, waiting)
                missing = waiting.need.nodes - len(found)
                if missing <= supply.machines and supply.template.accepts(waiting):
                    members = found
                    for _ in range(missing):
                        self._request(supply).take(waiting, 1)
                    break
            else:
                return False
        for name, room in list(members.items())[: waiting.need.nodes]:
            room.take(waiting, 1)
            self.demand.wanted.add(name)
        return True

    def _fill(self, rooms: dict[str, Room], waiting: Waiting, jobs: int) -> int:
        """Returns how many of the jobs are left."""
        for name, room in rooms.items():
            if not jobs:
                break
            if taken := room.take(waiting, jobs):
                jobs -= taken
                self.demand.wanted.add(name)
        return jobs

    def _request(self, supply: Supply) -> Room:
        supply.machines -= 1
        self.demand.new[supply.pool] += 1
        room = self._rooms[f"{supply.pool} {self.demand.new[supply.pool]}"] = supply.template.copy()
        return room


def _with_space(rooms: dict[str, Room], waiting: Waiting) -> dict[str, Room]:
    return {
        name: room
        for name, room in rooms.items()
        if room.places > 0 and room.accepts(waiting) and room.node.fitting(waiting.need) is not None
    }
