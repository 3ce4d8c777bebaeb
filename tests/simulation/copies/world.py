"""Virtual time, and the true state of the nodes and their disks."""

from __future__ import annotations

import heapq
import random
from collections import Counter
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass, field
from itertools import count, permutations
from typing import Any

MB, GB = 1 << 20, 1 << 30
LASTING, SPOT, POOL = "lasting", "spot", "pool"
OUTPUTS, SNAPSHOT, DEFINITION = "outputs", "snapshot", "definition"


class Signal(list[Any]):
    """The processes that wait for an event."""


Process = Generator[float | Signal, None, Any]  # yields the seconds or the signal that it waits for


@dataclass(eq=False)
class Node:
    name: str
    site: str
    machine: str
    zone: str = ""
    kind: str = LASTING
    capacity_bytes: int = 1000 * GB
    wish: bool | None = None  # to vote
    is_dialable: bool = True
    started_at: float = 0.0
    leaving_since: float | None = None
    is_up: bool = True
    is_lost: bool = False  # with its disk
    island: int = 0  # only nodes on the same island reach each other
    jobs: int = 0  # that have exited here, and whose result is not yet recorded
    used_bytes: int = 0
    foreign_bytes: int = 0  # what other programs have written to its disk

    @property
    def free_bytes(self) -> int:
        return max(self.capacity_bytes - self.used_bytes - self.foreign_bytes, 0)

    @property
    def is_leaving(self) -> bool:
        return self.leaving_since is not None

    def reaches(self, other: Node) -> bool:
        return self.is_up and other.is_up and self.island == other.island


@dataclass(eq=False)
class Tree:
    root: str
    kind: str
    size_bytes: int
    holders: dict[str, Node] = field(default_factory=dict)  # includes lost nodes until they are forgotten
    job: LongJob | None = None
    acknowledged_at: float | None = None
    is_dropped: bool = False


@dataclass(eq=False)
class LongJob:
    name: str
    interval_seconds: float
    size_bytes: int
    host: Node | None = None
    placed_at: float = 0.0
    snapshots: list[Tree] = field(default_factory=list)  # those that the queue keeps, the newest first


class World:
    """`on_nodes` is called when nodes have changed, and `on_tree` when a tree has gained or lost a copy."""

    def __init__(self, seed: int, story: list[str] | None = None) -> None:
        self.seed, self.story, self.now = seed, story, 0.0
        self.nodes: dict[str, Node] = {}
        self.needed: dict[str, Tree] = {}  # the acknowledged trees, by root
        self.long_jobs: dict[str, LongJob] = {}
        self.apart_since: dict[tuple[str, str], float] = {}  # for the pairs of nodes that do not reach each other
        self.disturbed_at = 0.0  # the last fault, recovery or change of voters
        self.seen = Counter[str]()
        self.on_nodes: list[Callable[[], None]] = []
        self.on_tree: list[Callable[[Tree], None]] = []
        self.views_changed = Signal()
        self._heap: list[tuple[float, int, Callable[..., None], tuple[Any, ...]]] = []
        self._numbers, self._trees = count(), count(1)

    # -- time ----------------------------------------------------------------------------------------------------------

    def stream(self, name: str) -> random.Random:
        """An independent random stream, so that draws for one purpose do not affect another."""
        return random.Random(f"{name} {self.seed}")

    def after(self, seconds: float, act: Callable[..., None], *args: Any) -> None:
        heapq.heappush(self._heap, (self.now + seconds, next(self._numbers), act, args))

    def spawn(self, process: Process) -> None:
        awaited = next(process, None)
        if isinstance(awaited, Signal):
            awaited.append(process)
        elif awaited is not None:
            self.after(awaited, self.spawn, process)

    def fire(self, signal: Signal) -> None:
        for process in signal:
            self.after(0.0, self.spawn, process)
        signal.clear()

    def run(self, seconds: float) -> None:
        heap, until = self._heap, self.now + seconds
        while heap and heap[0][0] <= until:
            self.now, _, act, args = heapq.heappop(heap)
            act(*args)
        self.now = until

    @property
    def is_idle(self) -> bool:
        return not self._heap

    def note(self, what: str, *about: object) -> None:
        """Counts an event, and adds it to the transcript if one is recorded."""
        self.seen[what] += 1
        if self.story is not None:
            self.story.append(f"{self.now:10.1f}  {what}: {' '.join(map(str, about))}")

    # -- nodes ---------------------------------------------------------------------------------------------------------

    def change(self, what: str, nodes: Iterable[Node], **state: Any) -> None:
        """Sets attributes of nodes. A new node joins the cluster."""
        nodes = [node for node in nodes if not node.is_lost]
        for node in nodes:
            self.nodes[node.name] = node
            vars(node).update(state)
        self.note(what, *(f"{node.name} ({node.kind}, {node.machine} at {node.site})" for node in nodes))
        self.apart_since = {
            (a.name, b.name): self.apart_since.get((a.name, b.name), self.now)
            for a, b in permutations(self.nodes.values(), 2)
            if not a.reaches(b)
        }
        self.disturbed_at = self.now
        for hook in self.on_nodes:
            hook()

    def absent_for(self, observer: Node, node: Node) -> float | None:
        since = self.apart_since.get((observer.name, node.name))
        return None if since is None else self.now - since

    def forget(self, node: Node) -> None:
        del self.nodes[node.name]
        for tree in self.needed.values():
            tree.holders.pop(node.name, None)
        self.change("forgotten", [])

    # -- disks ---------------------------------------------------------------------------------------------------------

    def new_tree(self, kind: str, size_bytes: int, node: Node, job: LongJob | None = None) -> Tree:
        tree = Tree(f"{kind}-{next(self._trees)}", kind, size_bytes, job=job)
        self.store(tree, node)
        return tree

    def store(self, tree: Tree, node: Node) -> None:
        if node.name not in tree.holders:
            tree.holders[node.name] = node
            node.used_bytes += tree.size_bytes
            self.note("stored", tree.root, node.name)
            self._changed(tree)

    def delete(self, tree: Tree, node: Node) -> None:
        del tree.holders[node.name]
        node.used_bytes -= tree.size_bytes
        self.note("deleted as surplus", tree.root, node.name)
        self._changed(tree)

    def acknowledge(self, tree: Tree) -> None:
        self.needed[tree.root], tree.acknowledged_at = tree, self.now
        self.note(f"acknowledged {tree.kind}", tree.root, *tree.holders)
        self._changed(tree)

    def drop(self, tree: Tree) -> None:
        """The cluster no longer needs the tree."""
        for node in tree.holders.values():
            node.used_bytes -= tree.size_bytes
        tree.holders, tree.is_dropped = {}, True
        self.needed.pop(tree.root, None)
        self._changed(tree)

    def _changed(self, tree: Tree) -> None:
        if tree.acknowledged_at is not None:
            for hook in self.on_tree:
                hook(tree)
