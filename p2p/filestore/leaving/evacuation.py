"""Copies a leaving node's needed trees to the remaining nodes, least replicated first. Runs on the event loop.

Only copies that the leader has recorded on a staying node count, and a tree in the archive needs none.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Sequence, Set
from functools import cache, partial
from typing import Any, NamedTuple

from coordination.leader.files.holders import ARCHIVE
from coordination.scheduling.copies import CopyNeed, Gap, StorageNodes, assess, need_of_departure
from p2p.filestore.copying.queue import Alternatives, CopyLimits, CopyQueue, CopyResult
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import HeldTree

PAGE = 1_000
LIMITS = CopyLimits(in_all=6, retry_seconds=3.0)  # leaves threads and bandwidth for the last snapshots of jobs
REPORT_SECONDS = 3.0  # the leader hears of a new copy within this time; no other node is asked meanwhile


class Shortfall(NamedTuple):
    """The trees that lack copies on staying nodes."""

    files: int = 0
    bytes: int = 0
    trees: int = 0
    only_here: int = 0  # trees that no staying node has
    refusal: str = ""  # set if all possible nodes have refused every one of them


class _Short(NamedTuple):
    held: HeldTree
    holders: Set[str]  # staying nodes that have the tree, according to the leader
    need: CopyNeed


class Evacuation:
    """`survey` finds the missing copies and starts them. `on_idle` is called when they have finished."""

    def __init__(self, files: NodeFiles, on_idle: Callable[[], None]) -> None:
        self._files = files
        self.fleet = StorageNodes({})
        self._short: dict[str, _Short] = {}
        self._given: dict[str, dict[str, float]] = {}  # when, by root and node
        self._queue = CopyQueue(self, LIMITS, send_bundle=self._send_bundle, on_progress=on_idle)

    async def survey(self, staying: Set[str]) -> Shortfall:
        """Raises Refused or OutcomeUnknown if no leader responds; the copies from the previous survey then continue."""
        fleet = self._files.targets.after_departure(staying)
        need_of = cache(partial(need_of_departure, self._files.node, copies=self._files.settings.copies, fleet=fleet))
        held = {tree.root: tree for tree in self._files.store.held()}
        roots, short = list(held), dict[str, _Short]()
        for at in range(0, len(roots), PAGE):
            needed = await self._files.leader.needed_files(roots[at : at + PAGE])
            for root, nodes in (await self._files.leader.holders(list(needed))).items():
                holders = frozenset(staying & set(nodes))
                if ARCHIVE not in nodes and (need := need_of(holders)) is not None:
                    short[root] = _Short(held[root], holders, need)
        self.fleet, self._short = fleet, short
        self._forget_reported()
        awaited = [tree for tree in short.values() if self._is_awaited(tree)]
        shortfall = Shortfall(
            files=sum(tree.held.files for tree in awaited),
            bytes=sum(tree.held.data_bytes for tree in awaited),
            trees=len(awaited),
            only_here=sum(not tree.holders for tree in awaited),
            refusal=self._common_refusal(awaited, staying),
        )
        smallest_first = sorted(short.values(), key=lambda tree: (tree.held.data_bytes, tree.held.root))
        self._queue.plan({tree.held.root: tree.need for tree in smallest_first})
        return shortfall

    def _is_awaited(self, tree: _Short) -> bool:
        """A tree that has its number of copies keeps this node only while some neighbour may still take it."""
        if tree.need.up_to is Gap.COPIES:
            return True
        return bool(assess(tree.holders, tree.need, self.fleet, self._queue.refusals(tree.held.root)).targets)

    def _forget_reported(self) -> None:
        since = time.monotonic() - REPORT_SECONDS
        recent = ((root, {node: at for node, at in given.items() if at > since}) for root, given in self._given.items())
        self._given = {root: given for root, given in recent if given}

    def _common_refusal(self, trees: Sequence[_Short], staying: Set[str]) -> str:
        reason = ""
        for tree in trees:
            refusals = self._queue.refusals(tree.held.root)
            for node in staying - tree.holders:
                if not (reason := refusals.get(node, "")):
                    return ""
        return reason

    def holders(self, root: str) -> Set[str]:
        recorded = self._short[root].holders if root in self._short else ()
        return {self._files.node, *recorded, *self._given.get(root, ())}

    def order_among_equals(self, root: str, node: str) -> Any:
        return hash((root, node))

    async def send(self, root: str, node: str, alternatives: Alternatives) -> CopyResult:
        size_bytes = held.data_bytes if (held := self._files.store.find(root)) is not None else 0
        sent = CopyResult(*await self._files.outgoing.send(root, size_bytes, node, alternatives))
        if not sent.failure:
            self._note_given([root], sent.node)
        return sent

    async def _send_bundle(self, roots: Sequence[str], node: str) -> Set[str]:
        taken = await self._files.give_bundle(roots, node)
        self._note_given(taken, node)
        return taken

    def _note_given(self, roots: Collection[str], node: str) -> None:
        for root in roots:
            self._given.setdefault(root, {})[node] = time.monotonic()

    async def stop(self) -> None:
        await self._queue.stop()
        self._short = {}
        self._queue.plan({})  # forgets the refusals
