"""Which transfers use a node's link first. `fetches` applies this on the receiver, and `Uplink` on the source."""

from __future__ import annotations

import asyncio
import time
from enum import IntEnum

HEADER = "X-P2P-Priority"  # of a request for parts; older releases would reject a parameter
SERVING_SECONDS = 2.0  # a download sends its next request within this time
DELAY_SECONDS = 8.0  # well below the time after which a receiver gives up on a silent source


class Priority(IntEnum):
    REPAIR = 0  # a further copy of an older tree
    NEW = 1  # the first copy of a snapshot or a result
    AWAITED = 2  # an attempt or a user waits for it


class Uplink:
    """Delays only repairs, because an awaited tree may not fill this link, and new work would stay unprotected."""

    _awaited_until = 0.0  # monotonic

    async def admit(self, priority: str) -> None:
        now = time.monotonic()
        if priority == Priority.AWAITED.name:
            self._awaited_until = now + SERVING_SECONDS
        latest = now + DELAY_SECONDS if priority == Priority.REPAIR.name else 0.0
        while (seconds := min(self._awaited_until, latest) - time.monotonic()) > 0:  # noqa: ASYNC110 - a deadline
            await asyncio.sleep(seconds)
