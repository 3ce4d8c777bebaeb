"""Takes a last look at a job before it is ended for its time limit, or for showing no sign of life: the stacks of its
Python processes are kept with the attempt, as its end would take them along.

The runner ends an attempt at its time limit, and knows nothing of Python; so the look comes a few seconds before, and
delays nothing. For a job without a sign of life the leader asks before it gives the attempt up
(`p2p.loops.job_reaper`).
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable

from p2p.worker.allocations import Allocations, Key, LocalJob
from p2p.worker.inspection import python_stack

log = logging.getLogger(__name__)

AHEAD_SECONDS = 4.0  # before its time limit: a look takes up to three
MOST_AT_ONCE = 4  # more jobs that reach their limits at the same time get none


class LastLooks:
    """The stacks of this node's jobs. Belongs to the event loop."""

    def __init__(self, allocations: Allocations, pids: Callable[[Key], Awaitable[list[int]]]) -> None:
        """`pids`: the processes of an attempt, those that are most likely Python first."""
        self._allocations, self._pids = allocations, pids
        self._planned: dict[Key, asyncio.Task[None]] = {}
        self._under_way = 0

    async def take(self, key: Key, why: str) -> str | None:
        """Takes and keeps the stacks of an attempt, and returns them; None if it does not run here. Raises Refused
        (503) if the kernel does not answer."""
        job = self._allocations.jobs.get(key)
        if job is None or job.ended or not (pids := await self._pids(key)):
            return None
        text = await python_stack.stacks(pids)
        if text == python_stack.NO_PYTHON:
            return text
        return await asyncio.to_thread(python_stack.keep, job.folder, why, text)

    def plan(self, within_seconds: float) -> None:
        """Plans a look at each job whose time limit comes so soon."""
        self._planned = {key: task for key, task in self._planned.items() if key in self._allocations.jobs}
        for key, job in self._allocations.jobs.items():
            left = _seconds_left(job)
            if left is not None and 0 < left <= within_seconds + AHEAD_SECONDS and key not in self._planned:
                self._planned[key] = asyncio.create_task(self._before_the_end(key, left - AHEAD_SECONDS))

    async def _before_the_end(self, key: Key, seconds: float) -> None:
        await asyncio.sleep(max(seconds, 0.0))
        if self._under_way >= MOST_AT_ONCE:
            return
        self._under_way += 1
        try:
            await self.take(key, "shortly before its time limit")
        except Exception as error:  # it ends either way
            log.info("no stack of %s, attempt %d: %s", *key, error)
        finally:
            self._under_way -= 1

    def stop(self) -> None:
        """Gives up what is planned."""
        for task in self._planned.values():
            task.cancel()


def _seconds_left(job: LocalJob) -> float | None:
    """Until its time limit; None if it has none, or does not run."""
    limit = job.description.get("timeout_seconds")
    return None if not limit or job.started_ms is None or job.ended else job.started_ms / 1000 + limit - time.time()
