"""Builds and starts the background loops (`p2p.loops`). `p2p.node.worker` adds those that only a worker needs."""

from __future__ import annotations

import asyncio
from functools import partial

from coordination.alert_catalogue import DAEMON_FAILED, GPU_ERROR, VOTES_LOST
from coordination.daemon_types import DaemonType
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.space.file_expiry import FileExpiry
from coordination.operations import Operations
from coordination.unified_queue_populator import Populator
from p2p.access.removal import Removals
from p2p.access.rotation import Rotation
from p2p.filestore.backup.archive import BackupArchive
from p2p.loops.access import AccessSyncLoop, LockOutLoop
from p2p.loops.archive import ArchiveLoop, LeaderCheck
from p2p.loops.audit_log import AuditLogLoop
from p2p.loops.departure import DepartureLoop
from p2p.loops.file_alerts import FileAlertsLoop
from p2p.loops.file_copies import FileCopiesLoop
from p2p.loops.file_keeper import FileKeeperLoop
from p2p.loops.file_report import FileReportLoop
from p2p.loops.node_history import NodeHistoryLoop
from p2p.loops.queue_maintenance import QueueMaintenanceLoop
from p2p.loops.queue_populator import QueuePopulatorLoop
from p2p.loops.scheduler import SchedulerLoop
from p2p.loops.spot_notices import SpotNoticeLoop
from p2p.loops.tls_watch import TlsWatchLoop
from p2p.loops.token_watch import TokenWatchLoop
from p2p.monitoring.alerting.alert_watch import AlertWatchLoop
from p2p.monitoring.alerting.detectors.dead_nodes import DeadNodeProbe, DeadNodes
from p2p.monitoring.alerting.detectors.no_leader import no_leader_text
from p2p.monitoring.alerting.detectors.odd_nodes import OddNodes
from p2p.monitoring.alerting.detectors.repair_lines import RepairLines
from p2p.monitoring.alerting.health_monitor import HealthMonitorLoop
from p2p.monitoring.drift.watch import DriftWatch
from p2p.node import certificates
from p2p.node.parts import NodeParts
from p2p.raft.recovery import state_path
from p2p.worker.launch import job_site
from p2p.worker.machine import job_environment


def build(node: NodeParts) -> None:
    settings, info = node.settings, node.info
    repair = RepairLines(lambda: node.cluster.address, node.cluster.capabilities_of)
    _add_queue_loops(node)
    _add_health_monitor(node, repair)
    history = NodeHistoryLoop(node.history, settings.data_dir, running_jobs=info.running_jobs, gpus=info.gpu_reading)
    node.add_daemon(DaemonType.NODE_HISTORY, history)
    _add_alert_watch(node, repair)
    _add_file_loops(node)
    node.audit = AuditLogLoop(node.dispatcher, node.leadership, node.peers)
    node.add_daemon(DaemonType.AUDIT_LOG, node.audit)
    node.on_stop.append(node.audit.close)
    node.add_daemon(DaemonType.ACCESS_SYNC, AccessSyncLoop(node.access, node.leadership, lambda: node.dispatcher.leads))
    lock_out = LockOutLoop(Removals(node.access, node.cluster, node.dispatcher), node.dispatcher)
    node.add_daemon(DaemonType.LOCK_OUT, lock_out)
    node.bus.subscribe(lock_out.on_events, joined=True)
    node.departure = DepartureLoop(settings.node_id, info, node.cluster, node.leader_client(), node.files)
    node.add_daemon(DaemonType.DEPARTURE, node.departure)
    if settings.spot_notices.provider is not None:
        notices = SpotNoticeLoop(
            settings.spot_notices, node.shutdown.on_provider_notice, node.alerts, node.clock.now_ms
        )
        node.add_daemon(DaemonType.SPOT_NOTICES, notices)
        node.poll_provider = notices.poll
    if node.files.archive is not None and not settings.untrusted:
        _add_archive(node, node.files.archive)
    if node.token.current is not None and not settings.untrusted:
        _add_token_watch(node)
    if node.tls is not None:
        watch = TlsWatchLoop(node.tls, node.alerts, node.clock.now_ms, partial(_copy_ca, node))
        node.add_daemon(DaemonType.TLS_WATCH, watch)


async def _copy_ca(node: NodeParts) -> None:
    await certificates.write_ca(node)
    if node.settings.worker:
        await asyncio.to_thread(job_site.copy_ca, node.settings, node.job_site)


def start(node: NodeParts) -> None:
    node.supervisor.start_all()
    # These alerts date from before the restart. Their conditions are checked again, but GPUs only on a worker.
    for entry in (DAEMON_FAILED, VOTES_LOST, *(() if node.settings.worker else (GPU_ERROR,))):
        for name in node.alerts.names(entry.source):
            node.alerts.clear_alert(name, node.clock.now_ms())
    node.on_stop += [node.audit.flush, node.fleet_history.flush, node.supervisor.stop_all]


def _add_queue_loops(node: NodeParts) -> None:
    """Also builds `Operations`, through which the API controls the populator, the scheduler and the daemons."""
    settings, dispatcher = node.settings, node.dispatcher
    node.populator = populator = Populator(
        dispatcher,
        enabled=settings.populator.enabled,
        totals=settings.populator.totals,
        can_run_example=job_environment.can_run_example(settings.jobs_file),
    )
    scheduler = Scheduler(dispatcher)
    node.operations = Operations(
        dispatcher,
        populator,
        node.supervisor,
        node.alerts,
        settings.health,
        node.status.whole_status,
        scheduler,
        queue_stats=node.queue_stats,
        leader_events=node.leader_events,
        gpu_idle_seconds=settings.reaper.gpu_idle_seconds,
        join_at=node.cluster.address,
    )
    node.add_daemon(DaemonType.QUEUE_POPULATOR, QueuePopulatorLoop(populator, settings.populator.interval_seconds))
    node.add_daemon(DaemonType.QUEUE_MAINTENANCE, QueueMaintenanceLoop(dispatcher, settings.queue))
    node.add_daemon(DaemonType.SCHEDULER, SchedulerLoop(scheduler))


def _add_health_monitor(node: NodeParts, repair: RepairLines) -> None:
    settings, alerts = node.settings, node.alerts
    node.drift = DriftWatch(settings, node.cluster, node.dispatcher, node.peers, node.status.is_untrusted)
    health = HealthMonitorLoop(
        node.operations,
        node.dispatcher,
        alerts,
        node.bus,
        DeadNodes(node.cluster, node.dispatcher, alerts, repair, missed_after_seconds=settings.queue.lease_seconds),
        OddNodes(node.cluster, node.dispatcher, node.peers, alerts, repair, node.drift),
        DeadNodeProbe(node.peers),
        settings,
    )
    health.on_disk_measured = node.driver.set_disk_low
    node.add_daemon(DaemonType.HEALTH_MONITOR, health)
    node.bus.subscribe(health.on_events, joined=True)


def _add_alert_watch(node: NodeParts, repair: RepairLines) -> None:
    watch = AlertWatchLoop(
        node.alerts,
        node.leader_events,
        node.bus,
        node.leadership,
        node.peers,
        settings=node.settings,
        leads=lambda: node.dispatcher.leads,
        votes=node.cluster.has_copy,
        leaderless=node.status.leaderless,
        now_ms=node.clock.now_ms,
        no_leader_text=lambda: no_leader_text(node.cluster, repair),
        stats=node.notifier.stats,
        long_pause=lambda: node.metrics.lag.long_pause(),  # noqa: PLW0108 - the metrics are created later
    )
    node.add_daemon(DaemonType.ALERT_WATCH, watch)


def _add_token_watch(node: NodeParts) -> None:
    rotation = Rotation(node.token, node.access, node.cluster, node.secrets)
    watch = TokenWatchLoop(node.token, node.access, node.cluster, rotation, node.alerts, lambda: node.dispatcher.leads)
    node.add_daemon(DaemonType.TOKEN_WATCH, watch)


def _add_file_loops(node: NodeParts) -> None:
    settings, name, files, dispatcher = node.settings, node.settings.node_id, node.files, node.dispatcher
    expiry = FileExpiry(dispatcher, settings.files.copies)
    node.add_daemon(DaemonType.FILE_REPORT, FileReportLoop(files, node.leadership, name))
    node.add_daemon(DaemonType.FILE_KEEPER, FileKeeperLoop(files))
    node.add_daemon(DaemonType.FILE_COPIES, FileCopiesLoop(files, dispatcher, node.cluster, name))
    node.add_daemon(DaemonType.FILE_ALERTS, FileAlertsLoop(files, dispatcher, node.alerts, node=name, expiry=expiry))


def _add_archive(node: NodeParts, archive: BackupArchive) -> None:
    loop = ArchiveLoop(
        archive,
        node.settings.archive,
        node.files,
        node.dispatcher,
        node.alerts,
        leader_check=LeaderCheck(archive.name, node.leadership, node.peers, node.alerts, node.clock.now_ms),
        state=state_path(node.settings.data_dir),
        cluster=lambda: node.cluster.cluster,
        applied=lambda: node.driver.applied_index,
    )
    node.add_daemon(DaemonType.ARCHIVE, loop)
