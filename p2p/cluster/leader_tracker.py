"""The leader that this node knows: from its own replica if that hears from the leader, else from gossip.

The later term wins. Everything that waits for a leader waits here.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from p2p.ids import NodeId, Term
from p2p.tasks import wait_for_event

T = TypeVar("T")
LISTEN_SECONDS = 0.5  # how often `unless_deposed` checks whether the client is still there


class Leader(NamedTuple):
    """`node` is None while no leader of `term` is known. `address` is None for a leader that cannot be dialled."""

    term: Term
    node: NodeId | None
    address: str | None


NOBODY = Leader(Term(0), None, None)


class Deposed(Exception):
    """The node that was asked no longer leads, and has not answered. The request may have been carried out."""


class AskerGone(Exception):
    """The client that asked has gone."""


class LeaderTracker:
    """Belongs to the event loop."""

    def __init__(self) -> None:
        self.leader = NOBODY
        self.since: float | None = None  # unix seconds: when this node learned of it
        self.changes = 0  # how often another leader, or the same one in another term, has become known
        self._newest: tuple[Term, NodeId] | None = None  # the newest leader there was
        self._changed = asyncio.Event()

    def learn(self, leader: Leader) -> bool:
        """Takes a report from the replica or from gossip; returns whether it was news. An older term never is. Within a
        term a known leader replaces an unknown one; the reverse can only come from the replica itself (`lost`). The
        same holds for the leader's address."""
        known = self.leader
        if leader.term < known.term or (leader.term == known.term and leader.node is None):
            return False
        if leader == known or leader == known._replace(address=None):
            return False
        self._set(leader)
        return True

    def lost(self, term: Term) -> bool:
        """This node's own replica no longer has a leader; returns whether that was news."""
        if term < self.leader.term or self.leader.node is None:
            return False
        self._set(Leader(term, None, None))
        return True

    def _set(self, leader: Leader) -> None:
        if (leader.term, leader.node) != (self.leader.term, self.leader.node):
            self.since = time.time()
        if leader.node is not None and (leader.term, leader.node) != self._newest:
            self._newest = (leader.term, leader.node)
            self.changes += 1
        self.leader = leader
        self.wake_waiting()

    def wake_waiting(self) -> None:
        """Wakes all who wait for a leader: there is another one, or this node now accepts requests as leader."""
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def change(self, seconds: float) -> bool:
        """Waits for any change; whether there was one in time."""
        return await wait_for_event(self._changed, seconds)

    async def successor(self, node: NodeId, term: Term, seconds: float) -> Leader | None:
        """Waits for the leader after `node`, which led `term`; None if none is known in time."""
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0:
            leader = self.leader
            if leader.node not in (None, node) and leader.term > term:
                return leader
            await self.change(left)
        return None

    async def unless_deposed(
        self, request: Awaitable[T], *, gone: Callable[[], bool] = lambda: False, last_word: float = 0.0
    ) -> T:
        """The answer to a request that was sent to the leader.

        Raises Deposed when another node is known to lead, or `last_word` seconds later, because a leader that is cut
        off cannot answer that it no longer leads. Raises AskerGone soon after `gone` is true: then no client waits for
        the answer. Either way the request is cancelled."""
        before = self.leader
        asking = asyncio.ensure_future(request)
        try:
            while not asking.done():
                change = asyncio.ensure_future(self._changed.wait())
                try:
                    await asyncio.wait((asking, change), timeout=LISTEN_SECONDS, return_when=asyncio.FIRST_COMPLETED)
                finally:
                    change.cancel()
                if asking.done():
                    break
                now = self.leader
                if None not in (before.node, now.node) and (now.node, now.term) != (before.node, before.term):
                    await asyncio.wait([asking], timeout=last_word)
                    if not asking.done():
                        raise Deposed(f"{before.node} does not lead any more")
                    break
                if gone():
                    raise AskerGone
            return await asking
        finally:
            if not asking.done():
                asking.cancel()
                await asyncio.wait([asking])
            if not asking.cancelled():
                asking.exception()  # marks it as retrieved: no other code does
