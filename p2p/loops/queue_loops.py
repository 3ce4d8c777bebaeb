"""The leader's loops over the queue: keep it stocked, start what is due, submit recurring jobs, delete what is old."""

from __future__ import annotations

from collections.abc import Mapping

from config.settings import QueueSettings
from coordination.jobs.schedules import Schedule
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.recurring import Scheduler
from coordination.unified_queue_populator import Populator
from p2p.cluster.transient import TRANSIENT_ERRORS
from p2p.loops.base import Loop

PRUNE_SECONDS = 30.0
TICK_SECONDS = 0.9
SCHEDULE_SECONDS = 1.0
WAITING_SECONDS, IDLE_SECONDS = 0.2, 1.0  # between two looks for jobs that are due, with and without waiting jobs
SILENT_WORKER_MS = 24 * 3_600_000  # a pod has a new name after each start, so old names are deleted


class QueuePopulatorLoop(Loop):
    """Keeps the queue stocked, and training loops going, as ``config/jobs.yaml`` asks. `coordination.leader.population`
    and `iterations` decide what is added."""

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
    """Submits recurring jobs when they are due. At the beginning of each term it brings the schedules in the queue in
    line with jobs.yaml."""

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


class QueueMaintenanceLoop(Loop):
    """Moves waiting jobs whose time has come to pending, and prunes finished ones by policy; never unfinished ones."""

    name = "QueueMaintenanceLoop"

    def __init__(self, dispatcher: Dispatcher, policy: QueueSettings) -> None:
        super().__init__(IDLE_SECONDS)
        self._dispatcher, self._policy = dispatcher, policy
        self._pruned_at = self._ticked_at = 0
        dispatcher.on_waiting = self._wake_soon

    def _wake_soon(self) -> None:
        if self.interval_seconds > WAITING_SECONDS:
            self.poke()

    async def turn(self) -> None:
        self.interval_seconds = WAITING_SECONDS if self._dispatcher.anything_waits else IDLE_SECONDS
        if not self._dispatcher.leads:
            return
        self.stats["jobs_woken"] += await self._dispatcher.wake_due()
        now = self._dispatcher.mono_ms()
        if now - self._ticked_at >= TICK_SECONDS * 1000:
            self._ticked_at = now
            await self._dispatcher.tick()
        if now - self._pruned_at >= PRUNE_SECONDS * 1000:
            self._pruned_at = now
            self.stats["workers_forgotten"] += await self._dispatcher.clear_inactive_workers(SILENT_WORKER_MS)
            await self._dispatcher.forget_machines(SILENT_WORKER_MS)
            self.stats["jobs_pruned"] += await self._dispatcher.retention.prune(self._policy)
