"""Tracks the current leader as reported by the replica or gossip. The later term wins."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import NamedTuple, TypeVar

from p2p.system.ids import NodeId, Term
from p2p.system.tasks import wait_for_event

T = TypeVar("T")
LISTEN_SECONDS = 0.5  # how often `unless_deposed` checks whether the client is still there


class KnownLeader(NamedTuple):
    """`node` is None while no leader of `term` is known. `address` is None for a leader that cannot be dialled."""

    term: Term
    node: NodeId | None
    address: str | None


NOBODY = KnownLeader(Term(0), None, None)


class Deposed(Exception):
    """The leader was replaced before it responded. The request may have been executed."""


class AskerGone(Exception):
    """The client has disconnected."""


class LeaderTracker:
    """Use only from the event loop."""

    def __init__(self) -> None:
        self.leader = NOBODY
        self.last_known = NOBODY  # `leader`, or the one before it while none is known
        self.since: float | None = None  # unix seconds: when this node learned of it
        self.changes = 0  # the number of distinct (term, leader) pairs seen
        self._changed = asyncio.Event()

    def learn(self, leader: KnownLeader) -> bool:
        """Records a report and returns whether it was new. Within a term, only `lost` can clear a known leader."""
        known = self.leader
        if leader.term < known.term or (leader.term == known.term and leader.node is None):
            return False
        if leader == known or leader == known._replace(address=None):
            return False
        self._set(leader)
        return True

    def lost(self, term: Term) -> bool:
        """Records that the replica has lost its leader, and returns whether that was new."""
        if term < self.leader.term or self.leader.node is None:
            return False
        self._set(KnownLeader(term, None, None))
        return True

    def _set(self, leader: KnownLeader) -> None:
        if (leader.term, leader.node) != (self.leader.term, self.leader.node):
            self.since = time.time()
        if leader.node is not None:
            if (leader.term, leader.node) != (self.last_known.term, self.last_known.node):
                self.changes += 1
            self.last_known = leader
        self.leader = leader
        self.wake_waiting()

    def wake_waiting(self) -> None:
        """Wakes all waiters after a change of leader, or once this node accepts requests as leader."""
        changed, self._changed = self._changed, asyncio.Event()
        changed.set()

    async def change(self, seconds: float) -> bool:
        """Waits for any change. Returns False on timeout."""
        return await wait_for_event(self._changed, seconds)

    async def successor(self, node: NodeId, term: Term, seconds: float) -> KnownLeader | None:
        """Waits for the leader after `node`, which led `term`; None if none is known in time."""
        deadline = time.monotonic() + seconds
        while (left := deadline - time.monotonic()) > 0:
            leader = self.leader
            if leader.node not in (None, node) and leader.term > term:
                return leader
            await self.change(left)
        return None

    async def unless_deposed(
        self,
        request: Awaitable[T],
        *,
        gone: Callable[[], bool] = lambda: False,
        last_word: float = 0.0,
        sent_to: KnownLeader | None = None,
    ) -> T:
        """Awaits a request to the leader, and cancels it if the leader changes or the client leaves.

        Raises Deposed `last_word` seconds after a new leader is known, because a partitioned leader cannot report that
        it was replaced. Raises AskerGone soon after `gone` returns true. `sent_to` defaults to the present leader.
        """
        before = sent_to or self.leader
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
