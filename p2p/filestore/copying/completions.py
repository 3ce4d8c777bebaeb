"""Keeps a job from completing on one copy while absent nodes may return. Runs on the event loop.

`coordination.scheduling.copies.completion` has the rule.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable, Callable

from config.settings import FileSettings
from coordination.errors import OutcomeUnknown, Refused
from coordination.http.link import NOT_NOW
from coordination.retries import STEADY
from coordination.scheduling.copies import LOST_AFTER, Completion, completion
from p2p.cluster.cluster import Cluster
from p2p.filestore.copying.awaited import TreeCopies
from p2p.filestore.copying.targets import CopyTargets
from p2p.filestore.peer_addresses import PeerAddresses

LEADER_SECONDS = 5.0
NO_LEADER_STATUSES = (NOT_NOW, 504)


class CompletionCopies:
    """`ask_leader` is any request to the leader about a tree."""

    def __init__(
        self,
        cluster: Cluster,
        peers: PeerAddresses,
        targets: CopyTargets,
        settings: FileSettings,
        ask_leader: Callable[[str], Awaitable[object]],
        monotonic: Callable[[], float] = time.monotonic,
    ) -> None:
        self._cluster, self._targets, self._settings, self._ask_leader = cluster, targets, settings, ask_leader
        self._peers, self._monotonic = peers, monotonic
        self._no_leader_at = -math.inf

    async def copy(self, root: str, replicate: Callable[[], Awaitable[TreeCopies]]) -> TreeCopies:
        """Repeats `replicate` until the job may complete. If it gives up, the absent nodes are among the refusals."""
        began = self._monotonic()
        while True:
            copies = await replicate()
            decision = await self.decide(root, copies, waited=self._monotonic() - began)
            if decision is Completion.COMPLETES or not copies.nodes:
                return copies
            if decision is Completion.WARNS:
                return copies if copies.refusals else self._with_absences(copies)
            await asyncio.sleep(STEADY.pause_seconds())

    def _with_absences(self, copies: TreeCopies) -> TreeCopies:
        reasons = [f"{node} is away" for node in sorted(self._targets.absent())] or ["the others were away"]
        return TreeCopies(copies.nodes, min(copies.wanted + len(reasons), self._settings.copies), reasons)

    async def decide(self, root: str, copies: TreeCopies, *, waited: float = 0.0) -> Completion:
        made = len(copies.nodes) - self._peers.is_untrusted  # the copy on such a node does not count
        has_enough = made >= min(self._settings.copies, 2)
        absent_for = [] if has_enough else self._absences(copies)
        has_leader = has_enough or await self._has_leader(root, is_in_doubt=bool(absent_for))
        now = self._monotonic()
        self._no_leader_at = self._no_leader_at if has_leader else now
        return completion(
            made,
            self._settings.copies,
            is_refused=bool(copies.refusals),
            absent_for=absent_for,
            waited=waited,
            since_no_leader=now - self._no_leader_at,
            patience=LOST_AFTER * self._settings.replace_after_seconds,
        )

    def _absences(self, copies: TreeCopies) -> list[float]:
        """A node that has returned just after the copies were made counts as absent, so that it is asked."""
        absent_for = list(self._targets.absent().values())
        possible = len(self._peers.staying()) - self._peers.is_untrusted
        return [*absent_for, 0.0] if possible > copies.wanted and not copies.refusals else absent_for

    async def _has_leader(self, root: str, *, is_in_doubt: bool) -> bool:
        """A node that is cut off may still know a leader, so it asks that leader while any node is absent."""
        if self._cluster.leadership.leader.node is None:
            return False
        try:
            if is_in_doubt:
                async with asyncio.timeout(LEADER_SECONDS):
                    await self._ask_leader(root)
        except Refused as error:
            return error.status not in NO_LEADER_STATUSES
        except (OutcomeUnknown, TimeoutError):
            return False
        return True
