"""Holds back the lanes of components from the planner, except for what `components` has allowed. Pure."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping, Set

from coordination.queue.pending_lanes import ReadyLane
from coordination.scheduling.components import Permit
from coordination.scheduling.fit import need_of


class ComponentLanes:
    def __init__(self, on_news: Callable[[], None]) -> None:
        self.lanes: dict[int, ReadyLane] = {}  # of all components with pending copies
        self.has_news = False  # a lane is held back that the last review did not see
        self._on_news = on_news
        self._placed: Set[str] = frozenset()  # jobs whose copies may all be placed
        self._permits: Mapping[int, Permit] = {}
        self._seen: set[str] = set()

    def set(self, placed: Set[str], permits: Mapping[int, Permit]) -> bool:
        """Returns whether the lanes must be passed again."""
        is_changed = (placed, permits) != (self._placed, self._permits)
        self._placed, self._permits = placed, permits
        self._seen = {lane.requires for lane in self.lanes.values()}
        return is_changed and bool(self.lanes)

    def passed(self, lane: ReadyLane) -> tuple[ReadyLane, bool]:
        """The part of a component's lane that may be placed, and whether that completes a job which has nodes."""
        self.lanes[lane.shape] = lane
        if need_of(lane.requires).job in self._placed:
            return lane, False
        if lane.requires not in self._seen:
            self.has_news = True
            self._on_news()
        if (head := next((head for head in lane.heads if head.seq in self._permits), None)) is None:
            return lane._replace(jobs=0, heads=()), False
        permit = self._permits[head.seq]
        requires = kept_off(lane.requires, permit.not_nodes, gpu_memory_above_mb=permit.gpu_memory_above_mb)
        return ReadyLane(lane.shape, 1, requires, (head,)), permit.completes


def kept_off(lane: str, nodes: Iterable[str], **hints: int) -> str:
    shape = json.loads(lane)
    return json.dumps(shape | hints | {"lacks_room": sorted({*shape.get("lacks_room", ()), *nodes})})
