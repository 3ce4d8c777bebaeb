"""Chooses nodes for a gang that can connect to each other, and decides how long it waits if there are none. Pure.

The choice is optimistic: the best nodes that are not known to be apart. Their routes are then measured (`routes`), and
the gang starts if all of them work. Otherwise the next choice avoids what has failed.

No measurement shows whether the members will connect at all, or on which ports. Unless a gang requires its routes, it
therefore starts without them after some time, with a warning.

Methods take the need of the gang's lane, with all its hints.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from coordination.scheduling.architectures import MIX_AFTER_MS, Architectures
from coordination.scheduling.candidates import Candidates
from coordination.scheduling.fit import NO_END, Need, Shape, without_hints
from coordination.scheduling.routes import EVER, FRESH_MS, HUBS
from coordination.scheduling.wall_time import may_run

PATIENCE_MS, LONG_PATIENCE_MS = 60_000, 900_000  # the latter while nodes that connect may come or become free
REPEAT_MS, SLOWEST_REPEAT_MS = 5_000, 60_000  # between two measurements of failed routes


@dataclass(slots=True)
class GangWait:
    """What is known about the pending gangs with one need."""

    proposed: Sequence[str] = ()  # the nodes whose routes were requested last
    stuck_ms: int | None = None  # since when no nodes have been shown to connect, even if all were idle
    missing: str = ""  # a missing route, while that is so and no untried nodes are left
    starts_ms: int | None = None  # when it stops waiting for that route
    is_waived: bool = False  # that time has come
    repeat_ms: int = 0  # when failed routes are measured again
    repeat_gap_ms: int = REPEAT_MS
    held_ms: int | None = None  # when enough nodes were first free but apart, until connected ones are free
    is_held: bool = False  # since the last review, enough nodes were free but apart


class Gangs:
    def __init__(self, candidates: Candidates) -> None:
        self._candidates, self.routes = candidates, candidates.routes
        self.waits: defaultdict[Need, GangWait] = defaultdict(GangWait)
        self._pools_apart: set[tuple[str, str]] = set()  # outlasts the machines that have shown it
        self._mixes_ms: dict[Need, int] = {}  # when a pending gang stops waiting for nodes of one architecture

    def ignores_routes(self, need: Need) -> bool:
        return need.nodes == 1 or need.routes == "ignore" or (need in self.waits and self.waits[need].is_waived)

    def architectures(self, need: Need, wanted: Need, bound_ms: int, now: int) -> Architectures:
        """`wanted` is the need without the hints that too few nodes satisfy."""
        may_mix = now >= self._mixes_ms.get(need, NO_END)
        connected = not self.ignores_routes(need)
        return Architectures(self._candidates, wanted, bound_ms, now, connected=connected, may_mix=may_mix)

    def may_start(self, need: Need, names: Sequence[str], now: int) -> bool:
        return self.ignores_routes(need) or self.routes.have_worked(names, now - FRESH_MS)

    def choose(self, need: Need, names: Sequence[str], now: int) -> Sequence[str] | None:
        """The best of these nodes on which the gang may start. If their routes must be measured first, requests that
        and returns None."""
        if len(names) < need.nodes:
            return None
        if need.nodes == 1 or need.routes == "ignore":
            return names[: need.nodes]
        wait, routes = self.waits[need], self.routes
        group = routes.group(names, need.nodes)
        if group is None:
            wait.is_held, wait.held_ms = True, now if wait.held_ms is None else wait.held_ms
            return names[: need.nodes] if wait.is_waived else None
        if wait.held_ms is not None and routes.have_worked(group, EVER):
            wait.held_ms = None
        if self.may_start(need, group, now):
            return group
        # On a busy cluster the best nodes change faster than they can be measured.
        if wait.proposed and set(names).issuperset(wait.proposed) and self.may_start(need, wait.proposed, now):
            return wait.proposed
        if not self.is_measuring(need):
            wait.proposed = group
            routes.measure(group, now - FRESH_MS)
            if routes.apart:
                self.survey(group, names)
        return None

    def survey(self, group: Sequence[str], others: Iterable[str]) -> None:
        """Requests the unknown routes of a group and of some alternatives. Each wrong guess would cost a timeout, and
        other jobs may take the right nodes meanwhile."""
        self.routes.measure(list(dict.fromkeys([*group, *others]))[: max(2 * len(group), HUBS)], EVER)

    def wait_like(self, need: Need) -> GangWait:
        """For a need that was made from a job's record, which lacks some keys of its lane."""
        alike = (wait for other, wait in self.waits.items() if _asked(other) == _asked(need))
        return next(alike, GangWait()) if need.nodes > 1 else GangWait()

    def is_measuring(self, need: Need) -> bool:
        return need in self.waits and self.routes.is_measuring(self.waits[need].proposed)

    def started(self, need: Need) -> None:
        self._mixes_ms.pop(need, None)
        if need in self.waits:
            self.waits[need].proposed = ()

    def are_apart(self, node: str, other: str) -> bool:
        """For two nodes, either of which may be a `new_node_of` a pool."""
        return other in self.routes.apart.get(node, ()) or (node, other) in self._pools_apart

    def known_architectures(self) -> dict[str, str]:
        """By the name of a node, or of a `new_node_of` a pool."""
        known = {new_node_of(pool): arch for pool, arch in self._candidates.pool_architectures.items()}
        known |= {name: node.arch for name, node in self._candidates.nodes.items()}
        return {name: arch for name, arch in known.items() if arch}

    @property
    def pools_see_gaps(self) -> bool:
        return bool(self.routes.apart or self._pools_apart)

    # -- once a second -------------------------------------------------------------------------------------------------

    def review(self, pending: Sequence[tuple[Need, int]], now: int, expects_nodes: Callable[[], bool]) -> None:
        """`pending` has the need and the `bound_ms` of each lane of gangs."""
        self._review_architectures([need for need, _ in pending], now)
        bounds: dict[Need, int] = {}
        for need, bound_ms in pending:
            if need.routes != "ignore":
                bounds[need] = max(bounds.get(need, 0), bound_ms)
        self.waits = defaultdict(GangWait, {need: self.waits[need] for need in bounds})
        if not bounds:
            self._pools_apart.clear()
        elif self._candidates.pooled and self.pools_see_gaps:
            self._learn_about_pools()
        for need, wait in self.waits.items():
            if self.routes.has_gaps or wait.stuck_ms is not None:
                self._review(need, bounds[need], wait, now, expects_nodes())
            if wait.proposed or wait.is_waived:  # it may start although no node has changed
                self._candidates.news |= self._candidates.open

    def _review_architectures(self, pending: Iterable[Need], now: int) -> None:
        self._mixes_ms = {need: self._mixes_ms.get(need, now + MIX_AFTER_MS) for need in pending}
        if len(self._candidates.architectures) > 1 and now >= min(self._mixes_ms.values(), default=NO_END):
            self._candidates.news |= self._candidates.open

    def _review(self, need: Need, bound_ms: int, wait: GangWait, now: int, expects_nodes: bool) -> None:
        plain, routes = without_hints(need)[-1], self.routes
        nodes = self._candidates.nodes.values()
        names = [node.name for node in nodes if node.admits(plain) is not None and may_run(bound_ms, node, now)]
        if (group := routes.group(names, need.nodes)) is not None:
            wait.missing = ""
            if wait.stuck_ms is not None and routes.have_worked(group, EVER):
                wait.stuck_ms = None
            elif wait.stuck_ms is not None:
                routes.measure(group, EVER)
        elif len(names) >= need.nodes:
            wait.missing = routes.missing(names)
            wait.stuck_ms = now if wait.stuck_ms is None else wait.stuck_ms
        wait.starts_ms = None
        if wait.missing and wait.stuck_ms is not None and need.routes != "require":
            wait.starts_ms = wait.stuck_ms + (LONG_PATIENCE_MS if expects_nodes else PATIENCE_MS)
        elif wait.held_ms is not None and need.routes != "require":
            wait.starts_ms = wait.held_ms + LONG_PATIENCE_MS
        wait.is_waived = wait.starts_ms is not None and now >= wait.starts_ms
        if (wait.missing or wait.is_held) and now >= wait.repeat_ms:
            routes.repeat_failed(set(names))
            wait.repeat_ms, wait.is_held = now + wait.repeat_gap_ms, False
            wait.repeat_gap_ms = min(2 * wait.repeat_gap_ms, SLOWEST_REPEAT_MS)

    def _learn_about_pools(self) -> None:
        """A new node of a pool is expected to reach what any of the pool's present nodes reaches."""
        nodes, routes = self._candidates.nodes, self.routes
        apart: defaultdict[str, set[str]] = defaultdict(set)  # by pool
        linked: defaultdict[str, set[str]] = defaultdict(set)
        for name in self._candidates.pooled:
            apart[nodes[name].pool].update(routes.apart.get(name, ()))
            linked[nodes[name].pool].update(to for to in routes.working.get(name, ()) if routes.are_linked(name, to))

        def pairs(by_pool: Mapping[str, set[str]]) -> Iterator[tuple[str, str]]:
            for pool, names in by_pool.items():
                for other in names | {new_node_of(nodes[name].pool) for name in names if nodes[name].pool}:
                    yield from ((new_node_of(pool), other), (other, new_node_of(pool)))

        self._pools_apart.update(pairs(apart))
        self._pools_apart.difference_update(pairs(linked))


def _asked(need: Need) -> Shape:
    return {key: value for key, value in need.shape.items() if key not in ("features", "files", "prefer", "lacks_room")}


def new_node_of(pool: str) -> str:
    """The name that stands for a node which this pool has not added yet."""
    return f"pool {pool}"
