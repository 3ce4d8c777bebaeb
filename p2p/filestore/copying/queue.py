"""Makes the copies that `coordination.scheduling.copies` asks for, fewest copies first. Runs on the event loop.

Each kind of work has a queue of its own with its own `CopyLimits`, so that a job never waits behind a repair, nor a
repair behind a slow copy to another site. A queue chooses a node only when it starts a copy, from what its `Carrier`
knows at that moment.
"""

from __future__ import annotations

import asyncio
import heapq
import logging
import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine, Mapping, Sequence, Set
from functools import partial
from typing import Any, NamedTuple, Protocol

from coordination.scheduling.copies import LEAVING, CopyNeed, SafetyVerdict, StorageNodes, assess
from p2p.filestore.copying.bulk_copies import BulkCopies
from p2p.system.tasks import cancel_all

log = logging.getLogger(__name__)

LOOK_AHEAD = 32  # how many waiting trees may be skipped because their targets are busy
FULL_NODE_FACTOR = 6  # a node that is short of space is asked again this many times later

Alternatives = Callable[[], Sequence[str]]


class CopyResult(NamedTuple):
    """`node` may be one of the alternatives. `failure` is empty if it has the tree."""

    node: str
    failure: str = ""


class Carrier(Protocol):
    """Knows where trees are, and transfers them."""

    @property
    def fleet(self) -> StorageNodes: ...

    def holders(self, root: str) -> Set[str]:
        """Includes the nodes for which `send` has succeeded."""

    def order_among_equals(self, root: str, node: str) -> Any:
        """A sort key for targets that are equally good and equally busy."""

    def send(self, root: str, node: str, alternatives: Alternatives) -> Coroutine[Any, Any, CopyResult]: ...


class CopyLimits(NamedTuple):
    """The numbers of copies at a time. A node that has rejected a tree is not asked for `retry_seconds`."""

    in_all: float = math.inf
    per_target: float = math.inf
    per_holder: float = math.inf  # of one tree, since its holders serve them
    retry_seconds: float = math.inf


class _Refusal(NamedTuple):
    reason: str
    until: float


class _Waiting(NamedTuple):
    copies: int
    position: int
    root: str


class CopyQueue:
    """With `send_bundle`, a long backlog is first tried in bundles. It returns the trees that the node then has.
    `on_progress` is called when a bundle has arrived, and when the last copy has finished."""

    def __init__(
        self,
        carrier: Carrier,
        limits: CopyLimits,
        *,
        send_bundle: Callable[[Sequence[str], str], Awaitable[Set[str]]] | None = None,
        on_progress: Callable[[], None] = lambda: None,
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._carrier, self._limits, self._on_progress, self._monotonic = carrier, limits, on_progress, monotonic
        self._bulk = BulkCopies(send_bundle, self._after_bundle) if send_bundle is not None else None
        self._needs: Mapping[str, CopyNeed] = {}
        self._waiting: list[_Waiting] = []  # a heap
        self._under_way: dict[str, dict[str, asyncio.Task[CopyResult]]] = {}  # by root and node
        self._load = Counter[str]()  # the copies under way, by node
        self._refusals: dict[str, dict[str, _Refusal]] = {}  # by root and node

    @classmethod
    async def make(cls, carrier: Carrier, root: str, need: CopyNeed) -> list[str]:
        """Copies one tree until it has what it needs, or every node has rejected it. Returns their reasons."""
        finished = asyncio.Event()
        queue = cls(carrier, CopyLimits(), on_progress=finished.set)
        queue.plan({root: need})
        try:
            if queue._under_way:
                await finished.wait()
        finally:
            await queue.stop()
        return list(dict.fromkeys(queue.refusals(root).values()))

    def plan(self, needs: Mapping[str, CopyNeed]) -> None:
        """Replaces the trees that are to be copied. Among those with equally many copies, the first go first. The
        copies of other trees are cancelled."""
        self._needs = needs
        self._cancel_unwanted()
        self._forget_refusals()
        bulk = self._bulk
        if bulk is not None:
            bulk.plan(self._targets_for_bundles())
        singly = (root for root in needs if bulk is None or root not in bulk)
        self._waiting = [self._entry(root, position) for position, root in enumerate(singly)]
        heapq.heapify(self._waiting)
        self._start_copies()

    def coming(self, root: str) -> Set[str]:
        """The nodes that are receiving a tree on its own."""
        return self._under_way.get(root, {}).keys()

    def refusals(self, root: str) -> dict[str, str]:
        """Why nodes have not accepted a tree, by node. A reason is kept until that node has been asked again."""
        return {node: refusal.reason for node, refusal in self._refusals.get(root, {}).items()}

    async def stop(self) -> None:
        """Cancels all copies. The queue can be given a new plan afterwards."""
        self._needs, self._waiting = {}, []
        if self._bulk is not None:
            await self._bulk.stop()
        if self._under_way:
            await cancel_all([task for copies in self._under_way.values() for task in copies.values()])

    def _cancel_unwanted(self) -> None:
        """Cancels the copies of trees that are no longer planned, and those to nodes that are leaving."""
        nodes = self._carrier.fleet.nodes
        for root, copies in self._under_way.items():
            for node, task in copies.items():
                is_leaving = node in nodes and nodes[node].risk == LEAVING
                if (root not in self._needs or is_leaving) and node not in self._carrier.holders(root):
                    task.cancel()

    def _forget_refusals(self) -> None:
        """A node may have rejected a copy because it was restarting, so it is asked again as soon as it returns."""
        targets = self._carrier.fleet.accepting
        self._refusals = {
            root: {node: refusal for node, refusal in refusals.items() if node in targets}
            for root, refusals in self._refusals.items()
            if root in self._needs
        }

    def _rejecting(self, root: str) -> frozenset[str]:
        now = self._monotonic()
        return frozenset(node for node, refusal in self._refusals.get(root, {}).items() if refusal.until > now)

    def _targets_for_bundles(self) -> dict[str, str]:
        """Fewest copies first. Most trees of a long backlog have the same holders, and share one verdict. A tree that
        prefers a node is a snapshot, which is too urgent and usually too large for a bundle."""
        verdicts: dict[tuple[frozenset[str], CopyNeed, frozenset[str]], SafetyVerdict] = {}
        targets = {}
        for root, need in sorted(self._needs.items(), key=lambda item: len(self._carrier.holders(item[0]))):
            if need.preferred or root in self._under_way:
                continue
            case = holders, _, rejecting = frozenset(self._carrier.holders(root)), need, self._rejecting(root)
            if case not in verdicts:
                verdicts[case] = assess(holders, need, self._carrier.fleet, rejecting)
            if nodes := verdicts[case].targets:
                targets[root] = nodes[hash(root) % len(nodes)]
        return targets

    def _after_bundle(self, left_out: Set[str]) -> None:
        for root in sorted(left_out & self._needs.keys()):
            heapq.heappush(self._waiting, self._entry(root, len(self._needs)))
        self._start_copies()
        self._on_progress()

    def _entry(self, root: str, position: int) -> _Waiting:
        return _Waiting(len(self._carrier.holders(root)) + len(self.coming(root)), position, root)

    def _start_copies(self) -> None:
        skipped: list[_Waiting] = []
        while self._waiting and self._load.total() < self._limits.in_all and len(skipped) < LOOK_AHEAD:
            entry = heapq.heappop(self._waiting)
            if not self._start_copy(entry):
                skipped.append(entry)
        for entry in skipped:
            heapq.heappush(self._waiting, entry)

    def _start_copy(self, entry: _Waiting) -> bool:
        """Returns False if the best targets are busy. Waiting for them is better than a copy that must move later."""
        root, carrier = entry.root, self._carrier
        holders, coming = carrier.holders(root), self.coming(root)
        if len(coming) >= self._limits.per_holder * max(len(holders), 1):
            return True
        verdict = assess({*holders, *coming}, self._needs[root], carrier.fleet, self._rejecting(root))
        if not verdict.targets:
            return True
        # A node that has rejected the tree before comes last, or two slow rejections could take turns for ever.
        refused = self._refusals.get(root, ())
        node = min(
            verdict.targets,
            key=lambda node: (node in refused, self._load[node], carrier.order_among_equals(root, node)),
        )
        if self._load[node] >= self._limits.per_target:
            return False

        def alternatives() -> list[str]:
            taken = {*carrier.holders(root), *self.coming(root), *self._rejecting(root)}
            return [other for other in verdict.alternatives if other not in taken]

        task = asyncio.create_task(carrier.send(root, node, alternatives), name=f"copy-{root[:12]}-{node}")
        self._under_way.setdefault(root, {})[node] = task
        self._load[node] += 1
        task.add_done_callback(partial(self._after_copy, entry, node))
        heapq.heappush(self._waiting, self._entry(root, entry.position))
        return True

    def _after_copy(self, entry: _Waiting, node: str, task: asyncio.Task[CopyResult]) -> None:
        root = entry.root
        self._load[node] -= 1
        del self._under_way[root][node]
        if not self._under_way[root]:
            del self._under_way[root]
        if not task.cancelled():
            self._note_result(root, _result_of(task, node))
            if root in self._needs:
                heapq.heappush(self._waiting, self._entry(root, entry.position))
        self._start_copies()
        if not self._under_way:
            self._on_progress()

    def _note_result(self, root: str, sent: CopyResult) -> None:
        if not sent.failure:
            self._refusals.get(root, {}).pop(sent.node, None)
            return
        target = self._carrier.fleet.nodes.get(sent.node)
        seconds = self._limits.retry_seconds * (FULL_NODE_FACTOR if target is not None and target.shortage else 1)
        self._refusals.setdefault(root, {})[sent.node] = _Refusal(sent.failure, self._monotonic() + seconds)


def _result_of(task: asyncio.Task[CopyResult], node: str) -> CopyResult:
    if (error := task.exception()) is None:
        return task.result()
    log.error("the copy to %s has failed", node, exc_info=error)
    return CopyResult(node, f"{node}: an unexpected error, {type(error).__name__}: {error}")
