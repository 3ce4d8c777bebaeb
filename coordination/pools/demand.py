"""How many machines the pending jobs need, found by packing them into the present, coming and possible nodes."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field, replace

from coordination.pools.facts import NodeCapacity, Waiting
from coordination.scheduling.routes import first_group
from coordination.scheduling.trust import gang_sides


@dataclass(slots=True)
class Supply:
    """A pool that may add up to `machines` nodes like `template`.

    `delayed` are its machines that have been in the provider's queue for too long. Such a pool is asked last.
    """

    pool: str
    template: NodeCapacity
    machines: int
    price: float = 0.0
    delayed: dict[str, NodeCapacity] = field(default_factory=dict)


@dataclass(slots=True)
class MachineDemand:
    new: Counter[str] = field(default_factory=Counter)  # machines to request, by pool
    wanted: set[str] = field(default_factory=set)  # the existing machines and nodes that pending jobs count on


def plan(backlog: Sequence[Waiting], rooms: dict[str, NodeCapacity], supplies: Iterable[Supply]) -> MachineDemand:
    """`rooms` are the present and coming nodes, in the order in which they are to be used. Changes its arguments."""
    packing = _Packing(rooms, sorted(supplies, key=lambda supply: (bool(supply.delayed), supply.price, supply.pool)))
    for waiting in backlog:
        if waiting.beside:
            trial = packing.copy()  # machines for only some components would stay idle
            packing = trial if all(map(trial.add_gang, (waiting, *waiting.beside))) else packing
        elif waiting.need.nodes == 1:
            packing.add_jobs(waiting)
        else:
            for _ in range(waiting.jobs):
                if not packing.add_gang(waiting):
                    break
    return packing.demand


class _Packing:
    def __init__(self, rooms: dict[str, NodeCapacity], supplies: list[Supply]) -> None:
        self._rooms, self._supplies = rooms, supplies
        self.demand = MachineDemand()

    def copy(self) -> _Packing:
        def copies(rooms: dict[str, NodeCapacity]) -> dict[str, NodeCapacity]:
            return {name: room.copy() for name, room in rooms.items()}

        made = _Packing(
            copies(self._rooms), [replace(supply, delayed=copies(supply.delayed)) for supply in self._supplies]
        )
        made.demand = MachineDemand(self.demand.new.copy(), self.demand.wanted.copy())
        return made

    def add_jobs(self, waiting: Waiting) -> None:
        left = self._fill(self._rooms, waiting, waiting.jobs)
        for supply in self._supplies:
            left = self._fill(supply.delayed, waiting, left)
            while left and supply.machines and supply.template.accepts(waiting):
                left -= self._request(supply).take(waiting, left)

    def add_gang(self, waiting: Waiting) -> bool:
        """Finds a node for every member or for none. The new ones come from one pool, so that they share a network."""
        rooms = _with_space(self._rooms, waiting)
        if members := _members(rooms, waiting):
            self._take(rooms, members, waiting)
            return True
        for supply in self._supplies:
            if supply.template.accepts(waiting):
                present = rooms | _with_space(supply.delayed, waiting)
                new = {f"#{n}": supply.template for n in range(min(supply.machines, waiting.need.nodes))}
                if members := _members(present | new, waiting):
                    self._take(present, [name for name in members if name not in new], waiting)
                    for _ in new.keys() & members:
                        self._request(supply).take(waiting, 1)
                    return True
        return False

    def _take(self, rooms: dict[str, NodeCapacity], members: list[str], waiting: Waiting) -> None:
        for name in members:
            rooms[name].take(waiting, 1)
            self.demand.wanted.add(name)

    def _fill(self, rooms: dict[str, NodeCapacity], waiting: Waiting, jobs: int) -> int:
        """Returns how many of the jobs are left."""
        for name, room in rooms.items():
            if not jobs:
                break
            if taken := room.take(waiting, jobs):
                jobs -= taken
                self.demand.wanted.add(name)
        return jobs

    def _request(self, supply: Supply) -> NodeCapacity:
        supply.machines -= 1
        self.demand.new[supply.pool] += 1
        room = self._rooms[f"{supply.pool} {self.demand.new[supply.pool]}"] = supply.template.copy()
        return room


def _members(rooms: dict[str, NodeCapacity], waiting: Waiting) -> list[str] | None:
    """The first of these rooms that are enough for a gang, and that it may use together."""
    sides = gang_sides({name: room.node.features for name, room in rooms.items()})
    return next(filter(None, (_connected({name: rooms[name] for name in side}, waiting) for side in sides)), None)


def _connected(rooms: dict[str, NodeCapacity], waiting: Waiting) -> list[str] | None:
    """The first of these rooms that are enough for a gang and are not known to be apart."""
    size, are_apart = waiting.need.nodes, waiting.are_apart
    if are_apart is None:
        return list(rooms)[:size] if len(rooms) >= size else None

    def apart_from(name: str) -> set[str]:
        node = rooms[name].node.name
        return {other for other, room in rooms.items() if other != name and are_apart(node, room.node.name)}

    return first_group(list(rooms), size, apart_from)


def _with_space(rooms: dict[str, NodeCapacity], waiting: Waiting) -> dict[str, NodeCapacity]:
    return {
        name: room
        for name, room in rooms.items()
        if room.places > 0 and room.accepts(waiting) and room.node.fitting(waiting.need) is not None
    }
