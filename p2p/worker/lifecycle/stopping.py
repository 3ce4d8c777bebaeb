"""Stops attempts before they exit on their own, whether or not they have reached the runner."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable
from dataclasses import dataclass

from coordination.jobs.values import stop_signals
from coordination.leader.term.leases import StopNotice
from p2p.runner.client import AttemptReport, RunnerClient
from p2p.runner.protocol import RunnerError
from p2p.worker.attempt import gpu_faults
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.phases import UNSENT, Phase
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.leader_errors import NO_ANSWER
from p2p.worker.lifecycle.preparing import Preparer
from p2p.worker.snapshots.job_snapshots import JobSnapshots

log = logging.getLogger(__name__)

SIGNAL_SECONDS = 5.0  # for the leader to name the signal of a cancellation
TAKEN_AWAY = "its machine is being taken away"
STOPPED_UNSTARTED = "it was stopped before it started"


@dataclass(slots=True)
class LeavingDeadlines:
    """Monotonic times. Only `leaving` sets them, once the machine has had a notice."""

    stop_at: float | None = None  # from then on, every attempt is stopped and none is started
    kill_at: float = math.inf  # no grace period lasts beyond this


class AttemptStopper:
    """An attempt that the runner does not know is finished with a report of our own, which `on_report` gets."""

    def __init__(
        self,
        dispatcher: DispatcherClient,
        allocations: Allocations,
        runner: RunnerClient,
        preparer: Preparer,
        snapshots: JobSnapshots,
        *,
        on_report: Callable[[list[AttemptReport]], None],
        on_error: Callable[[Exception], None],
    ) -> None:
        self._dispatcher, self._allocations, self._runner = dispatcher, allocations, runner
        self._preparer, self._snapshots = preparer, snapshots
        self._on_report, self._on_error = on_report, on_error
        self.deadlines = LeavingDeadlines()

    async def stop_attempts(self, notices: list[StopNotice]) -> None:
        """Has the runner stop these attempts: SIGTERM, then SIGKILL after the grace period. Raises RunnerError."""
        signals = await self._chosen_signals(notices)
        if notices:
            jobs = filter(None, (self._allocations.jobs.get((notice.job, notice.attempt)) for notice in notices))
            await self._snapshots.before_stop([job for job in jobs if job.phase is Phase.RUNNING])
        for notice in notices:
            job = self._allocations.jobs.get((notice.job, notice.attempt))
            if job is not None and job.phase in UNSENT:
                self.stop_unsent(job, notice.reason, STOPPED_UNSTARTED)
            elif job is not None and not job.is_ending:
                job.enter(Phase.STOPPING if job.is_running else Phase.RECALLED)
                grace = min(job.spec.grace_seconds, max(self.deadlines.kill_at - time.monotonic(), 0.0))
                signal = signals.get(job.key, 0)
                await self._runner.stop(job.id, job.attempt, reason=notice.reason, grace_seconds=grace, signal=signal)

    async def end_attempt(self, key: Key, reason: str, why: str) -> None:
        """Stops an attempt, with `why` in its error. Does nothing while the runner is disconnected."""
        job = self._allocations.jobs.get(key)
        if job is not None and not job.is_ending and self._runner.connected:
            job.stop_reason = why
            try:
                await self.stop_attempts([StopNotice(*key, reason)])
            except RunnerError as error:
                self._on_error(error)  # the caller checks again after the reconnect

    async def kill_attempt(self, job: LocalJob, reason: str, error: str) -> None:
        """Like `end_attempt`, but without SIGTERM, and also for an attempt that is in its grace period."""
        if job.phase is Phase.RUNNING and self._runner.connected:
            await self._snapshots.before_stop([job])
        if job.phase in UNSENT:
            self.stop_unsent(job, reason, error)
        elif not job.ended and self._runner.connected:
            if not job.is_ending:
                job.enter(Phase.STOPPING if job.is_running else Phase.RECALLED)
            try:
                await self._runner.kill(job.id, job.attempt, reason=reason, error=error)
            except RunnerError as problem:
                self._on_error(problem)

    def stop_unsent(self, job: LocalJob, reason: str, error: str) -> None:
        """Keeps an attempt from starting. The runner ignores a request to stop an attempt that it does not know."""
        if job.phase is Phase.PREPARING:
            self._preparer.cancel(job.key)
        gpu_faults.skip_examination(job)
        self.end_unstarted(job, reason, error)

    def end_unstarted(self, job: LocalJob, reason: str, error: str) -> None:
        """Finishes an attempt that never reached the runner."""
        self._on_report([AttemptReport(job=job.id, attempt=job.attempt, state="exited", reason=reason, error=error)])

    def blame_leaving(self, job: LocalJob) -> None:
        """Has the attempt's error say that its machine is being reclaimed."""
        job.stop_reason = TAKEN_AWAY

    async def _chosen_signals(self, notices: list[StopNotice]) -> dict[Key, int]:
        """Those of ``cancel --signal``. A cancelled attempt may also be reported as stale."""
        known = self._allocations.jobs
        jobs = (known.get(notice[:2]) for notice in notices if notice.reason in ("cancelled", "stale"))
        keys = [job.key for job in jobs if job is not None and job.phase not in UNSENT and not job.is_ending]
        if not keys or self._runner.is_too_old:
            return {}
        try:
            async with asyncio.timeout(SIGNAL_SECONDS):
                described = await self._dispatcher.describe(keys)
        except (TimeoutError, *NO_ANSWER):
            log.warning("the leader does not respond, so %d cancelled attempts get SIGTERM", len(keys))
            return {}
        return {key: stop_signals.NUMBERS.get(job.get("stop_signal", ""), 0) for key, job in described.items()}
