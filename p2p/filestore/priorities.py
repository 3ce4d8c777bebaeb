"""Decides which transfers use a node's link first. A lower one pauses between its requests, so no bytes are wasted."""

from __future__ import annotations

import asyncio
import math
import threading
import time
from collections.abc import Iterable
from enum import IntEnum
from typing import Protocol

HEADER = "X-P2P-Priority"  # of a request for parts; older releases would reject a parameter
ACTIVE_SECONDS = 5.0  # a download without data for this long holds no other one back
TURN_SECONDS = 15.0  # the paused downloads of one priority get one request this often
SERVING_SECONDS = 2.0  # a download sends its next request within this time
DELAY_SECONDS = 8.0  # well below the time after which a receiver gives up on a silent source


class Priority(IntEnum):
    REPAIR = 0  # a further copy of an older tree
    NEW = 1  # the first copy of a snapshot or a result
    AWAITED = 2  # an attempt or a user waits for it

    @property
    def text(self) -> str:
        return self.name.lower()


BY_TEXT = {priority.text: priority for priority in Priority}


class Transfer(Protocol):
    moved_at: float  # monotonic

    @property
    def priority(self) -> Priority: ...


class Downlink:
    """The receiver's side. Thread-safe."""

    def __init__(self) -> None:
        self._admitted_at, self._lock = dict.fromkeys(Priority, time.monotonic()), threading.Lock()

    def admits(self, priority: Priority, transfers: Iterable[Transfer]) -> bool:
        """Whether a download may send a request now."""
        now = time.monotonic()
        is_outranked = any(one.priority > priority and now - one.moved_at < ACTIVE_SECONDS for one in transfers)
        with self._lock:
            if is_outranked and now - self._admitted_at[priority] < TURN_SECONDS:
                return False
            self._admitted_at[priority] = now
            return True


class Uplink:
    """The source's side. It delays only repairs, because the receiver of an awaited tree may be too slow to fill this
    link, and new work must not stay unprotected for that. Use on the event loop."""

    def __init__(self) -> None:
        self._awaited_until = -math.inf

    async def admit(self, priority: Priority | None) -> None:
        now = time.monotonic()
        if priority is Priority.AWAITED:
            self._awaited_until = now + SERVING_SECONDS
        while priority is Priority.REPAIR:
            if (seconds := min(self._awaited_until, now + DELAY_SECONDS) - time.monotonic()) <= 0:
                return
            await asyncio.sleep(seconds)
