"""Follows the copies that this node sends, and moves a slow one to a faster node. Runs on the event loop.

A slow copy does not show which end is at fault. It therefore continues during a *trial*, in which a second node fetches
the same tree, and the node that would finish later is then stopped. If this node's own link is the limit, both are
equally fast, and the first one keeps its lead.

A node that was slow may have recovered, and copies avoid it. Now and then (`recheck`), a large copy therefore starts
with a trial against such a node. The first node to finish wins, and the other stops once it has reported a rate.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Coroutine, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from p2p.cluster.network import FAST_RATE, Network
from p2p.filestore.copying.recheck import Rechecks
from p2p.filestore.fetching.slowness import is_much_longer
from p2p.system.tasks import cancel_all, spawn, wait_unless

log = logging.getLogger(__name__)

LOOK_SECONDS = 0.25
SILENT_SECONDS = 8.0  # a node responds to a poll within half of this time
SLOW_RATE = FAST_RATE / 2  # a faster copy stays where it is
LEAST_MEASURED_SECONDS = 1.0
MOST_TRIALS = 2  # for one copy, unless its node is silent
TRIAL_SECONDS = 20.0  # for the second node to report a rate
REST_SECONDS = 120.0  # after a trial without a gain, other copies get none
LEAST_RECHECK_BYTES = 4 << 20  # a smaller tree does not show a rate
GAIN = 1.5  # how much sooner the second node must finish


@dataclass(eq=False)
class _Copy:
    root: str
    node: str
    task: asyncio.Task[str]
    began_at: float
    heard_at: float
    took_bytes: int = 0
    left_bytes: int = 0
    rate: float | None = None  # None while the node does something else than receive


class OutgoingCopies:
    """`give` asks a node to take a tree, passes its responses to `note_progress`, and returns why it failed, or ""."""

    def __init__(
        self,
        network: Network,
        give: Callable[[str, str], Coroutine[Any, Any, str]],
        now: Callable[[], float] = time.monotonic,
        is_leaving: Callable[[], bool] = bool,
    ) -> None:
        self._network = network
        self._give = give
        self._now = now
        self._is_leaving = is_leaving  # then this node has no bandwidth to spare for a recheck
        self._copies: set[_Copy] = set()
        self._rest_until = -math.inf
        self._rechecks = Rechecks()
        self._measuring: set[asyncio.Task[None]] = set()

    async def send(
        self,
        root: str,
        size_bytes: int,
        node: str,
        alternatives: Callable[[], Sequence[str]],
        silent_seconds: float = 0.0,
    ) -> tuple[str, str]:
        """Copies a tree to `node`, or to one of the `alternatives`, of which the best comes first. Returns the node,
        and the reason if the copy failed there. The caller has already waited `silent_seconds` for `node`."""
        copy = self._start(root, node)
        copy.heard_at -= silent_seconds
        started = [copy]
        rechecked = self._start_recheck(root, size_bytes, node, alternatives)
        try:
            if rechecked is not None:
                started.append(rechecked)
                if await self._race(copy, rechecked) is rechecked:
                    await cancel_all([copy.task])
                    copy = rechecked
                else:
                    spawn(self._measuring, self._measure(started.pop()), name=f"recheck-{rechecked.node}")
            while not copy.task.done():
                await asyncio.wait([copy.task], timeout=LOOK_SECONDS)
                if self._needs_trial(copy, trials=len(started) - 1):
                    faster = self._faster_node(copy, size_bytes, alternatives())
                    if faster is not None:
                        started.append(self._start(root, faster))
                        copy = await self._trial(copy, started[-1])
            return copy.node, copy.task.result()
        finally:
            self._copies.difference_update(started)
            await cancel_all([copy.task for copy in started])

    async def stop(self) -> None:
        await cancel_all([*self._measuring, *(copy.task for copy in self._copies)])

    def _start_recheck(
        self, root: str, size_bytes: int, node: str, alternatives: Callable[[], Sequence[str]]
    ) -> _Copy | None:
        if size_bytes < LEAST_RECHECK_BYTES or self._now() < self._rest_until or self._is_leaving():
            return None
        for other in alternatives():
            if other != node and self._is_known_as_slow(other) and self._rechecks.is_due(other, self._now()):
                self._rechecks.note_slow(other, self._now())
                return self._start(root, other)
        return None

    def _is_known_as_slow(self, node: str) -> bool:
        """A far node is avoided whatever its rate."""
        rate = self._network.rate(self._network.me, node)
        return rate is not None and rate < SLOW_RATE and not self._network.is_far(node)

    async def _measure(self, copy: _Copy) -> None:
        """Lets a recheck that has lost its trial continue until its node has reported a rate."""
        try:
            await wait_unless(copy.task, lambda: copy.heard_at > copy.began_at or self._is_silent(copy))
        finally:
            self._copies.discard(copy)
            await cancel_all([copy.task])

    def note_progress(self, root: str, node: str, response: Mapping[str, Any]) -> None:
        """Takes a response of `NodeFiles.hold`."""
        now = self._now()
        took_bytes = response["took"]
        size_bytes, seconds = response.get("measured", (0, 0.0))  # absent if the node had the tree
        for copy in self._copies:
            if (copy.root, copy.node) != (root, node):
                continue
            copy.rate = None
            if seconds >= LEAST_MEASURED_SECONDS:
                from_all_nodes = (took_bytes - copy.took_bytes) / max(now - copy.heard_at, LEAST_MEASURED_SECONDS)
                copy.rate = max(size_bytes / seconds, from_all_nodes, 1.0)
            copy.heard_at = now
            copy.took_bytes = took_bytes
            copy.left_bytes = response["left"]
        # The copies to other nodes share this node's link, which is not this target's fault.
        receivers = {node, *(copy.node for copy in self._copies if copy.rate and not copy.task.done())}
        self._network.observe_transfer(self._network.me, node, size_bytes * len(receivers), seconds)
        if not self._is_known_as_slow(node):
            self._rechecks.note_fast(node)
        elif size_bytes:
            self._rechecks.note_slow(node, now)

    def _start(self, root: str, node: str) -> _Copy:
        task = asyncio.create_task(self._give(root, node), name=f"give-{root[:12]}")
        copy = _Copy(root, node, task, began_at=self._now(), heard_at=self._now())
        self._copies.add(copy)
        return copy

    def _is_silent(self, copy: _Copy) -> bool:
        return self._now() - copy.heard_at > SILENT_SECONDS + 2 * self._network.delay(copy.node)

    def _needs_trial(self, copy: _Copy, *, trials: int) -> bool:
        if copy.task.done():
            return False
        is_slow = copy.rate is not None and copy.rate < SLOW_RATE
        is_resting = not trials and self._now() < self._rest_until
        return (is_slow and trials < MOST_TRIALS and not is_resting) or self._is_silent(copy)

    def _seconds_left(self, copy: _Copy) -> float:
        if self._is_silent(copy):
            return math.inf
        return copy.left_bytes / copy.rate if copy.rate else 0.0

    def _faster_node(self, copy: _Copy, size_bytes: int, nodes: Sequence[str]) -> str | None:
        asked = {other.node for other in self._copies if other.root == copy.root}
        for node in nodes:
            seconds = self._network.transfer_seconds(self._network.me, node, size_bytes)
            if self._network.rate(self._network.me, node) is None:
                seconds = max(seconds, size_bytes / FAST_RATE)
            elif self._is_known_as_slow(node):  # it may have recovered, and a trial costs less than waiting
                seconds = size_bytes / FAST_RATE
            if node not in asked and is_much_longer(self._seconds_left(copy), seconds):
                return node
        return None

    async def _trial(self, first: _Copy, second: _Copy) -> _Copy:
        """Returns the copy that continues. The other node keeps its parts, as after any interrupted download."""
        winner = await self._race(first, second)
        if winner is second:
            log.info(
                "files %s: the copy moves from %s to %s, which is faster", first.root[:12], first.node, second.node
            )
        elif not second.task.done():
            self._rest_until = self._now() + REST_SECONDS
        loser = first if winner is second else second
        await cancel_all([loser.task])
        return winner

    async def _race(self, first: _Copy, second: _Copy) -> _Copy:
        while (winner := self._winner(first, second)) is None:
            await asyncio.wait([first.task, second.task], timeout=LOOK_SECONDS, return_when=asyncio.FIRST_COMPLETED)
        return winner

    def _winner(self, first: _Copy, second: _Copy) -> _Copy | None:
        for copy, other in ((first, second), (second, first)):
            if copy.task.done():
                has_failed = bool(copy.task.result())
                return other if has_failed else copy
        if second.rate is not None:
            return second if GAIN * self._seconds_left(second) < self._seconds_left(first) else first
        if self._now() - second.began_at > TRIAL_SECONDS and not self._is_silent(first):
            return first
        return None
