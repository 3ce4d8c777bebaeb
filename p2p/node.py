"""The composition root: builds every part of a node, starts them in order, stops them in the reverse order.

Start: lock the data directory, open the journal and the state (restoring a snapshot if the state is damaged), listen,
join or found a cluster, start the loops. Stop (SIGTERM, SIGINT): hand the leadership over, then stop the loops, the
listener and the journal; jobs go on under the runner, and the next start adopts them. What becoming the leader changes
is in `p2p.loops.leadership_change`; what a request to stop leads to is in `p2p.loops.shutdown`.
"""

from __future__ import annotations

import asyncio
import errno
import gc
import logging
import os
import random
import secrets
import shutil
import signal
import socket
import time
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from importlib import metadata
from io import FileIO
from typing import Any, TypeVar

from config.settings import Settings
from coordination import live
from coordination.alerts import AlertBook
from coordination.clock import SystemClock
from coordination.daemon_manager import Daemon, Supervisor
from coordination.daemon_types import DaemonType
from coordination.errors import OutcomeUnknown, Refused
from coordination.event_log import EventLog
from coordination.events import Event, EventBus
from coordination.events import EventType as E
from coordination.jobs.kinds import Kinds
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.file_expiry import FileExpiry
from coordination.leader.leader_events import LeaderEvents
from coordination.leader.queue_stats import QueueStats
from coordination.leader.recurring import Scheduler
from coordination.operations import Operations
from coordination.queue.commands import KEEPING, LEVEL
from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader
from coordination.scheduling.planner import PlanPolicy
from coordination.unified_queue_populator import Populator
from p2p.alerting.delivery.notifier import AlertNotifier
from p2p.alerting.detectors.archive_leader import LeaderCheck
from p2p.alerting.detectors.dead_nodes import DeadNodes
from p2p.alerting.detectors.last_signs import LastSigns
from p2p.alerting.detectors.no_leader import no_leader_text
from p2p.alerting.detectors.odd_nodes import OddNodes
from p2p.alerting.detectors.repair_lines import RepairLines
from p2p.api import app as api
from p2p.api.routes import stacks
from p2p.api.server.context import Context
from p2p.api.server.listener import listen
from p2p.cluster.cluster import Cluster, ClusterCallbacks
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.peer_client import PeerClient
from p2p.cluster.releases import voters_below
from p2p.filestore import job_storage
from p2p.filestore.archive import Archive
from p2p.filestore.bucket import open_bucket
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.store import Store
from p2p.histograms import Traffic
from p2p.ids import Index, NodeId
from p2p.loops import alert_watch as alert_loops
from p2p.loops import gpu_watch as gpu_loops
from p2p.loops.alert_watch import AlertWatchLoop
from p2p.loops.archive import ArchiveLoop
from p2p.loops.base import Loop
from p2p.loops.departure import DepartureLoop
from p2p.loops.file_alerts import FileAlertsLoop
from p2p.loops.file_copies import FileCopiesLoop
from p2p.loops.file_keeper import FileKeeperLoop
from p2p.loops.file_report import FileReportLoop
from p2p.loops.gpu_recorder import GpuRecorderLoop
from p2p.loops.gpu_watch import GpuWatchLoop
from p2p.loops.health_monitor import HealthMonitorLoop
from p2p.loops.leadership_change import LeadershipChange
from p2p.loops.node_history import NodeHistoryLoop
from p2p.loops.process_watch import JobView, ProcessWatchLoop
from p2p.loops.queue_loops import QueueMaintenanceLoop, QueuePopulatorLoop, SchedulerLoop
from p2p.loops.reaper import JobReaperConfig, JobReaperLoop
from p2p.loops.shutdown import Shutdown, ShutdownRequested
from p2p.loops.spot_notices import SpotNoticeLoop
from p2p.loops.tls_watch import TlsWatchLoop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.metrics import Exposition, Parts
from p2p.raft.driver import Driver, NotLeader, Stopped, Unknown, boot_seconds, die
from p2p.raft.election.rank import WAN, Timers
from p2p.raft.recovery import mark_suspect, open_stores, state_path
from p2p.raft.replica import Replica
from p2p.raft.storage import Loaded, lock
from p2p.raft.storage.disk import DiskLog
from p2p.raft.storage.room import is_full
from p2p.startup import allocator
from p2p.status.node_info import NodeInfo
from p2p.status.node_status import NodeStatus
from p2p.tls import Tls, TlsError
from p2p.worker import job_environment
from p2p.worker.agent.dispatcher_client import DispatcherClient
from p2p.worker.agent.job_files import JobFiles
from p2p.worker.agent.job_logs import JobLogs
from p2p.worker.agent.job_setup import JobSetup
from p2p.worker.agent.job_snapshots import JobSnapshots
from p2p.worker.agent.undeclared import UndeclaredFiles
from p2p.worker.agent.work_folder import WorkFolders
from p2p.worker.allocations import Allocations, attempt_folder
from p2p.worker.gpu.accounting import identify
from p2p.worker.gpu.record import GpuRecord
from p2p.worker.gpu.sampler import GpuSampler
from p2p.worker.resources import Resources, detect
from p2p.worker.usage_history import UsageHistory

log = logging.getLogger(__name__)
T = TypeVar("T")

RETRY_SECONDS = 0.2
LOG_EVERY_SECONDS = 5.0
HIDDEN_PRIORITY = -10_000  # of a voter that nobody can dial: it leads only until another voter can lead


class StartError(Exception):
    """This node cannot start; the message says why and what to do."""


def version() -> str:
    """The installed version of this project."""
    try:
        return metadata.version("p2p-orchestrator")
    except metadata.PackageNotFoundError:
        return "0.0.0+source"


def _as_queue_error(error: Exception) -> Exception:
    """Translates the journal's errors into those that callers of the queue know."""
    match error:
        case NotLeader() | Stopped():
            return Refused(503, f"{error}; nothing was done")
        case Unknown():
            return OutcomeUnknown(f"{error}; ask again by the idempotency key")
    return error


class Node:
    """One node, from start to stop. `run` is all a caller needs; tests use `start` and `stop`."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.clock = SystemClock()
        self.bus = EventBus(first=time.time_ns() // 1_000)
        self.loops: dict[str, Loop] = {}
        self.port = settings.port
        self._shutdown = Shutdown(settings.work)
        self._loop: asyncio.AbstractEventLoop | None = None
        self._refusal = ""  # why this node cannot be part of the cluster
        self._alerts = AlertBook(self.bus, node=settings.node_id, calm_seconds=settings.alerts.calm_seconds)
        self._traces: dict[str, int] | None = None  # how many were sent, dropped, failed; None: no traces are written
        self._leader_events = LeaderEvents(settings.node_id, self._alerts)
        self.history = UsageHistory()
        self.gpu_record = GpuRecord(settings.data_dir / "gpus.db")
        self.node_info = NodeInfo(self._alerts, self.loops)
        self._undo: list[Callable[[], Any]] = []
        self._lock: FileIO | None = None
        self._reader_thread: ThreadPoolExecutor | None = None

    # -- start and stop -------------------------------------------------------------------------------------------

    async def run(self, *, ready: Callable[[Node], None] = lambda node: None) -> None:
        """Starts, runs until told to stop by a signal or ``/admin/shutdown``, stops."""
        loop = asyncio.get_running_loop()
        loop.add_signal_handler(signal.SIGINT, self._shutdown.on_sigint)
        loop.add_signal_handler(signal.SIGTERM, self._shutdown.on_sigterm)
        try:
            try:
                await self.start()
            except ShutdownRequested:
                return
            ready(self)
            await self._shutdown.wait()
            await self._shutdown.drain(self._departure)
            log.info("stopping; running jobs go on under the runner")
            if self._refusal:
                raise StartError(self._refusal)
        finally:
            await self.stop()

    async def start(self) -> None:
        """Raises StartError with a sentence for the person at the terminal."""
        settings = self.settings
        self._loop = asyncio.get_running_loop()
        private, open_to_umask = 0o700, 0o777  # the environments of jobs lie in the data directory
        for folder, mode in ((settings.data_dir, private), (settings.log_dir, open_to_umask)):
            try:
                folder.mkdir(mode=mode, parents=True, exist_ok=True)
            except OSError as error:
                if is_full(error):
                    raise
                raise StartError(f"the folder {folder} cannot be made: {error.strerror}") from None
        await self._wait_for("the data directory", self._take_lock)
        listener = await self._wait_for(f"port {settings.port}", self._bind)
        self.port = listener.getsockname()[1]
        self._event_log = event_log = EventLog(settings.log_dir)
        self._undo.append(event_log.close)
        self.bus.subscribe(event_log.on_events, joined=True)
        await self._start_alerts()
        kinds = Kinds.load(settings.jobs_file)
        self.leadership = LeaderTracker()
        self.tls = await asyncio.to_thread(self._read_tls)
        token = settings.auth_token.get_secret_value() if settings.auth_token else None
        self.peers = PeerClient(token, self.tls.client if self.tls else None, node=settings.node_id)
        await self.peers.start()
        self._undo.append(self.peers.stop)
        store, loaded, state = await asyncio.to_thread(
            open_stores, settings.data_dir, NodeId(settings.node_id), adopt=settings.adopt
        )
        self.queue_stats = QueueStats(lambda: state.pending_total, self.clock.now_ms)
        self.bus.subscribe(self.queue_stats.on_events, joined=True)
        self.cluster = Cluster(
            settings,
            loaded.identity,
            port=self.port,
            peers=self.peers,
            leadership=self.leadership,
            bus=self.bus,
            clock=self.clock,
            version=version(),
            callbacks=ClusterCallbacks(
                on_leadership_gained=lambda: self._leadership_change.on_gained(),  # noqa: PLW0108 - it is made below
                on_leadership_lost=lambda: self._leadership_change.on_lost(),  # noqa: PLW0108
                meta=self.node_info.meta,
                capabilities=self.node_info.capabilities,
                alert=self._alert,
                refused=self._on_refused,
            ),
            tls=self.tls.client if self.tls else None,
        )
        self._repair = RepairLines(lambda: self.cluster.address, self.cluster.capabilities_of)
        event_log.cluster = lambda: self.cluster.cluster
        self.driver = self._make_driver(store, loaded, state)
        self.cluster.driver = self.driver
        self._undo.append(lambda: asyncio.to_thread(self.driver.stop))
        self._reader_thread = ThreadPoolExecutor(1, thread_name_prefix="reader")
        reader = await asyncio.wrap_future(self._reader_thread.submit(QueueReader, str(state_path(settings.data_dir))))
        self._undo.append(lambda: asyncio.to_thread(self._stop_reading, reader))
        self._reader = reader
        self.dispatcher = Dispatcher(
            journal=self.driver,
            state=state,
            read=self._read,
            kinds=kinds,
            clock=self.clock,
            bus=self.bus,
            lease_ms=round(settings.queue.lease_seconds * 1000),
            max_unfinished=settings.queue.max_unfinished,
            translate=_as_queue_error,
            policy=PlanPolicy(
                preempt_gap=settings.placement.preempt_gap,
                preempt_after_ms=round(settings.placement.preempt_after_seconds * 1000),
            ),
            group_weights=settings.placement.group_weights,
        )
        self.dispatcher.address_of = self._host_of
        self.dispatcher.members = self.cluster.names
        self.dispatcher.level = lambda: self.cluster.least_level(LEVEL)
        self.dispatcher.voters_below = lambda level: voters_below(self.cluster, level)
        self._leadership_change = LeadershipChange(
            self.driver, self.dispatcher, self.leadership, self._alerts, self.teller, self.clock.now_ms
        )
        self.dispatcher.maintenance.on_trouble = self._leadership_change.on_cordoned
        self.node_status = NodeStatus(
            settings,
            version(),
            self.node_info,
            cluster=self.cluster,
            driver=self.driver,
            leadership=self.leadership,
            peers=self.peers,
            dispatcher=self.dispatcher,
            alerts=self._alerts,
            history=self.history,
            loops=self.loops,
            stopping=lambda: self._shutdown.requested,
            traces=lambda: self._traces,
        )
        await self._open_files()
        self._build_loops()
        self._start_tracing()
        self._start_metrics(store)
        if settings.worker:
            resources = await asyncio.to_thread(detect, settings.data_dir, settings.resources)
            await self._start_gpu_sampler(resources)
        await self._listen(listener)
        await self.cluster.start(self.driver)
        self.driver.start()  # last: a node that is the only voter is elected at once, and then needs its dispatcher
        self._undo.append(self.cluster.stop)
        self._undo.append(self.cluster.resign)
        if not settings.peers:
            await self._leadership_change.wait_for_first(self.cluster.is_sole_voter, self._shutdown)
        if settings.worker:
            self._start_worker()
        self.supervisor.start_all()
        # These alerts are left from before the restart. This process checks the same conditions anew, but GPUs only if
        # it runs jobs.
        for source in ("daemon", "cluster", *(() if settings.worker else (gpu_loops.SOURCE,))):
            for name in self._alerts.names(source):
                self._alerts.clear_alert(name, self.clock.now_ms())
        self._undo.append(self.supervisor.stop_all)
        live.set_live(live.LiveBackend(self.operations, elsewhere=self._backend_for))
        self._undo.append(lambda: live.set_live(None))
        self.bus.publish([Event(E.NODE_JOINED, self.clock.now_ms(), {"node": settings.node_id, "version": version()})])
        gc.collect()
        gc.freeze()
        allocator.give_back()

    async def _open_files(self) -> None:
        token = self.settings.auth_token
        host = self.settings.host_here
        try:
            await asyncio.to_thread(job_storage.prepare, self.settings.data_dir, self.settings.node_id, os.environ)
        except OSError as error:
            if is_full(error):
                raise
            raise StartError(f"cannot set up the job folders of {self.settings.data_dir}: {error}") from None
        self.files = NodeFiles(
            await asyncio.to_thread(Store, self.settings.data_dir / "files"),
            self.cluster,
            DispatcherClient(self.settings.node_id, self.dispatcher, self.leadership, self.peers),
            self.settings.files,
            node=self.settings.node_id,
            here=f"[{host}]:{self.port}" if ":" in host else f"{host}:{self.port}",
            token=token.get_secret_value() if token else None,
            tls=self.tls.client if self.tls else None,
        )
        self._undo.append(self.files.stop)
        if self.settings.archive.url is not None:
            self.files.archive = Archive(open_bucket(self.settings.archive.url, must_exist=True))

    def _start_tracing(self) -> None:
        """Starts the export of traces if a setting asks for it. Raises StartError if the package for it is missing."""
        if self.settings.tracing.otlp_endpoint is None:
            return
        try:
            from p2p.tracing import Tracer
        except ImportError:
            install = "pip install opentelemetry-sdk opentelemetry-exporter-otlp-proto-http"
            if self.settings.tracing.otlp_endpoint == os.environ.get("OTEL_EXPORTER_OTLP_ENDPOINT"):
                # OpenTelemetry's own variable, which machines often set for every program that runs on them.
                log.warning("OTEL_EXPORTER_OTLP_ENDPOINT is set, and no traces are written: %s", install)
                return
            raise StartError(
                f"tracing.otlp_endpoint: traces need a package that is not installed: {install}, or leave it out"
            ) from None
        tracer = Tracer(
            self.settings.tracing,
            self.settings.node_id,
            version(),
            leads=lambda: self.dispatcher.leads,
            records=self._job_records,
        )
        self._undo.append(lambda: asyncio.to_thread(tracer.stop))
        self.bus.subscribe(tracer.on_events, joined=True)
        tracer.start()
        self._traces = tracer.ends

    def _job_records(self, jobs: Sequence[str]) -> list[dict[str, Any]]:
        """The records of those jobs that still have one. Blocks."""
        records = self._read(lambda reader: [reader.job(job) for job in jobs]).result()
        return [record for record in records if record is not None]

    async def _start_alerts(self) -> None:
        """Sends alerts to their receivers from here on. Stops late, so that a node can still report what ends it."""
        self.teller = AlertNotifier(
            self.settings.alerts,
            self.settings.node_id,
            on_told=self._alerts.mark_notified,
            standing=self._alerts.standing,
        )
        await self.teller.start()
        self._undo.append(self._stop_alerts)
        self.bus.subscribe(self.teller.on_events, joined=True)
        saved, received_ms = await asyncio.to_thread(alert_loops.load, self.settings.data_dir)
        # A node that starts for the first time needs no events from before that.
        self._leader_events.begin_at(self.clock.now_ms() if received_ms is None else received_ms)
        self.bus.subscribe(self._leader_events.on_events, joined=True)
        self._alerts.restore(saved, self.clock.now_ms())

    async def _stop_alerts(self) -> None:
        await self.teller.stop()
        watch = self.loops.get(AlertWatchLoop.name)
        if isinstance(watch, AlertWatchLoop):
            await watch.save()

    def _read_tls(self) -> Tls | None:
        """Blocks. Raises StartError."""
        cert, key, ca = self.settings.tls_cert, self.settings.tls_key, self.settings.tls_ca
        if cert is None or key is None or ca is None:
            return None
        try:
            return Tls(cert, key, ca)
        except TlsError as error:
            raise StartError(str(error)) from None

    def _backend_for(self, operation: str) -> live.Backend | None:
        """The backend that carries out an operator's call made inside this process; None if this node does it itself.
        Called on any thread. Raises Refused (503)."""
        if operation in live.NODE_OPERATIONS:
            return None
        if self.dispatcher.leads:
            if operation not in live.READ_OPERATIONS and not self.cluster.is_sole_voter() and live.on_loop(self._loop):
                raise Refused(
                    503,
                    "this call waits for other voters, whom this very event loop speaks to: make it "
                    "from a thread (asyncio.to_thread); nothing was done",
                )
            return None
        leader = self.leadership.leader
        if leader.node is None or leader.address is None or leader.node == self.settings.node_id:
            raise Refused(503, "nobody is known to lead; nothing was done")
        token = self.settings.auth_token
        tls = self.tls.client if self.tls else None
        url = f"{self.settings.scheme}://{leader.address}"
        return live.HttpBackend(url, token.get_secret_value() if token else None, tls=tls)

    async def stop(self) -> None:
        """Undoes what was started, last first; safe after a start that failed half way."""
        while self._undo:
            result = self._undo.pop()()
            if asyncio.iscoroutine(result):
                await result
        if self._lock is not None:
            lock.give_back(self._lock)
            self._lock = None

    async def stops_within(self, seconds: float) -> bool:
        """Whether a request to stop comes before so many seconds are over."""
        return await self._shutdown.comes_within(seconds)

    def leave(self, seconds: float, source: str) -> None:
        """Reports a spot notice: the machine is taken away in `seconds`. The node hands over its vote, jobs and files,
        and then `run` returns. `source` names the origin of the notice in the log."""
        self._shutdown.on_notice(seconds, source)

    def request_stop(self) -> None:
        """Makes `run` return soon."""
        self._shutdown.request()

    # -- the pieces -------------------------------------------------------------------------------------------------

    async def _wait_for(self, what: str, attempt: Callable[[], T | None]) -> T:
        """Repeats `attempt` until it returns something. After a restart the process before this one may still be
        ending; a start waits for that, for a limited time, and logs it."""
        deadline = time.monotonic() + self.settings.start_wait_seconds
        logged_at = 0.0
        while True:
            result = attempt()
            if result is not None:
                return result
            now = time.monotonic()
            if now >= deadline:
                raise StartError(
                    f"{what} is still in use after {self.settings.start_wait_seconds:g} s{self._holder()}; stop the "
                    "other node, or give this one another --port and --data-dir"
                )
            if now - logged_at >= LOG_EVERY_SECONDS:
                logged_at = now
                log.warning("waiting for %s, which another process holds%s", what, self._holder())
            await asyncio.sleep(RETRY_SECONDS)
            if self._shutdown.requested:
                raise ShutdownRequested

    def _holder(self) -> str:
        pid = lock.holder(self.settings.data_dir)
        return f" (node process {pid})" if pid else ""

    def _take_lock(self) -> bool | None:
        self._lock = lock.take(self.settings.data_dir)
        return True if self._lock is not None else None

    def _bind(self) -> socket.socket | None:
        host, port = self.settings.host, self.settings.port
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listener = socket.socket(family, socket.SOCK_STREAM)
        try:
            listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listener.bind((host, port))
            listener.listen(1024)
        except OSError as error:
            listener.close()
            if error.errno == errno.EADDRINUSE:
                return None
            raise StartError(f"cannot listen on {host}:{port}: {error.strerror or error}") from None
        return listener

    def _make_driver(self, store: DiskLog, loaded: Loaded, state: QueueState) -> Driver:
        policy = self.settings.cluster
        timers = WAN if policy.profile == "wan" else Timers()
        if policy.preempt:
            timers = replace(timers, preempt_steady=policy.preempt_after_seconds)
        else:
            timers = replace(timers, preempt_steady=float("inf"), preempt_longest=float("inf"))
        replica = Replica(
            loaded.identity.voter,
            loaded.hard_state,
            loaded.start,
            applied=Index(state.applied_index),
            now=boot_seconds(),
            draw=random.Random(secrets.randbits(64)).random,  # noqa: S311 - jitter, not secrets
            timers=timers,
            priority=self.settings.priority if self.cluster.address is not None else HIDDEN_PRIORITY,
        )
        return Driver(
            replica,
            store,
            state,
            on_events=self.bus.publish,
            send=self.cluster.send,
            on_role=self.cluster.role_changed,
            download=self.cluster.download,
            state_path=state_path(self.settings.data_dir),
            snapshots=self.cluster.snapshots,
            snapshot_entries=policy.snapshot_entries,
            keep_entries=policy.keep_entries,
            on_fatal=self._fatal,
        )

    def _host_of(self, node: str) -> str:
        """The host at which other machines reach a node's processes; 127.0.0.1 if it is unknown."""
        address = self.cluster.address if node == self.settings.node_id else None
        if address is None and self.cluster.knows(node):
            address = self.cluster.route_to(NodeId(node))[0]
        return address.rpartition(":")[0].strip("[]") if address else "127.0.0.1"

    def _fatal(self, why: str) -> None:
        """Ends the process at once, as the journal or the state failed. If one is damaged, the next start restores the
        state from a snapshot."""
        if "corrupt" in why.lower() or "malformed" in why.lower():
            mark_suspect(self.settings.data_dir)
        die(why)

    def _read(self, question: Callable[[QueueReader], T]) -> Future[T]:
        assert self._reader_thread is not None
        return self._reader_thread.submit(self._reader.asked(question))

    def _stop_reading(self, reader: QueueReader) -> None:
        assert self._reader_thread is not None
        self._reader_thread.submit(reader.close).result()
        self._reader_thread.shutdown()

    def _alert(self, name: str, message: str, source: str = "cluster") -> None:
        """Raises a critical alert; clears it if `message` is empty."""
        if not message:
            self._alerts.clear_alert(name, self.clock.now_ms())
            return
        self._alerts.raise_alert(name, message, self.clock.now_ms(), severity="critical", source=source)

    def _daemon_failed(self, daemon: Daemon, failed: bool) -> None:
        why = f"daemon {daemon.type} died {daemon.quick_deaths} times in a row and is not started again"
        message = f"{why}: {daemon.last_error}; then, on this node: p2pctl daemons start {daemon.type}"
        self._alert(f"daemon_failed:{daemon.type}", message if failed else "", source="daemon")

    def _on_refused(self, why: str) -> None:
        """Stops this node, which cannot be part of the cluster."""
        log.critical("stopping: %s", why)
        self._refusal = why
        self.request_stop()

    def _build_loops(self) -> None:
        settings = self.settings
        alerts = self._alerts
        stocks_kinds = job_environment.can_run(settings.jobs_file)
        if settings.populator.enabled and not stocks_kinds:
            log.info("the queue is not filled with games: OpenSpiel is not installed here (docs/jobs.md, Kinds)")
        populator = Populator(
            self.dispatcher,
            enabled=settings.populator.enabled and (stocks_kinds or bool(self.dispatcher.kinds.loops)),
            totals=settings.populator.totals,
            stocks_kinds=stocks_kinds,
        )
        scheduler = Scheduler(self.dispatcher)
        self.supervisor = Supervisor(self.clock, self.bus)
        self.supervisor.on_failed = self._daemon_failed
        self.operations = Operations(
            self.dispatcher,
            populator,
            self.supervisor,
            alerts,
            settings.health,
            self.node_status.whole_status,
            scheduler,
            queue_stats=self.queue_stats,
            leader_events=self._leader_events,
            gpu_idle_seconds=settings.reaper.gpu_idle_seconds,
            join_at=self.cluster.address,
        )
        self.node_status.queue_status = self.operations.queue_status
        reaper = JobReaperConfig(**settings.reaper.model_dump(exclude={"gpu_idle_seconds"}))
        lease_seconds = settings.queue.lease_seconds
        health = HealthMonitorLoop(
            self.operations,
            self.dispatcher,
            alerts,
            self.bus,
            DeadNodes(self.cluster, self.dispatcher, alerts, self._repair, missed_after_seconds=lease_seconds),
            OddNodes(self.cluster, self.peers, alerts, self._repair),
            LastSigns(self.peers),
            data_dir=settings.data_dir,
            min_free_disk_mb=settings.queue.min_free_disk_mb,
            stuck_seconds=settings.reaper.stuck_job_threshold_seconds,
            node=settings.node_id,
            interval_seconds=settings.health.interval_seconds,
        )
        self._add(DaemonType.QUEUE_POPULATOR, QueuePopulatorLoop(populator, settings.populator.interval_seconds))
        self._add(DaemonType.JOB_REAPER, JobReaperLoop(self.dispatcher, reaper))
        self._add(DaemonType.QUEUE_MAINTENANCE, QueueMaintenanceLoop(self.dispatcher, settings.queue))
        self._add(DaemonType.SCHEDULER, SchedulerLoop(scheduler, self.dispatcher.kinds.schedules))
        self._add(DaemonType.HEALTH_MONITOR, health)
        self.bus.subscribe(health.on_events, joined=True)
        info = self.node_info
        watch = NodeHistoryLoop(self.history, settings.data_dir, running_jobs=info.running_jobs, gpus=info.gpu_reading)
        self._add(DaemonType.NODE_HISTORY, watch)
        self._add(DaemonType.ALERT_WATCH, self._alert_watch())
        self._add(DaemonType.FILE_REPORT, FileReportLoop(self.files, self.leadership, settings.node_id))
        reserve_bytes = settings.queue.min_free_disk_mb << 20
        self._add(DaemonType.FILE_KEEPER, FileKeeperLoop(self.files, reserve_bytes=reserve_bytes))
        self._add(DaemonType.FILE_COPIES, FileCopiesLoop(self.files, self.dispatcher, self.cluster, settings.node_id))
        expiry = FileExpiry(self.dispatcher, settings.queue, settings.files.copies)
        watch_files = FileAlertsLoop(self.files, self.dispatcher, self._alerts, node=settings.node_id, expiry=expiry)
        self._add(DaemonType.FILE_ALERTS, watch_files)
        leader = DispatcherClient(settings.node_id, self.dispatcher, self.leadership, self.peers)
        self._departure = DepartureLoop(settings.node_id, info, self.cluster, leader, self.files)
        self._add(DaemonType.DEPARTURE, self._departure)
        if settings.spot_notices.provider is not None:
            notices = SpotNoticeLoop(settings.spot_notices, self.leave, self._alerts, self.clock.now_ms)
            self._add(DaemonType.SPOT_NOTICES, notices)
        if self.files.archive is not None:
            archive = ArchiveLoop(
                self.files.archive,
                settings.archive,
                self.files,
                self.dispatcher,
                alerts,
                leader_check=LeaderCheck(
                    self.files.archive.name, self.leadership, self.peers, alerts, self.clock.now_ms
                ),
                state=state_path(settings.data_dir),
                cluster=lambda: self.cluster.cluster,
                applied=lambda: self.driver.applied_index,
            )
            self._add(DaemonType.ARCHIVE, archive)
        if self.tls is not None:
            self._add(DaemonType.TLS_WATCH, TlsWatchLoop(self.tls, self._alerts, self.clock.now_ms))

    def _start_metrics(self, store: DiskLog) -> None:
        self._parts = parts = Parts(
            settings=self.settings,
            version=version(),
            read=self._read,
            driver=self.driver,
            store=store,
            cluster=self.cluster,
            leadership=self.leadership,
            peers=self.peers,
            dispatcher=self.dispatcher,
            files=self.files,
            loops=self.loops,
            supervisor=self.supervisor,
            alerts=self._alerts,
            queue_stats=self.queue_stats,
            event_log=self._event_log,
            traffic=Traffic(),
            gpus=self.node_info.gpu_reading,
            gpu_free=self.node_info.gpu_free,
            not_ready=self.node_status.not_ready,
            traces=lambda: self._traces,
            notices=lambda: (self.teller.stats, self.teller.waiting()),
        )
        self.bus.subscribe(parts.counts.on_events, joined=True)
        self._metrics = Exposition(parts)
        self._undo.append(self._metrics.stop)
        parts.lag.start()
        self._undo.append(parts.lag.stop)

    def _alert_watch(self) -> AlertWatchLoop:
        return AlertWatchLoop(
            self._alerts,
            self._leader_events,
            self.bus,
            self.leadership,
            self.peers,
            node=self.settings.node_id,
            leads=lambda: self.dispatcher.leads,
            votes=self.cluster.has_copy,
            leaderless=self.node_status.leaderless,
            now_ms=self.clock.now_ms,
            data_dir=self.settings.data_dir,
            no_leader_seconds=self.settings.alerts.no_leader_seconds,
            no_leader_text=no_leader_text(self.cluster, self._repair),
            told=self.teller.stats,
            long_pause=self._long_pause,
        )

    def _long_pause(self) -> tuple[float, float]:
        return self._parts.lag.long_pause()

    def _add(self, type: DaemonType, loop: Loop) -> None:
        self.loops[loop.name] = loop
        self.supervisor.add(type, loop.run)

    async def _listen(self, listener: socket.socket) -> None:
        self._undo.append(lambda: asyncio.to_thread(self.gpu_record.close))
        context = Context(
            settings=self.settings,
            operations=self.operations,
            dispatcher=self.dispatcher,
            bus=self.bus,
            leadership=self.leadership,
            peers=self.peers,
            cluster=self.cluster,
            files=self.files,
            read_index=self._read_index,
            view=lambda: self.driver.view,
            applied_index=lambda: self.driver.applied_index,
            history=self.history,
            alerts=self._alerts.standing,
            leader_events=self._leader_events,
            node_status=self.node_status.status,
            nodes=self.node_status.nodes,
            gpus=self.node_info.gpu_rows,
            gpu_record=self.gpu_record,
            metrics=self._metrics.page,
            traffic=self._parts.traffic,
            attempt_folder=lambda job, attempt: attempt_folder(self.settings.data_dir / "jobs", job, attempt),
            attempt_runs=self.node_status.attempt_runs,
            attempt_processes=self._processes,
            attempt_pids=self._pids,
            take_stack=self._take_stack,
            make_room=self._make_room,
            shut_down=self.request_stop,
            seconds_in_socket=self._parts.lag.seconds_in_socket,
        )
        if isinstance(archive := self.loops.get(ArchiveLoop.name), ArchiveLoop):
            context.archive_status = archive.status
        reaper = self.loops[JobReaperLoop.name]
        assert isinstance(reaper, JobReaperLoop)
        reaper.last_look = lambda lease: stacks.take_last(context, lease.job, lease.attempt, lease.worker)
        self._undo.append(await listen(api.build(context), listener, tls=self.tls.server if self.tls else None))

    async def _processes(self, job: str, attempt: int) -> JobView | None:
        """What an attempt does on this node now; None if it does not run here."""
        watch = self.loops.get(ProcessWatchLoop.name)
        return await watch.look((job, attempt)) if isinstance(watch, ProcessWatchLoop) else None

    async def _pids(self, job: str, attempt: int) -> list[int]:
        watch = self.loops.get(ProcessWatchLoop.name)
        return await watch.pids((job, attempt)) if isinstance(watch, ProcessWatchLoop) else []

    async def _make_room(self) -> dict[str, Any]:
        """See ``/clean``."""
        worker, folder = self.node_info.worker(), self.settings.data_dir
        disk = await asyncio.to_thread(shutil.disk_usage, folder)
        wanted = max(disk.total // 10, 2 * self.settings.queue.min_free_disk_mb << 20)
        deleted = await worker.make_room(wanted) if worker is not None else 0
        return {"folders": deleted, "free_mb": (await asyncio.to_thread(shutil.disk_usage, folder)).free >> 20}

    async def _take_stack(self, job: str, attempt: int, why: str) -> str | None:
        """Keeps where in their code the processes of an attempt are, and tells it; None if it does not run here."""
        watch = self.loops.get(ProcessWatchLoop.name)
        return await watch.last_looks.take((job, attempt), why) if isinstance(watch, ProcessWatchLoop) else None

    async def _read_index(self) -> int:
        """Waits until a read here is linearizable. Raises Refused (503)."""
        try:
            return await asyncio.wrap_future(self.driver.read_index())
        except NotLeader as error:
            raise Refused(503, f"{error}; ask again") from None

    async def _start_gpu_sampler(self, resources: Resources) -> None:
        """Reads the GPUs once, and from then on every `work.gpu_sample_seconds`."""
        work = self.settings.work
        gpus = GpuSampler(
            resources.look,
            identify=identify,
            interval_seconds=work.gpu_sample_seconds,
            deadline_seconds=work.gpu_deadline_seconds,
        )
        await asyncio.to_thread(gpus.start)
        self._undo.append(lambda: asyncio.to_thread(_stop_gpu_sampler, gpus, resources))
        self.node_info.resources, self.node_info.gpus = resources, gpus
        if gpus.reading.error:
            log.warning("no GPUs offered: %s", gpus.reading.error)

    def _start_worker(self) -> None:
        settings, gpu_reading = self.settings, self.node_info.gpu_reading
        assert self.node_info.resources is not None
        allocations = Allocations(
            settings.node_id,
            self.node_info.resources.offer(settings.node_id, gpu_reading()),
            (settings.data_dir / "jobs").resolve(),
            self.url,
            settings.work.max_jobs,
            gpus=gpu_reading,
            commands=job_environment.make_commands(settings.data_dir / "bin", os.environ),
        )
        allocations.tls_ca = str(settings.tls_ca) if settings.tls_ca is not None else None
        allocations.traces = settings.tracing.otlp_endpoint is not None
        setup = JobSetup(
            self.files,
            (settings.data_dir / "setup").resolve(),
            lambda job: allocations.start_spec(job, settings.work).env,
        )
        undeclared = UndeclaredFiles(
            node=settings.node_id,
            limit_bytes=settings.files.undeclared_outputs_mb << 20,
            keep_hours=settings.work.keep_folders_hours,
        )
        work_folders = WorkFolders(self.files, setup, allocations)
        job_files = JobFiles(self.files, work_folders, JobSnapshots(self.files, settings.node_id), undeclared)
        self._undo.append(job_files.stop)
        leader = DispatcherClient(settings.node_id, self.dispatcher, self.leadership, self.peers)
        worker = WorkerPullLoop(
            leader,
            allocations,
            (settings.data_dir / "runner").resolve(),
            settings.work,
            heartbeat_seconds=settings.queue.heartbeat_seconds,
            lease_seconds=settings.queue.lease_seconds,
            pause=self.leadership.change,
            files=job_files,
            logs=JobLogs(self.files, allocations, leader.keep_logs, lambda: not voters_below(self.cluster, KEEPING)),
        )
        self._add(DaemonType.WORKER_PULL, worker)
        self._add(DaemonType.GPU_RECORDER, GpuRecorderLoop(self.gpu_record, worker.allocations, gpu_reading))
        self._add(DaemonType.PROCESS_WATCH, ProcessWatchLoop(worker, gpu_reading))
        self._watch_gpus(worker)

    def _watch_gpus(self, worker: WorkerPullLoop) -> None:
        gpus, work, loop = self.node_info.gpus, self.settings.work, self._loop
        assert gpus is not None and loop is not None
        watch = GpuWatchLoop(
            worker,
            self.node_info.gpu_reading,
            self._alerts,
            self.clock.now_ms,
            policy=work.gpu_memory_policy,
            interval_seconds=work.gpu_sample_seconds,
        )
        self._add(DaemonType.GPU_WATCH, watch)

        def sampled() -> None:
            try:
                loop.call_soon_threadsafe(watch.poke)
            except RuntimeError:
                pass  # the loop has been closed: this node has stopped

        gpus.on_sample = sampled
        worker.on_gpus_freed = gpus.poke

    @property
    def url(self) -> str:
        """The address that jobs and people on this machine use."""
        return self.settings.url_here(self.port)


def _stop_gpu_sampler(gpus: GpuSampler, resources: Resources) -> None:
    if gpus.stop():
        resources.close()
