"""Copies a tree of this node while a job or a client waits. Runs on the event loop.

It gets its number of copies on the nodes that take them soonest. The leader closes its other gaps afterwards, which
takes some seconds. A small tree of a job is therefore also pushed to a far node immediately, without waiting for it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Collection, Coroutine, Set
from functools import partial
from typing import Any, NamedTuple

from coordination.scheduling.copies import LEAVING, CopyNeed, Gap, StorageNodes, assess, gaps_of
from p2p.filestore.copying import bundles
from p2p.filestore.copying.outgoing_copies import OutgoingCopies
from p2p.filestore.copying.pushes import Pushed, Pushes
from p2p.filestore.copying.queue import Alternatives, CopyQueue, CopyResult
from p2p.filestore.copying.targets import CopyTargets
from p2p.filestore.storing.store import HeldTree, Store
from p2p.system.tasks import cancel_all, wait_unless
from p2p.transfer.listing import WHOLE_BYTES


class TreeCopies(NamedTuple):
    """The nodes that have a tree. If they are fewer than `wanted`, `refusals` has the reasons."""

    nodes: list[str]
    wanted: int
    refusals: list[str]


class Senders(NamedTuple):
    """The parts of a node that its awaited trees share."""

    node: str
    store: Store
    targets: CopyTargets
    pushes: Pushes
    outgoing: OutgoingCopies


class AwaitedTree:
    """The `Carrier` of one tree."""

    def __init__(self, root: str, senders: Senders, *, is_of_attempt: bool) -> None:
        self._root, self._senders = root, senders
        held = senders.store.find(root)
        self._size_bytes = held.data_bytes if held is not None else 0
        self._small = held if held is not None and _is_worth_pushing(held, is_of_attempt=is_of_attempt) else None
        # An attempt's tree is nearly always new, and a surplus copy of a small one costs less than asking the leader.
        self._is_assumed_new = is_of_attempt and self._small is not None
        self._may_push_ahead = False
        self._holders = {senders.node} if held is not None else set()
        self.fleet: StorageNodes = senders.targets.fleet(self._size_bytes if self._small is None else WHOLE_BYTES)

    def may_have_copies(self, copies: int) -> bool:
        """Whether it is worth asking the leader for the nodes that have the tree already."""
        return not self._is_assumed_new and bool(gaps_of(self._holders, CopyNeed(copies, Gap.COPIES), self.fleet))

    async def copy(self, need: CopyNeed, known_holders: Collection[str]) -> TreeCopies:
        """Gives up when this node no longer has the tree. A copy on a leaving node is listed but does not count."""
        staying = {name for name, node in self.fleet.nodes.items() if node.risk != LEAVING}
        self._holders |= staying.intersection(known_holders) - {self._senders.node}
        has_far_nodes = any(node.site for node in self.fleet.nodes.values())
        self._may_push_ahead = self._is_assumed_new and need.copies > 1 and has_far_nodes
        refusals = await CopyQueue.make(self, self._root, need)
        wanted = min(need.copies, len(staying))
        if not self._senders.store.has(self._root):
            return TreeCopies(sorted(self._holders - {self._senders.node}), wanted, refusals)
        return TreeCopies(sorted(self._holders), wanted, refusals if len(self._holders & staying) < wanted else [])

    def holders(self, root: str) -> Set[str]:
        return self._holders

    def order_among_equals(self, root: str, node: str) -> Any:
        return self._senders.pushes.preference(root, node)

    def send(self, root: str, node: str, alternatives: Alternatives) -> Coroutine[Any, Any, CopyResult]:
        """A small tree joins its bundle immediately, so that the next tree chooses the same node."""
        if self._small is None:
            return self._send(node, alternatives, None)
        pushing = self._senders.pushes.push(self._small, node)
        if self._may_push_ahead:
            self._may_push_ahead = False
            verdict = assess({*self._holders, node}, CopyNeed(2, Gap.SITE), self.fleet)
            if verdict.aim is Gap.SITE:
                self._senders.pushes.push(self._small, min(verdict.targets, key=partial(self.order_among_equals, root)))
        return self._send(node, alternatives, pushing)

    async def _send(self, node: str, alternatives: Alternatives, pushing: Awaitable[Pushed] | None) -> CopyResult:
        pushed = await pushing if pushing is not None else Pushed()
        # Without an alternative, one broken request would cost all of its trees their copies.
        if pushed.is_stored or (pushed.failure and alternatives()):
            sent = CopyResult(node, pushed.failure)
        else:
            sent = await self._give(node, alternatives, pushed.silent_seconds)
        if not sent.failure:
            self._holders.add(sent.node)
        return sent

    async def _give(self, node: str, alternatives: Alternatives, silent_seconds: float) -> CopyResult:
        if not self._senders.store.has(self._root):
            return self._gone(node)
        sending = self._senders.outgoing.send(self._root, self._size_bytes, node, alternatives, silent_seconds)
        giving = asyncio.create_task(sending, name=f"send-{self._root[:12]}")
        try:
            await wait_unless(giving, lambda: not self._senders.store.has(self._root))
            return CopyResult(*giving.result()) if giving.done() else self._gone(node)
        finally:
            await cancel_all([giving])

    def _gone(self, node: str) -> CopyResult:
        return CopyResult(node, f"{self._senders.node} no longer has these files")


def _is_worth_pushing(tree: HeldTree, *, is_of_attempt: bool) -> bool:
    """A push sends every file, although the target may have most of a folder that a user uploads again."""
    return bundles.is_small(tree) and (is_of_attempt or tree.size <= WHOLE_BYTES)
