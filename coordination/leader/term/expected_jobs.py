"""Triggered jobs that are about to be submitted, so that placement can keep room for them. Used only on the event loop.

A job's slot is free before the populator has submitted the job that it triggers, and sometimes before its outputs are
published. When such a job ends, its worker therefore gets nothing until the populator has said which jobs it expects.
Each placement round then plans these jobs among the pending ones, and discards the decisions for them.

The invariant: an expected job keeps only the room that it would get if it were pending, and for at most `HOLD_MS`. It
preempts nothing. A job that is still expected after that time keeps no more room, so a wrong guess or a stopped
populator costs one delay.

This state is in memory only. A new leader asks for a forecast before it gives a worker its first job.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple, Protocol

from coordination.jobs.kinds import Kinds
from coordination.queue.commands import NewJob
from coordination.scheduling.stages import Stages, stages_of

log = logging.getLogger(__name__)

HOLD_MS = 10_000
FORECAST_SECONDS = 2.0  # after this time, placement continues without the forecast


class Forecaster(Protocol):
    """The populator."""

    @property
    def enabled(self) -> bool: ...

    async def forecast(self, storing: Collection[str]) -> Mapping[str, NewJob]:
        """By series, the triggered jobs that are due once the jobs with the ids in `storing` have published."""

    def wake(self) -> None: ...


class ExpectedJob(NamedTuple):
    requires: str
    priority: int
    until_ms: int  # monotonic


class ExpectedJobs:
    def __init__(
        self, kinds: Callable[[], Kinds], forecaster: Callable[[], Forecaster | None], mono_ms: Callable[[], int]
    ) -> None:
        self._kinds, self._forecaster, self._mono_ms = kinds, forecaster, mono_ms
        self._stages = (kinds(), stages_of(kinds()))
        self._jobs: dict[str, ExpectedJob] = {}  # by series, also after their time is up
        self._storing: set[str] = set()  # jobs that have given up their resources, and have not published yet
        self._requests = 0
        self.waiting_workers: dict[str, int] = {}  # each with the number of the request that it waits for
        # Gets the workers that no longer wait, and whether other jobs are expected now.
        self.on_forecast: Callable[[list[str], bool], None] = lambda workers, has_changed: None
        self._task: asyncio.Task[None] | None = None

    @property
    def stages(self) -> Stages:
        if (kinds := self._kinds()) is not self._stages[0]:
            self._stages = (kinds, stages_of(kinds))
        return self._stages[1]

    def current(self) -> dict[str, ExpectedJob]:
        """The jobs for which room is kept now, by series."""
        if not self._jobs:
            return {}
        now = self._mono_ms()
        return {series: job for series, job in self._jobs.items() if now < job.until_ms}

    def note_worker(self, worker: str) -> None:
        """A worker has made its first report of this term."""
        if self.stages.triggering:
            self._request(worker)

    def note_exit(self, job: str, kind: str, worker: str) -> None:
        """An attempt has given up its resources, and still stores its files."""
        if kind in self.stages.triggering:
            self._storing.add(job)
            self._request(worker)

    def note_end(self, job: str, kind: str, worker: str) -> None:
        """The queue has recorded the end of an attempt."""
        if job in self._storing:
            self._storing.remove(job)
            self._request()
        elif kind in self.stages.triggering:
            self._request(worker)

    def note_turn(self) -> None:
        """The populator may have submitted expected jobs."""
        if self._jobs or self._task is not None:
            self._request()

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _request(self, worker: str | None = None) -> None:
        forecaster = self._forecaster()
        if forecaster is None or not forecaster.enabled:
            return
        self._requests += 1
        if worker is not None:
            self.waiting_workers[worker] = self._requests
        if self._task is None:
            self._task = asyncio.ensure_future(self._serve_requests(forecaster))

    async def _serve_requests(self, forecaster: Forecaster) -> None:
        served = 0
        while served < self._requests:
            served, before = self._requests, self._jobs
            self._jobs = await self._forecast(forecaster)
            workers = [worker for worker, request in self.waiting_workers.items() if request <= served]
            for worker in workers:
                del self.waiting_workers[worker]
            self.on_forecast(workers, self._jobs != before)
            if self._jobs.keys() - before.keys():
                forecaster.wake()
        self._task = None

    async def _forecast(self, forecaster: Forecaster) -> dict[str, ExpectedJob]:
        try:
            async with asyncio.timeout(FORECAST_SECONDS):
                jobs = await forecaster.forecast(tuple(self._storing))
        except Exception as error:  # placement must continue, and the known jobs keep their deadlines
            log.warning("cannot tell which triggered jobs are due: %r", error)
            return self._jobs
        until_ms = self._mono_ms() + HOLD_MS
        return {
            series: self._jobs.get(series) or ExpectedJob(job.requires, job.priority, until_ms)
            for series, job in jobs.items()
        }
