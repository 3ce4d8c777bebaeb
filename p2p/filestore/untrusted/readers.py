"""Decides on a trusted node whether an untrusted one may download a tree. Runs on the event loop."""

from __future__ import annotations

import math
import time
from collections.abc import Awaitable, Callable, Sequence

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.placing.grants import Rights
from coordination.leader.term.leases import AttemptId

FRESH_SECONDS = 5.0  # the leader is asked about a tree at most this often
LEADERLESS_SECONDS = 300.0  # without a leader, a download that has begun continues for this long

AskLeader = Callable[[str, str, Sequence[AttemptId]], Awaitable[Rights]]


class Readers:
    def __init__(self, ask: AskLeader, monotonic: Callable[[], float] = time.monotonic) -> None:
        self._ask, self._monotonic = ask, monotonic
        self._allowed_at: dict[tuple[str, str], float] = {}  # by node and root, the oldest first

    async def may_read(self, node: str, root: str) -> bool:
        """Raises Refused (503) if no leader responds."""
        now, key = self._monotonic(), (node, root)
        if (age := now - self._allowed_at.get(key, -math.inf)) < FRESH_SECONDS:
            return True
        try:
            is_allowed = (await self._ask(node, root, ())).may_read
        except (Refused, OutcomeUnknown):
            if age < LEADERLESS_SECONDS:
                return True
            raise Refused(503, "no leader confirms that these files belong to a job of this node") from None
        self._allowed_at.pop(key, None)
        while self._allowed_at and now - self._allowed_at[oldest := next(iter(self._allowed_at))] > LEADERLESS_SECONDS:
            del self._allowed_at[oldest]
        if is_allowed:
            self._allowed_at[key] = now
        return is_allowed
