"""Slows down clients that send invalid tokens repeatedly.

Only the rejection is delayed, so a valid token from the same address is served immediately.
"""

from __future__ import annotations

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable

from coordination.backoff import doubled
from p2p.api.server.errors import ProblemError

FREE_FAILURES = 5  # a few mistakes are not delayed
FIRST_SECONDS, LONGEST_SECONDS = 0.1, 2.0
PEER_SECONDS = 0.2  # a node with the wrong token must get the rejection before its request times out
FORGET_SECONDS = 60.0
MAX_ADDRESSES = 4_096
MAX_DELAYED = 256  # each holds a socket


class BadTokens:
    """The recent failures by address. Use it only on the event loop."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._failures: OrderedDict[str, tuple[int, float]] = OrderedDict()  # count and last time, oldest first
        self._delayed = 0

    def note(self, address: str) -> float:
        """Counts a failure, and returns its delay in seconds, which doubles each time."""
        now = self._clock()
        count, last = self._failures.pop(address, (0, now))
        count = count + 1 if now - last < FORGET_SECONDS else 1
        self._failures[address] = (count, now)
        if len(self._failures) > MAX_ADDRESSES:
            self._failures.popitem(last=False)
        beyond = count - FREE_FAILURES
        return doubled(FIRST_SECONDS, beyond, LONGEST_SECONDS) if beyond > 0 else 0.0

    async def delay(self, address: str, *, from_peer: bool) -> None:
        """Counts a failure and waits. Raises Problem (429) if too many rejections are waiting already."""
        if not (seconds := self.note(address)):
            return
        if self._delayed >= MAX_DELAYED:
            raise ProblemError(429, "too many requests with an invalid token", field="Authorization")
        self._delayed += 1
        try:
            await asyncio.sleep(min(seconds, PEER_SECONDS) if from_peer else seconds)
        finally:
            self._delayed -= 1
