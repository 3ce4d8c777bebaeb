"""Submits recurring jobs when they are due, and loads the schedules of jobs.yaml at the start of each term."""

from __future__ import annotations

from collections.abc import Mapping

from coordination.jobs.schedules import Schedule
from coordination.leader.auto_submit.schedules import Scheduler
from p2p.loops.base import Loop

SCHEDULE_SECONDS = 1.0


class SchedulerLoop(Loop):
    name = "SchedulerLoop"

    def __init__(self, scheduler: Scheduler, from_file: Mapping[str, Schedule]) -> None:
        super().__init__(SCHEDULE_SECONDS)
        self._scheduler, self._from_file = scheduler, from_file
        self._synced = False
        self.stats.update(jobs_submitted=0)

    async def turn(self) -> None:
        if not self._scheduler.leads:
            self._synced = False
            return
        if not self._synced:
            await self._scheduler.sync(self._from_file)
            self._synced = True
        self.stats["jobs_submitted"] += await self._scheduler.run_due()
