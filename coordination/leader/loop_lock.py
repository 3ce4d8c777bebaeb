"""A lock that an operator's call from inside the node can pass.

Such a call runs on an event loop of its own, and may block the node's loop meanwhile (`coordination.live`). It would
wait for ever for a lock that a task of the node holds.
"""

from __future__ import annotations

import asyncio
from weakref import WeakKeyDictionary


class LoopLock:
    """Excludes only the tasks of the same event loop. Use it for work that a later run corrects."""

    def __init__(self) -> None:
        self._locks = WeakKeyDictionary[asyncio.AbstractEventLoop, asyncio.Lock]()

    async def __aenter__(self) -> None:
        await self._locks.setdefault(asyncio.get_running_loop(), asyncio.Lock()).acquire()

    async def __aexit__(self, *_: object) -> None:
        self._locks[asyncio.get_running_loop()].release()
