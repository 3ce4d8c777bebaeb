"""Makes waiting jobs pending when they are due, and prunes finished jobs according to the retention policy."""

from __future__ import annotations

from config.settings import QueueSettings
from coordination.jobs.lane_caches import clear_lane_caches
from coordination.leader.dispatcher import Dispatcher
from p2p.loops.base import Loop

PRUNE_SECONDS, TICK_SECONDS = 30.0, 0.9
FORGET_SECONDS = 3_600.0  # see `lane_caches`
WAITING_SECONDS, IDLE_SECONDS = 0.2, 1.0  # the interval with and without waiting jobs
SILENT_WORKER_MS = 24 * 3_600_000  # a pod has a new name after each start, so old names are deleted
GONE_POOL_NODE_SECONDS = 60.0  # well within the time for which gossip remembers such a node


class QueueMaintenanceLoop(Loop):
    name = "QueueMaintenanceLoop"

    def __init__(self, dispatcher: Dispatcher, policy: QueueSettings) -> None:
        super().__init__(IDLE_SECONDS)
        self._dispatcher, self._policy = dispatcher, policy
        self._pruned_at = self._ticked_at = 0
        self._forgot_at = dispatcher.mono_ms()
        dispatcher.hooks.job_waits.append(self._wake_soon)

    def _wake_soon(self) -> None:
        if self.interval_seconds > WAITING_SECONDS:
            self.poke()

    def _forget_lanes(self) -> None:
        if (now := self._dispatcher.mono_ms()) - self._forgot_at >= FORGET_SECONDS * 1000:
            self._forgot_at = now
            clear_lane_caches()
            self._dispatcher.rounds.planner.forget_needs()

    async def turn(self) -> None:
        self.interval_seconds = WAITING_SECONDS if self._dispatcher.waiting.anything_waits else IDLE_SECONDS
        self._forget_lanes()
        if not self._dispatcher.leads:
            return
        self.stats["jobs_woken"] += await self._dispatcher.waiting.wake_due()
        now = self._dispatcher.mono_ms()
        if now - self._ticked_at >= TICK_SECONDS * 1000:
            self._ticked_at = now
            await self._dispatcher.placement.tick()
        if now - self._pruned_at >= PRUNE_SECONDS * 1000:
            self._pruned_at = now
            self.stats["workers_forgotten"] += await self._dispatcher.operator.clear_inactive_workers(SILENT_WORKER_MS)
            await self._dispatcher.operator.forget_machines(SILENT_WORKER_MS)
            gone = [node for node, age in self._dispatcher.pool_nodes().items() if age >= GONE_POOL_NODE_SECONDS]
            await self._dispatcher.operator.forget_gone(gone)
            self.stats["jobs_pruned"] += await self._dispatcher.retention.prune(self._policy)
            await self._dispatcher.secrets().maintain()
