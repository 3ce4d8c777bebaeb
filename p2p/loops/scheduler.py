"""Submits recurring jobs when they are due, after updating those of jobs.yaml to the definition in force."""

from __future__ import annotations

from coordination.leader.auto_submit.schedules import Scheduler
from p2p.loops.base import Loop

SCHEDULE_SECONDS = 1.0


class SchedulerLoop(Loop):
    name = "SchedulerLoop"

    def __init__(self, scheduler: Scheduler) -> None:
        super().__init__(SCHEDULE_SECONDS)
        self._scheduler = scheduler
        self.stats.update(jobs_submitted=0)

    async def turn(self) -> None:
        await self._scheduler.follow_definition()
        if self._scheduler.leads:
            self.stats["jobs_submitted"] += await self._scheduler.run_due()
