"""The nodes that are available for placement, and a ranking of those that fit each need. Pure.

To avoid scanning every node for each decision, each need has a heap of the nodes that fit it. A node is rescored only
if its free resources have changed, and entries for older versions of the node are deleted lazily. A change therefore
costs one score for each need that is queried afterwards. Ties go to the nearer node, and then by name.

The nodes of pools rank behind the cluster's own, and the fullest of them first, so that the others can be released.
"""

from __future__ import annotations

import heapq
from collections import OrderedDict
from collections.abc import Callable, Generator, Iterable, Sequence
from contextlib import closing
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from coordination.scheduling.fit import MAX_KNOWN_NEEDS, NO_END, WHOLE, Need, PlannedNode, Scoring, without_hints
from coordination.scheduling.routes import MeasuredRoutes
from coordination.scheduling.space import shortage

MAX_RANKS = 2_048  # cached rankings; the least recently used is evicted
IN_POOL, LAST_RESORT = 2, 4  # see `_detour`
FILES_COST = 1e-4  # among pool nodes, missing files only break ties
REMOTE_COST = 1e-6  # per step of remoteness; breaks ties before `scoring.TIGHT` does


class CandidateNode(NamedTuple):
    """A node that fits a need now, with the indexes of the GPUs to use. Candidates sort best first."""

    detour: int  # above 0 if the node should be left to other jobs, or is not of the type that the job prefers
    shortage: int  # of space for its outputs, see `space.shortage`
    lacks_files: int  # how many of the large inputs, URL inputs and environments that the job needs
    cost: float
    name: str
    version: int
    gpus: tuple[int, ...]
    epoch: int = 0


@dataclass(slots=True)
class _Rank:
    """The nodes that fit one need, by their cost."""

    need: Need  # the need, without any hints that no node can satisfy
    heap: list[CandidateNode] = field(default_factory=list)
    upto: int = 0  # the last change of the nodes that the heap reflects


class Candidates:
    """Nodes by name. Only *open* nodes, which are waiting for work, are candidates."""

    def __init__(self, scoring: Scoring, remoteness: Callable[[str], int] = lambda node: 0) -> None:
        self._scoring = scoring
        self._remoteness = remoteness
        self._remote_costs: dict[str, float] = {}  # as of each node's latest claim
        self.nodes: dict[str, PlannedNode] = {}
        self.open: set[str] = set()
        self.pooled: set[str] = set()  # the nodes of pools
        self.has_untrusted = False  # whether the cluster has untrusted nodes
        self.with_end: set[str] = set()  # nodes that leave at a known time
        self.architectures: list[str] = []  # of the nodes and the pools
        self.pool_architectures: dict[str, str] = {}  # of each pool's latest node, which may be gone
        self.routes = MeasuredRoutes()
        self._ranks: OrderedDict[Need, _Rank] = OrderedDict()
        self._could: dict[Need, Need | None] = {}
        self._by_disk: set[Need] = set()  # needs with hints, whose variant depends on the total disk of the nodes
        self.keep_ranks = False  # while set, no rank is evicted: see `Planner.plan`
        self._changes = 0
        self._changed: dict[str, int] = {}  # node -> number of its last change, in that order
        self.scored = 0  # how often a node was scored
        self.news: set[str] = set()  # nodes whose capacity may have grown; the planner clears this set
        self.has_files: Callable[[str, str], bool] = lambda node, root: True  # by a tree's root or tag
        self.free_bytes: Callable[[str], int | None] = lambda node: None  # a node's free space for files

    def use(self, scoring: Scoring) -> None:
        self._scoring = scoring
        self._ranks.clear()

    # -- node changes --------------------------------------------------------------------------------------------------

    def put(self, node: PlannedNode) -> PlannedNode:
        """Adds or updates a node, and returns the object that represents it."""
        known = self.nodes.get(node.name)
        if known is not None and known.same_kind(node):
            low, high = sorted((known.total_disk_mb, node.total_disk_mb))
            crossed = low < high and any(low < need.disk_mb <= high for need in self._by_disk)
            if crossed or len(self._by_disk) > MAX_KNOWN_NEEDS:
                self.forget_derived()
            known.become(node)
            self._touch(node.name)
            self.news.add(node.name)
            return known
        node.version = known.version + 1 if known is not None else 0
        self.nodes[node.name] = node
        (self.pooled.add if node.pool else self.pooled.discard)(node.name)
        (self.with_end.add if node.leaves_ms < NO_END else self.with_end.discard)(node.name)
        if node.pool:
            self.pool_architectures[node.pool] = node.arch
        self.forget_derived()
        return node

    def remove(self, name: str) -> None:
        if self.nodes.pop(name, None) is not None:
            for names in (self.open, self.pooled, self.with_end):
                names.discard(name)
            self._changed.pop(name, None)
            self._remote_costs.pop(name, None)
            self.routes.forget(name)
            self.forget_derived()

    def forget_derived(self) -> None:
        """Clears the caches that depend on the set of nodes, or on their routes."""
        self._ranks.clear()
        self._could.clear()
        self._by_disk.clear()
        reported = {node.arch for node in self.nodes.values()}.union(self.pool_architectures.values())
        self.architectures = sorted(reported - {""})
        self.news.update(self.nodes)

    def forget_needs(self) -> None:
        """Clears all that is cached by need."""
        self.forget_derived()
        for node in self.nodes.values():
            node.forget_needs()

    def set_open(self, name: str, on: bool) -> None:
        """Sets whether this node may be given work now."""
        if on:
            self._note_remoteness(name)
        if on and name not in self.open:
            self.open.add(name)
            self.nodes[name].version += 1
            self._touch(name)
            self.news.add(name)
        elif not on:
            self.open.discard(name)  # its entries are skipped when they come up

    def _note_remoteness(self, name: str) -> None:
        cost = REMOTE_COST * self._remoteness(name)
        if cost != self._remote_costs.get(name, 0.0):
            self._remote_costs[name] = cost
            self.note_change(name)

    def note_change(self, name: str) -> None:
        """Invalidates a node's scores after its files changed, or after a direct call of `PlannedNode.take`."""
        if name in self.nodes:
            self.nodes[name].version += 1
            self._touch(name)

    def take(self, need: Need, name: str, gpus: tuple[int, ...]) -> None:
        """Allocates the need on these GPUs of this node."""
        self.nodes[name].take(need, gpus)
        self._touch(name)

    def give(self, need: Need, name: str, gpus: tuple[int, ...]) -> None:
        """The reverse of `take`."""
        self.nodes[name].give(need, gpus)
        self._touch(name)
        self.news.add(name)

    def _touch(self, name: str) -> None:
        self._changes += 1
        self._changed.pop(name, None)
        self._changed[name] = self._changes

    # -- which nodes fit ------------------------------------------------------------------------------------------

    def could(self, need: Need) -> Need | None:
        """The need to search with, keeping those hints from failed attempts that some node can satisfy. Returns None if
        no node could ever serve it, even without hints."""
        if need in self._could:
            return self._could[need]
        found = self._first_variant(need)
        if not need.disk_mb:  # the total disk of a node changes all the time
            if len(self._could) >= 4 * MAX_RANKS:
                self._could.clear()
            self._could[need] = found
        elif need.has_hints:
            self._by_disk.add(need)
        return found

    def could_among(self, need: Need, is_usable: Callable[[PlannedNode], bool]) -> Need | None:
        """Like `could`, for some of the nodes only. It is not cached."""
        nodes = list(filter(is_usable, self.nodes.values()))
        names = {
            variant: [node.name for node in nodes if node.admits(variant) is not None]
            for variant in without_hints(need)
        }
        variants = [variant for variant in names if len(names[variant]) >= need.nodes]
        if need.nodes > 1 and need.routes != "ignore" and self.routes.has_gaps:  # a hint must not split a gang
            variants.sort(key=lambda variant: self.routes.group(names[variant], need.nodes) is None)
        return next(iter(variants), None)

    def _first_variant(self, need: Need) -> Need | None:
        if need.nodes > 1 and need.has_hints:
            return self.could_among(need, lambda node: True)
        return next((variant for variant in without_hints(need) if self._any_admits(variant)), None)

    def _any_admits(self, need: Need) -> bool:
        found = (True for node in self.nodes.values() if node.admits(need) is not None)
        return sum(islice(found, need.nodes)) >= need.nodes

    def _rank(self, need: Need) -> _Rank:
        rank = self._ranks.get(need)
        if rank is None:
            rank = self._ranks[need] = _Rank((self.could(need) or need) if need.has_hints else need)
            self._score_all(rank)
            while len(self._ranks) > MAX_RANKS and not self.keep_ranks:
                self._ranks.popitem(last=False)
        else:
            self._ranks.move_to_end(need)
        if len(rank.heap) > 4 * len(self.nodes) + 64:
            rank.heap = []
            self._score_all(rank)
        if rank.upto < self._changes:
            self._score_changed(rank)
        return rank

    def _score_all(self, rank: _Rank) -> None:
        rank.upto = self._changes
        for name in self.open:
            self._score(rank, self.nodes[name])
        self.scored += len(self.open)

    def _score_changed(self, rank: _Rank) -> None:
        for name, change in reversed(self._changed.items()):
            if change <= rank.upto:
                break
            if name in self.open:
                self._score(rank, self.nodes[name])
            self.scored += 1
        rank.upto = self._changes

    def _score(self, rank: _Rank, node: PlannedNode) -> None:
        found = self._candidate(rank.need, node)
        if found is not None:
            heapq.heappush(rank.heap, found)

    def _candidate(self, need: Need, node: PlannedNode) -> CandidateNode | None:
        free = node.fitting(need)
        if free is None:
            return None
        cost, gpus = self._scoring.cost(need, node, free)
        if need.prefer == "memory":
            cost = -float(node.total_memory_mb)
        lacks_files = sum(not self.has_files(node.name, root) for root in need.files) if need.files else 0
        if node.pool:
            cost, lacks_files = FILES_COST * lacks_files - _fullness(node), 0
        cost += self._remote_costs.get(node.name, 0.0)
        # Each busy core may be a job that is about to write outputs.
        short = shortage(self.free_bytes(node.name), 1 + max(node.total_cpu_milli - node.cpu_milli, 0) // 1000)
        return CandidateNode(
            _detour(need, node), short, lacks_files, cost, node.name, node.version, gpus, self._scoring.epoch
        )

    def _top(self, rank: _Rank) -> CandidateNode | None:
        """The best valid entry. A top entry from an older epoch is rescored, until the top entry is current."""
        heap, epoch = rank.heap, self._scoring.epoch
        while heap:
            best = heap[0]
            node = self.nodes.get(best.name)
            valid = node is not None and node.version == best.version and best.name in self.open
            if valid and best.epoch == epoch:
                return best
            heapq.heappop(heap)
            if valid and node is not None:
                self._score(rank, node)
        return None

    def score(self, need: Need, node: PlannedNode, free: Sequence[int]) -> tuple[float, tuple[int, ...]]:
        """The cost of serving the need on a node, and the GPUs chosen from `free`."""
        return self._scoring.cost(need, node, free)

    def candidates(self, need: Need) -> Generator[CandidateNode, None, None]:
        """The open nodes that fit now, best first. Nothing may be taken from them until the iterator is closed."""
        rank = self._rank(need)
        seen: list[CandidateNode] = []
        try:
            while (best := self._top(rank)) is not None:
                seen.append(heapq.heappop(rank.heap))
                yield best
        finally:
            for candidate in seen:
                heapq.heappush(rank.heap, candidate)

    def preferring(self, need: Need, names: Sequence[str]) -> Generator[CandidateNode, None, None]:
        """Like `candidates`, but these nodes come, in their order, before all that are better only by their cost."""
        wanted, preferred = self._rank(need).need, set(names)
        first = filter(None, (self._candidate(wanted, self.nodes[name]) for name in names if name in self.open))
        with closing(self.candidates(need)) as best:
            others = (candidate for candidate in best if candidate.name not in preferred)
            yield from heapq.merge(sorted(first, key=_before_cost), others, key=_before_cost)

    def best(self, need: Need) -> CandidateNode | None:
        """The best open node that fits now."""
        return self._top(self._rank(need))

    def scan(self, need: Need, names: Iterable[str]) -> tuple[Need, list[CandidateNode]]:
        """Like `could` and `candidates`, but checks each of these nodes and uses neither the ranks nor their caches."""
        if need.has_hints:
            need = self._first_variant(need) or need
        return need, sorted(filter(None, (self._candidate(need, self.nodes[name]) for name in names)))


def _before_cost(candidate: CandidateNode) -> tuple[int, int, int]:
    return candidate.detour, candidate.shortage, candidate.lacks_files


def _detour(need: Need, node: PlannedNode) -> int:
    """1 if the node is a second choice. CPU jobs avoid GPU nodes, unless they prefer them. Pool nodes come
    after all of those, and a last resort after them."""
    if node.name in need.last_resort:
        return LAST_RESORT
    detour = IN_POOL if node.pool else 0
    if need.gpus:
        return detour
    return detour + (bool(node.gpus) != (need.prefer == "gpus"))


def _fullness(node: PlannedNode) -> float:
    """The used fraction of a node's cores plus that of its GPUs."""
    cpus = 1 - node.cpu_milli / node.total_cpu_milli if node.total_cpu_milli else 0.0
    return cpus + sum(WHOLE - gpu.share for gpu in node.gpus) / (WHOLE * len(node.gpus) or 1)
