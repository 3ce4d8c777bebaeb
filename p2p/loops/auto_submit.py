"""The loops that submit jobs automatically. `coordination.leader.auto_submit` decides which jobs they add."""

from __future__ import annotations

from collections.abc import Mapping

from coordination.jobs.schedules import Schedule
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.unified_queue_populator import Populator
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.loops.base import Loop

SCHEDULE_SECONDS = 1.0


class QueuePopulatorLoop(Loop):
    """Keeps the queue stocked and training loops running, as ``config/jobs.yaml`` specifies."""

    name = "QueuePopulatorLoop"

    def __init__(self, populator: Populator, interval_seconds: float) -> None:
        super().__init__(interval_seconds)
        self._populator = populator
        populator.loops.on_ready = self.poke

    async def turn(self) -> None:
        if not self._populator.enabled or not self._populator.leads:
            return
        try:
            self.stats["items_added"] += await self._populator.populate_by_itself()
            self._populator.last_error = None
        except TRANSIENT_ERRORS as error:
            self._populator.last_error = str(error)
            raise


class SchedulerLoop(Loop):
    """Submits recurring jobs when they are due, and loads the schedules of jobs.yaml at the start of each term."""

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
