"""Saves the Python stack traces of a job before it is killed for a timeout or for inactivity.

The runner enforces timeouts independently, so the stacks are taken a few seconds earlier. For an inactive job, the
leader requests them before it expires the attempt (`p2p.loops.job_reaper`).
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable

from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.inspection import python_stack

log = logging.getLogger(__name__)

AHEAD_SECONDS = 4.0  # before the timeout; taking the stacks needs up to 3 s
MOST_AT_ONCE = 4  # further jobs that time out at the same time get no stacks


class FinalStacks:
    def __init__(self, allocations: Allocations, pids: Callable[[Key], Awaitable[list[int]]]) -> None:
        """`pids` returns the processes of an attempt, likely Python processes first."""
        self._allocations, self._pids = allocations, pids
        self._planned: dict[Key, asyncio.Task[None]] = {}
        self._under_way = 0

    async def take(self, key: Key, why: str) -> str | None:
        """Saves and returns an attempt's stacks, or None if it does not run here. Raises Refused (503) on timeout."""
        job = self._allocations.jobs.get(key)
        if job is None or job.ended or not (pids := await self._pids(key)):
            return None
        text = job.mask.text(await python_stack.stacks(pids))  # it has the command lines
        if text == python_stack.NO_PYTHON:
            return text
        return await asyncio.to_thread(python_stack.keep, job.folder, why, text)

    def plan(self, within_seconds: float) -> None:
        """Schedules `take` for each job that times out within this time."""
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
        except Exception as error:  # the job is killed either way
            log.info("no stack of %s, attempt %d: %s", *key, error)
        finally:
            self._under_way -= 1

    def stop(self) -> None:
        for task in self._planned.values():
            task.cancel()


def _seconds_left(job: LocalJob) -> float | None:
    limit = job.spec.timeout_seconds
    return None if not limit or job.started_ms is None or job.ended else job.started_ms / 1000 + limit - time.time()
