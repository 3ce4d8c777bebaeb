"""Copies a leaving node's needed trees to the remaining nodes, least replicated first. Runs on the event loop.

Only copies that the leader has recorded on a staying node count, and a tree in the archive needs none.
"""

from __future__ import annotations

import asyncio
import random
import time
from collections import Counter
from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from coordination.leader.files.holders import ARCHIVE
from p2p.filestore.copying.bulk_copies import BulkCopies
from p2p.filestore.fetching import slowness
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Held
from p2p.system.tasks import cancel_all

PAGE = 1_000
MOST_AT_ONCE = 6  # leaves threads and bandwidth for the last snapshots of jobs
REPORT_SECONDS = 3.0  # the leader hears of a new copy within this time; no other node is asked meanwhile
RETRY_SECONDS = 3.0  # before a node is asked again for a tree that it did not take


class Shortfall(NamedTuple):
    """The trees that lack copies on staying nodes."""

    files: int = 0
    bytes: int = 0
    trees: int = 0
    only_here: int = 0  # trees that no staying node has
    refusal: str = ""  # set if all possible nodes have refused every one of them


@dataclass
class _Short:
    held: Held
    holders: set[str]  # staying nodes that have the tree, or are taking it


class Evacuation:
    """`survey` finds the missing copies and starts them. `on_idle` is called when they have finished."""

    def __init__(self, files: NodeFiles, on_idle: Callable[[], None]) -> None:
        self._files, self._on_idle = files, on_idle
        self._staying: Mapping[str, bool] = {}
        self._slowness: Mapping[str, slowness.Slowness] = {}
        self._zones: Mapping[str, str] = {}
        self._short: dict[str, _Short] = {}
        self._queue: list[str] = []  # a root for each missing copy, the most urgent last
        self._copying: dict[tuple[str, str], asyncio.Task[None]] = {}  # by root and node
        self._given: dict[tuple[str, str], float] = {}  # when
        self._refused: dict[tuple[str, str], tuple[float, str]] = {}  # when, and why
        self._bulk = BulkCopies(files.give_bundle, self._note_bundle)

    async def survey(self, staying: Mapping[str, bool]) -> Shortfall:
        """`staying` maps each node that stays to whether it is a spot machine. Raises Refused or OutcomeUnknown if no
        leader responds; the copies from the previous survey then continue."""
        wanted = max(min(self._files.settings.copies, len(staying)), 1)
        held = {one.root: one for one in self._files.store.held()}
        roots, short = list(held), dict[str, _Short]()
        for at in range(0, len(roots), PAGE):
            needed = await self._files.leader.needed_files(roots[at : at + PAGE])
            for root, nodes in (await self._files.leader.holders(list(needed))).items():
                if ARCHIVE not in nodes and len(holders := staying.keys() & nodes) < wanted:
                    short[root] = _Short(held[root], holders)
        self._staying, self._short = staying, short
        self._slowness = slowness.of_targets(self._files.network, staying)
        self._zones = self._files.peers.zones()
        self._refused = {copy: refusal for copy, refusal in self._refused.items() if copy[0] in short}
        shortfall = Shortfall(
            files=sum(one.held.files for one in short.values()),
            bytes=sum(one.held.data_bytes for one in short.values()),
            trees=len(short),
            only_here=sum(not one.holders for one in short.values()),
            refusal=self._common_refusal(),
        )
        self._given = {copy: at for copy, at in self._given.items() if time.monotonic() - at < REPORT_SECONDS}
        for root, node in (*self._copying, *self._given):
            if root in short and node in staying:
                short[root].holders.add(node)
        missing = [
            (n, one.held.data_bytes, root) for root, one in short.items() for n in range(len(one.holders), wanted)
        ]
        urgent_first = [root for _, _, root in sorted(missing)]
        self._bulk.plan({root: to for root in dict.fromkeys(urgent_first) if (to := self._choose_node(root))})
        self._queue = [root for root in reversed(urgent_first) if root not in self._bulk]
        self._start_copies()
        return shortfall

    def _note_bundle(self, node: str, taken: Set[str], left_out: Set[str]) -> None:
        self._given.update(((root, node), time.monotonic()) for root in taken)
        self._queue += left_out & self._short.keys()
        self._start_copies()
        self._on_idle()

    def _common_refusal(self) -> str:
        copies = [(root, node) for root, one in self._short.items() for node in self._staying.keys() - one.holders]
        return self._refused[copies[0]][1] if copies and all(copy in self._refused for copy in copies) else ""

    def _start_copies(self) -> None:
        while self._queue and len(self._copying) < MOST_AT_ONCE:
            root = self._queue.pop()
            if (node := self._choose_node(root)) is not None:
                self._short[root].holders.add(node)
                copy = self._copy(root, self._short[root].held.data_bytes, node)
                self._copying[root, node] = asyncio.create_task(copy, name=f"evacuate-{root[:12]}")

    def _choose_node(self, root: str) -> str | None:
        """Prefers a node that has not refused the tree, then a long-lived one for one copy, then another zone, then
        a fast node, and then the least busy."""
        holders, now = self._short[root].holders, time.monotonic()
        nodes = [
            node
            for node in self._staying.keys() - holders
            if (root, node) not in self._refused or now - self._refused[root, node][0] >= RETRY_SECONDS
        ]
        random.shuffle(nodes)
        only_on_spot = all(self._staying[node] for node in holders)
        busy = Counter(node for _, node in self._copying)
        return min(
            nodes,
            key=lambda node: (
                (root, node) in self._refused,
                only_on_spot and self._staying[node],
                self._shares_zone(node, holders),
                self._slowness[node],
                busy[node],
            ),
            default=None,
        )

    def _shares_zone(self, node: str, holders: Set[str]) -> bool:
        return node in self._zones and self._zones[node] in map(self._zones.get, holders)

    def _alternatives(self, root: str, chosen: str) -> list[str]:
        """The nodes to which a slow copy may move."""
        if root not in self._short:
            return []
        nodes = self._staying.keys() - self._short[root].holders
        if not self._staying.get(chosen):
            nodes = {node for node in nodes if not self._staying[node]}
        others = self._short[root].holders - {chosen}
        if not self._shares_zone(chosen, others):
            nodes = {node for node in nodes if not self._shares_zone(node, others)}
        return sorted((node for node in nodes if (root, node) not in self._refused), key=self._slowness.__getitem__)

    async def _copy(self, root: str, size_bytes: int, chosen: str) -> None:
        alternatives = partial(self._alternatives, root, chosen)
        try:
            node, why = await self._files.outgoing.send(root, size_bytes, chosen, alternatives)
        finally:
            del self._copying[root, chosen]
        if why:
            self._refused[root, node] = (time.monotonic(), why)
        else:
            self._refused.pop((root, node), None)
            self._given[root, node] = time.monotonic()
            if root in self._short and node in self._staying:
                self._short[root].holders.add(node)  # the copy may have moved
        self._start_copies()
        if not self._copying:
            self._on_idle()

    async def stop(self) -> None:
        await self._bulk.stop()
        tasks = list(self._copying.values())
        self._queue = []
        await cancel_all(tasks)
        self._copying, self._short, self._refused = {}, {}, {}
