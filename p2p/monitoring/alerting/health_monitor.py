"""Raises and clears alerts about the queue, stalled jobs, dead nodes and this node's free disk space."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from config.settings import Settings
from coordination.alert_catalogue import DAEMON_STOPPED, DISK_LOW, FITS_NOWHERE, NODE_DEAD, QUEUE_DEPTH, as_alerts
from coordination.alerts import AlertBook
from coordination.events import Event, EventBus
from coordination.events import EventType as E
from coordination.leader.auto_submit import service_updates
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring import recurring_facts, recurring_work, stagnation, takeover
from coordination.leader.monitoring.work_alerts import work_alerts
from coordination.leader.term.leases import LeaseVerdict
from coordination.operation_results import QueueFigures
from coordination.operations import Operations
from p2p.loops.base import Loop
from p2p.monitoring.alerting.detectors import idle_fleet
from p2p.monitoring.alerting.detectors.dead_nodes import DeadNodeProbe, DeadNodes
from p2p.monitoring.alerting.detectors.low_disk import low_disk
from p2p.monitoring.alerting.detectors.odd_nodes import OddNodes
from p2p.system import disk_space

GATHER_SECONDS = 1.0  # batches membership changes, such as a thousand nodes returning
_OF_NODES = frozenset({E.NODE_JOINED, E.NODE_DEAD})


class HealthMonitorLoop(Loop):
    name = "HealthMonitorLoop"

    def __init__(
        self,
        operations: Operations,
        dispatcher: Dispatcher,
        alerts: AlertBook,
        bus: EventBus,
        dead: DeadNodes,
        odd: OddNodes,
        probe: DeadNodeProbe,
        settings: Settings,
    ) -> None:
        super().__init__(settings.health.interval_seconds)
        self._operations, self._dispatcher, self._alerts, self._bus = operations, dispatcher, alerts, bus
        self._node, self._dead_nodes, self._odd_nodes, self._probe = settings.node_id, dead, odd, probe
        self._soon: asyncio.TimerHandle | None = None  # an early iteration
        self.stuck_jobs: int | None = None  # None on a follower
        self.on_disk_measured: Callable[[bool], None] = lambda is_low: None
        self._data_dir, self._min_free_disk_mb = settings.data_dir, settings.queue.min_free_disk_mb
        self._stuck_seconds = settings.reaper.stuck_job_threshold_seconds

    def on_events(self, events: list[tuple[int, Event]]) -> None:
        """Schedules an early iteration when a node joins or dies. Node events are published on the event loop."""
        if self._soon is None and any(event.type in _OF_NODES for _, event in events):
            self._soon = asyncio.get_running_loop().call_later(GATHER_SECONDS, self.poke)

    async def turn(self) -> None:
        self._soon = None
        now_ms = self._dispatcher.now_ms()
        if self._dispatcher.leads:
            status = await self._operations.queue_status()
            self.stuck_jobs = status["stalled"]
            if self._dispatcher.leads:  # leadership may have been lost during the await
                found = status["health"]["details"]["breaches"].items()
                breaches = {name: why for name, why in found if NODE_DEAD.name not in name}
                self._alerts.reconcile(QUEUE_DEPTH.source, breaches, now_ms)
            await self._look_at_jobs(status, now_ms)
        else:
            self.stuck_jobs = None
        if self._dispatcher.leads:
            await self._probe.look(self._dead_nodes.members())
            self._dead_nodes.how_gone = self._probe.how
        self._dead_nodes.look(now_ms)
        await self._odd_nodes.look(now_ms, leads=self._dispatcher.leads)
        stopped = idle_fleet.stopped_daemons(self._node, await self._operations.daemons(), now_ms)
        self._alerts.reconcile(DAEMON_STOPPED.source, as_alerts(stopped), now_ms)
        disk = await asyncio.to_thread(disk_space.measure, self._data_dir)
        low = low_disk(self._node, self._data_dir, disk, self._min_free_disk_mb, leads=self._dispatcher.leads)
        self._dispatcher.submitter.disk_low = bool(low)
        self.on_disk_measured(bool(low))
        self._alerts.reconcile(DISK_LOW.source, as_alerts(low), now_ms)

    async def _look_at_jobs(self, status: QueueFigures, now_ms: int) -> None:
        """Raises the alerts about individual jobs and recurring work, and reports stalled jobs."""
        stalled = await self._operations.stalls.now(int(self._stuck_seconds * 1000))
        waiting = await self._operations.pending_jobs() if status["pending"] else []
        populator = await self._operations.populator(with_targets=False)
        recurring = recurring_work.check(await recurring_facts.gather(self._dispatcher, populator, self._node))
        recurring += stagnation.findings(await self._operations.stagnations())
        recurring += await service_updates.findings(self._dispatcher)
        name = await self._name_of(stalled[0].lease.job) if stalled else ""
        if self._dispatcher.leads:
            slow = self._dispatcher.rounds.planner.safety_net.recent(self._dispatcher.mono_ms())
            workers, hung = status["active_workers"], self._dispatcher.leases.suspected()
            of_jobs = work_alerts(
                waiting, stalled, workers=workers, name=name, lacking=self._lacking(), slow=slow, hung=hung
            )
            undecided = takeover.undecided(self._dispatcher, self._alerts, populator, self._stuck_seconds)
            self._alerts.reconcile(FITS_NOWHERE.source, as_alerts(of_jobs + recurring), now_ms, undecided=undecided)
        self._report(stalled, now_ms)

    async def _name_of(self, job: str) -> str:
        record = await self._dispatcher.ask(lambda reader: reader.job(job, history=False))
        return str(record.get("name") or "") if record is not None else ""

    def _lacking(self) -> dict[str, str]:
        """What each node lacks for its jobs. Nodes that an operator has cordoned or drained are omitted."""
        maintenance = self._dispatcher.maintenance
        return {node: what for node, what in maintenance.lacking.items() if what and node not in maintenance.marks}

    def _report(self, stalled: list[LeaseVerdict], now_ms: int) -> None:
        """Publishes WORK_STALLED once per attempt, and again only if the attempt was active in between."""
        events = []
        for verdict in stalled:
            lease = verdict.lease
            if not lease.stalled:
                lease.stalled = True
                fields = {"job": lease.job, "kind": lease.kind, "attempt": lease.attempt, "worker": lease.worker}
                events.append(Event(E.WORK_STALLED, now_ms, {**fields, "error": verdict.reason, "leader": self._node}))
        self.stats["stalls_told"] += len(events)
        self._bus.publish(events)
