"""The parts of a node, which the steps of `Node.start` create and connect."""

from __future__ import annotations

import asyncio
import logging
import os
import ssl
import time
from collections.abc import Awaitable, Callable
from importlib import metadata
from typing import Any

from config.settings import Settings
from coordination.alert_catalogue import DAEMON_FAILED
from coordination.alerts import AlertBook
from coordination.clock import SystemClock
from coordination.daemon_manager import Daemon, DaemonSupervisor
from coordination.daemon_types import DaemonType
from coordination.event_log import EventLog
from coordination.events import EventBus
from coordination.leader.core import ReadQueue
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring.leader_events import LeaderEvents
from coordination.leader.monitoring.queue_stats import QueueStats
from coordination.operations import Operations
from coordination.queue.state_machine import QueueState
from coordination.unified_queue_populator import Populator
from p2p.access.cluster_token import ClusterToken
from p2p.access.job_credentials import JobCredentials
from p2p.access.records import AccessRecords
from p2p.access.sealed_values import SealedValues
from p2p.access.secrets import Secrets
from p2p.cluster.cluster import Cluster
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.peer_client import PeerClient
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.quota.limit import Quota
from p2p.filestore.tree_cache import TreeCache
from p2p.loops.audit_log import AuditLogLoop
from p2p.loops.base import Loop
from p2p.loops.departure import DepartureLoop
from p2p.monitoring.alerting.delivery.notifier import AlertNotifier
from p2p.monitoring.drift.watch import DriftWatch
from p2p.monitoring.history.recorder import FleetHistoryLoop
from p2p.monitoring.prometheus.parts import MeasuredParts
from p2p.monitoring.status.node_info import Hardware, NodeInfo
from p2p.monitoring.status.node_status import NodeStatus
from p2p.node.leadership_change import LeadershipChange
from p2p.node.shutdown import Shutdown
from p2p.raft.driver import Driver
from p2p.raft.storage.disk import DiskLog
from p2p.startup.respawn import is_keeper
from p2p.system.tls import Tls
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.gpu.record import GpuUseLog
from p2p.worker.inputs.remote import RemoteInputs
from p2p.worker.launch.job_site import JobSite
from p2p.worker.machine.recent_usage import RecentUsage

log = logging.getLogger("p2p.node")


class StartError(Exception):
    """This node cannot start. The message gives the reason and the remedy."""


def version() -> str:
    try:
        return metadata.version("p2p-orchestrator")
    except metadata.PackageNotFoundError:
        return "0.0.0+source"


class NodeParts:
    """The attributes declared here exist once the module named beside them has run its step."""

    event_log: EventLog  # reporting
    notifier: AlertNotifier
    status: NodeStatus
    metrics: MeasuredParts
    tls: Tls | None = None  # consensus; the files of a cluster's own CA, or an untrusted node's CA
    server_tls: ssl.SSLContext | None = None
    client_tls: ssl.SSLContext | None = None
    peers: PeerClient
    journal: DiskLog
    queue_stats: QueueStats
    cluster: Cluster
    driver: Driver
    state: QueueState
    read: ReadQueue
    dispatcher: Dispatcher
    access: AccessRecords
    secrets: Secrets
    sealed_values: SealedValues
    leadership_change: LeadershipChange
    files: NodeFiles  # host
    tree_cache: TreeCache
    remote_inputs: RemoteInputs
    quota: Quota
    job_site: JobSite
    job_credentials: JobCredentials | None = None  # worker; only with a token
    hardware: Hardware | None = None
    operations: Operations  # daemons
    populator: Populator
    drift: DriftWatch
    departure: DepartureLoop
    audit: AuditLogLoop
    poll_provider: Callable[[], Awaitable[None]] | None = None  # checks for a spot notice
    fleet_history: FleetHistoryLoop  # serving

    def __init__(self, settings: Settings) -> None:
        self.settings, self.port = settings, settings.port
        self.token = ClusterToken(settings.auth_token.get_secret_value() if settings.auth_token else None)
        self.on_stop: list[Callable[[], Any]] = []  # called in reverse order; each may return a coroutine
        self.shutdown = Shutdown(
            settings.work, is_spot=settings.spot, in_pool=settings.pool is not None, has_keeper=is_keeper(os.getppid())
        )
        self.rejection = ""  # why the cluster has rejected this node
        self.founding_objection = ""  # why this node must stop instead of founding a cluster
        self.lost = ""  # why this node has given up on the cluster (`cluster.lost_seconds`)
        self.clock = SystemClock()
        self.bus = EventBus(first=time.time_ns() // 1_000)
        self.alerts = AlertBook(self.bus, node=settings.node_id, calm_seconds=settings.alerts.calm_seconds)
        self.leadership = LeaderTracker()
        self.leader_events = LeaderEvents(settings.node_id, self.alerts)
        self.loops: dict[str, Loop] = {}
        self._loop_of: dict[DaemonType, Loop] = {}
        self.supervisor = DaemonSupervisor(self.clock, self.bus, on_failed=self._on_daemon_failed)
        self.info = NodeInfo(
            self.alerts, self.loops, lambda: self.hardware, lambda: None if settings.untrusted else self.tls
        )
        self.gpus_sampled = asyncio.Event()
        self.history = RecentUsage()
        self.gpu_record = GpuUseLog(settings.data_dir / "gpus.db")

    @property
    def url(self) -> str:
        """The URL that jobs and users on this machine connect to."""
        return self.settings.url_here(self.port)

    def cluster_id(self) -> str:
        """Empty until the node knows its cluster. Thread-safe."""
        return (self.cluster.cluster or "") if hasattr(self, "cluster") else ""

    def add_daemon(self, type: DaemonType, loop: Loop) -> None:
        """Keeps the loops in the order of `DaemonType`, whichever step or feature adds them."""
        self._loop_of[type] = loop
        self.supervisor.add(type, loop.run)
        in_order = [daemon_type for daemon_type in DaemonType if daemon_type in self._loop_of]
        self.supervisor.daemons = {daemon_type: self.supervisor.daemons[daemon_type] for daemon_type in in_order}
        self.loops.clear()  # other parts hold this dictionary
        self.loops.update((self._loop_of[daemon_type].name, self._loop_of[daemon_type]) for daemon_type in in_order)

    def leader_client(self, notice_seconds: float = 0.0) -> DispatcherClient:
        """Returns a client for the leader's dispatcher, whether that is local or remote."""
        return DispatcherClient(
            self.settings.node_id,
            self.dispatcher,
            self.leadership,
            self.peers,
            lambda root, attempt: self.files.deposit(root, attempt),  # noqa: PLW0108 - it is created later
            notice_seconds,
        )

    def _on_daemon_failed(self, daemon: Daemon, failed: bool) -> None:
        why = f"daemon {daemon.type} died {daemon.quick_deaths} times in a row and will not be restarted"
        message = (
            f"{why}: {daemon.last_error}; fix that, then run on this node: p2pctl nodes daemons start {daemon.type}"
        )
        self.alerts.update(DAEMON_FAILED.about(daemon.type), message if failed else "", self.clock.now_ms())
