"""Stops all attempts in time when the machine is about to be reclaimed. `p2p.loops.departure` decides when."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable

from coordination.retries import STEADY
from p2p.system.tasks import cancel_all, run_periodically
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.leader_errors import LeaderRetries
from p2p.worker.lifecycle.outbox import ResultOutbox
from p2p.worker.lifecycle.stopping import TAKEN_AWAY, AttemptStopper
from p2p.worker.logs.job_logs import JobLogs

TERMINATED_SECONDS = 0.5  # see `excuse_terminated`
STOP_RESERVE_SECONDS = 3.0  # the part of a spot notice that is reserved for reporting and stopping the node


class Leaving:
    """`poll_provider` checks for a spot notice."""

    def __init__(
        self,
        dispatcher: DispatcherClient,
        allocations: Allocations,
        retries: LeaderRetries,
        stopper: AttemptStopper,
        outbox: ResultOutbox,
        logs: JobLogs | None,
        *,
        poll_provider: Callable[[], Awaitable[None]] | None,
    ) -> None:
        self._dispatcher, self._allocations, self._retries = dispatcher, allocations, retries
        self._stopper, self._outbox, self._logs = stopper, outbox, logs
        self._deadlines = stopper.deadlines
        self._poll_provider = poll_provider

    async def leave(self, seconds: float, *, stops_jobs_now: bool = False) -> None:
        """Stops all jobs before the machine is reclaimed in `seconds`. Returns once all results and logs are stored.
        Grace periods are shortened if necessary, so that the last snapshot can be copied."""
        self._deadlines.kill_at = time.monotonic() + _seconds_until_kill(seconds)
        stop_at = time.monotonic() if stops_jobs_now else self._deadlines.kill_at - self._longest_grace_seconds()
        self._deadlines.stop_at = stop_at
        stopping = asyncio.create_task(self._stop_all(stop_at), name="worker-leave")
        try:
            # The machine is reclaimed at the announced time, even if a leader is found late.
            await self._report(stop_at)
            while self._allocations.jobs:
                self._outbox.delivered.clear()
                await self._outbox.delivered.wait()
            if self._logs is not None:
                await self._logs.flush()
        finally:
            await cancel_all([stopping])

    def seconds_until_stop(self, seconds: float) -> float:
        """How long jobs would keep running after `leave` with these `seconds`."""
        return _seconds_until_kill(seconds) - self._longest_grace_seconds()

    async def repeat_notice(self) -> None:
        """Call after a first heartbeat, which the leader takes to mean that the machine stays."""
        deadlines = self._deadlines
        if deadlines.stop_at is not None:
            # The notice may have come before the jobs were adopted, and they need their grace periods too.
            deadlines.stop_at = min(deadlines.stop_at, deadlines.kill_at - self._longest_grace_seconds())
            await self._report(deadlines.stop_at)

    async def excuse_terminated(self) -> None:
        """Slurm, Kubernetes and init signal all processes of a machine that is reclaimed. A job that dies of that has
        not failed. This node's own SIGTERM, or its notice, may arrive a moment after the job's."""
        if self._deadlines.stop_at is None and self._outbox.has_terminated:
            if self._poll_provider is not None:
                await self._poll_provider()
            await asyncio.sleep(TERMINATED_SECONDS)
        if self._deadlines.stop_at is not None:
            self._excuse_now()

    def _excuse_now(self) -> None:
        for job in self._outbox.excuse_terminated():
            self._stopper.blame_leaving(job)

    def _longest_grace_seconds(self) -> float:
        running = (job for job in self._allocations.jobs.values() if not job.ended)
        return float(max((job.spec.grace_seconds for job in running), default=0.0))

    async def _report(self, stop_at: float) -> None:
        node = self._allocations.node
        await self._retries.until_answered(lambda: self._dispatcher.leave(node, max(stop_at - time.monotonic(), 0.0)))

    async def _stop_all(self, stop_at: float) -> None:
        """Stops all jobs from `stop_at` (monotonic) on, so that they can save their work even without a leader."""
        await asyncio.sleep(max(stop_at - time.monotonic(), 0.0))
        await run_periodically(self._stop_running, STEADY.pause_seconds())

    async def _stop_running(self) -> None:
        running = [key for key, job in self._allocations.jobs.items() if not job.ended]
        await asyncio.gather(*(self._stopper.end_attempt(key, "drained", TAKEN_AWAY) for key in running))
        self._excuse_now()
        await self._outbox.start_saving()


def _seconds_until_kill(notice_seconds: float) -> float:
    return notice_seconds - min(STOP_RESERVE_SECONDS, notice_seconds / 2)
