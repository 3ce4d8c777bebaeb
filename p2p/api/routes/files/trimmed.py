"""Frees the disk space of the jobs and versions that `keep` has deleted from the queue. Runs on the event loop.

Without this, a node would keep their trees for a day and their folders for a week. It still does so if it is down
meanwhile, or if the leader stops before it has sent the request.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Coroutine, Mapping
from typing import Any

from coordination.queue.versions.keeping import Trimmed

PAUSE_SECONDS = 10.0  # each request makes every node list its attempts' folders and sweep its store
MOST_TRIES = 3  # a node deletes nothing during an election, and no tree that it is reading


class TrimmedFiles:
    """`free` gets the newest attempt of each job and the roots, and returns whether every live node has deleted them.
    `spawn` starts a task that the node cancels when it stops."""

    def __init__(
        self,
        free: Callable[[Mapping[str, int], Collection[str]], Awaitable[bool]],
        spawn: Callable[[Coroutine[Any, Any, None], str], asyncio.Task[None]],
    ) -> None:
        self._free, self._spawn = free, spawn
        self._waiting: list[tuple[Trimmed, int]] = []  # each with the number of its tries
        self._task: asyncio.Task[None] | None = None

    def add(self, trimmed: Trimmed) -> None:
        self._waiting.append((trimmed, 0))
        if self._task is None or self._task.done():
            self._task = self._spawn(self._send(), "free-trimmed")

    async def _send(self) -> None:
        while self._waiting:
            await asyncio.sleep(PAUSE_SECONDS)
            batch, self._waiting = self._waiting, []
            attempts = {job: attempt for trimmed, _ in batch for job, attempt in trimmed.attempts.items()}
            if not await self._free(attempts, {root for trimmed, _ in batch for root in trimmed.roots}):
                self._waiting += [(trimmed, tries + 1) for trimmed, tries in batch if tries + 1 < MOST_TRIES]
