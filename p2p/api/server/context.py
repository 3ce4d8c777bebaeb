"""The handlers' access to the node's components, the freshness of reads, and response building."""

from __future__ import annotations

import asyncio
import math
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, TypeVar

import msgpack
from aiohttp import web

from config import json_text
from config.settings import Settings
from coordination.access.callers import Caller
from coordination.alerts import StandingAlert
from coordination.errors import InvalidInput, Refused
from coordination.events import EventBus
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring.leader_events import LeaderEvents
from coordination.operations import Operations
from coordination.queue.keys import new_key
from coordination.reads.reader import ENTRIES_READ
from coordination.responses import AsOf, Consistency
from p2p.access.cluster_token import ClusterToken
from p2p.access.job_credentials import JobCredentials
from p2p.access.records import AccessRecords
from p2p.access.secrets import Secrets
from p2p.api.server.bodies import is_msgpack
from p2p.api.server.errors import ProblemError
from p2p.api.server.operation import CONSISTENCY, MIN_INDEX, Json
from p2p.cluster.cluster import Cluster
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.filestore.fetching.shared_work import SharedWork
from p2p.filestore.node_files import NodeFiles
from p2p.loops.archive import ArchiveStatus
from p2p.loops.audit_log import AuditLogLoop
from p2p.loops.process_watch import JobView
from p2p.monitoring.drift.watch import DriftWatch
from p2p.monitoring.status.gpu_table import LocalGpu
from p2p.monitoring.status.node_status import NodeRecord, NodeSummary, WholeStatus
from p2p.raft.driver import View
from p2p.system.histograms import Traffic
from p2p.worker.folders.job_folders import Cleaned
from p2p.worker.gpu.record import GpuUseLog
from p2p.worker.inputs.url_helpers import Errands
from p2p.worker.inspection.ports import Port, PortConnection
from p2p.worker.machine.recent_usage import RecentUsage

MIN_INDEX_SECONDS = 2.0
PAGE_SECONDS = 0.7  # how long a status read waits for a majority to confirm the leader
MAX_KEY = 200

Body = TypeVar("Body")


@dataclass(slots=True, kw_only=True)
class Context:
    """The components of a running node that the API uses."""

    settings: Settings
    operations: Operations
    dispatcher: Dispatcher
    bus: EventBus
    history: RecentUsage
    alerts: Callable[[], list[StandingAlert]]  # this node's active alerts
    copied_alerts: Callable[[], list[StandingAlert]]  # its copy of the leader's
    drift: DriftWatch
    leader_events: LeaderEvents
    node_status: Callable[[], NodeSummary]
    whole_status: Callable[[], Awaitable[WholeStatus]]
    nodes: Callable[[], dict[str, NodeRecord]]
    metrics: Callable[[str], Awaitable[tuple[bytes, str]]]  # Accept header -> (body, content type)
    attempt_folder: Callable[[str, int], Path]
    attempt_runs: Callable[[str, int], bool | None]  # whether it runs on this node; None: not known yet
    attempt_processes: Callable[[str, int], Awaitable[JobView | None]]  # None unless it runs here
    attempt_pids: Callable[[str, int], Awaitable[list[int]]]  # live processes of a local attempt
    take_stack: Callable[[str, int, str], Awaitable[str | None]]  # (job, attempt, reason); None unless it runs here
    make_room: Callable[[bool], Awaitable[Cleaned]]  # frees disk space on this node; True: of all caches
    shut_down: Callable[[], None]
    seconds_in_socket: Callable[[], float]  # upper bound on the current request's wait in the socket
    leadership: LeaderTracker
    peers: PeerClient
    cluster: Cluster
    files: NodeFiles
    errands: Errands  # downloads of URLs for other nodes
    token: ClusterToken
    access: AccessRecords
    audit: AuditLogLoop
    secrets: Secrets
    read_index: Callable[[], Awaitable[int]]
    view: Callable[[], View]
    applied_index: Callable[[], int]
    gpu_record: GpuUseLog | None = None
    job_credentials: JobCredentials | None = None  # on a worker with a token
    archive_status: Callable[[], ArchiveStatus] | None = None  # None without an archive
    gpus: Callable[[], list[LocalGpu]] = list  # this node's GPUs with their jobs
    started_at: float = field(default_factory=time.time)
    stopping: asyncio.Event = field(default_factory=asyncio.Event)
    traffic: Traffic = field(default_factory=Traffic)
    port_connections: dict[str, PortConnection] = field(default_factory=dict)  # by name (`p2p.api.routes.jobs.ports`)
    port_lookups: SharedWork[list[Port]] = field(default_factory=SharedWork)
    turns: defaultdict[object, asyncio.Lock] = field(default_factory=lambda: defaultdict(asyncio.Lock))  # see `turns`
    shared_connections: set[tuple[Caller, str, int]] = field(default_factory=set)  # audited: (caller, job, hour)

    def alone(self) -> bool:
        """Whether this node leads a cluster of one voter."""
        return self.dispatcher.leads and len(self.view().config.voters) == 1

    def has_copy(self) -> bool:
        """Whether the queue is replicated to this node."""
        return self.cluster.has_copy()

    def as_of(self, consistency: Consistency = "linearizable") -> AsOf:
        """Returns the freshness of this node's copy. Its age is 0 on the leader, and elsewhere the time since the
        leader's last message."""
        view = self.view()
        age = 0.0 if self.dispatcher.leads else self.cluster.copy_age()
        return {
            "term": view.term,
            "index": self.applied_index(),
            "age_seconds": round(age, 3) if math.isfinite(age) else None,
            "consistency": consistency if self.dispatcher.leads else "stale",
        }

    async def read_point(self, request: web.Request, *, page: bool = False) -> AsOf:
        """Waits until a read satisfies ``?consistency=`` and ``?min_index=``, and returns `as_of`. Raises Problem 409
        if the entry does not exist, and 503 if this node has not applied it in time."""
        consistency, wanted = CONSISTENCY.of(request), MIN_INDEX.of(request)
        if wanted is not None:
            if self._is_beyond_journal(wanted) and await self._leads_for_sure() and self._is_beyond_journal(wanted):
                # No client can have been given this index: waiting is useless.
                raise ProblemError(
                    409, f"there is no entry {wanted}; the newest is {self._newest()}", field="min_index"
                )
            deadline = time.monotonic() + MIN_INDEX_SECONDS
            while self.applied_index() < wanted:
                if time.monotonic() > deadline:
                    newest = await self._newest_at_leader()
                    if newest is not None and wanted > newest:
                        raise ProblemError(
                            409, f"there is no entry {wanted}; the newest is {newest}", field="min_index"
                        )
                    raise ProblemError(503, f"this node has not applied entry {wanted} yet", field="min_index")
                await asyncio.sleep(0.02)
        elif consistency == "linearizable" and self.dispatcher.leads and not self.alone():
            try:
                async with asyncio.timeout(PAGE_SECONDS if page else None):
                    await self.read_index()
            except (Refused, TimeoutError):
                if not page:
                    raise
                consistency = "stale"  # status endpoints fall back to the local copy
        return self.as_of(consistency)

    def _newest(self) -> int:
        return max(self.view().last_index, self.applied_index())

    def _is_beyond_journal(self, index: int) -> bool:
        """Whether this node leads and has no such entry."""
        return self.dispatcher.leads and index > self._newest()

    async def _leads_for_sure(self) -> bool:
        """Whether a majority confirms that this node leads. A leader that is cut off from the others lacks entries that
        its successor has acknowledged."""
        try:
            async with asyncio.timeout(PAGE_SECONDS):
                await self.read_index()
        except (Refused, TimeoutError):
            return False
        return True

    async def _newest_at_leader(self) -> int | None:
        """Returns the leader's commit index, which bounds any index that a client can have seen. None unless the leader
        responds and a majority confirms it, because a deposed or just elected leader may lack acknowledged entries."""
        address = self.leadership.leader.address
        if address is None:
            return None
        try:
            status = await self.peers.call("GET", address, "/status?brief=1", seconds=PAGE_SECONDS)
            confirmed = status["as_of"]["consistency"] == "linearizable"
            return int(status["journal"]["commit_index"]) if confirmed else None
        except (PeerUnreachable, PeerRefused, KeyError, TypeError, ValueError):
            return None


# The idempotency key generated for this task's request, if it had none. It is not stored in the request, because newer
# versions of aiohttp warn about string keys there and older ones support no others.
MADE_KEY: ContextVar[str | None] = ContextVar("idempotency_key", default=None)
CONTEXT: web.AppKey[Context] = web.AppKey("context", Context)


def context(request: web.Request) -> Context:
    return request.app[CONTEXT]


def answer(
    request: web.Request,
    body: Body,
    *,
    status: int = 200,
    as_of: AsOf | None = None,
    headers: dict[str, str] | None = None,
) -> Json[Body]:
    """Builds a response: msgpack if the request was msgpack, and otherwise JSON. `as_of` is added as headers."""
    all_headers = dict(headers or {})
    if as_of is not None:
        if seen := ENTRIES_READ.get():  # the entries that the body was actually read at
            as_of["term"], as_of["index"] = min(seen)
        all_headers["X-P2P-Term"] = str(as_of["term"])
        all_headers["X-P2P-Index"] = str(as_of["index"])
        if as_of["age_seconds"] is not None:  # a node without a copy has no age
            all_headers["X-P2P-Age-Seconds"] = str(as_of["age_seconds"])
        all_headers["X-P2P-Consistency"] = as_of["consistency"]
    if is_msgpack(request):
        packed = msgpack.packb(body, default=_as_float, unicode_errors="replace")
        return Json(body=packed, status=status, content_type="application/msgpack", headers=all_headers)
    # The output is ASCII, so that a lone surrogate in a user's text cannot cause an encoding error.
    text = json_text.compact(body) + b"\n"  # the newline is for shell users
    return Json(body=text, status=status, content_type="application/json", headers=all_headers)


def _as_float(value: Any) -> Any:
    """Converts an integer beyond 64 bits, which msgpack cannot represent. JSON responses keep all its digits."""
    try:
        return float(value)
    except OverflowError:
        return str(value)


def idempotency_key(request: web.Request) -> str:
    """The caller's ``Idempotency-Key``, or a new one. Raises InvalidInput."""
    keys = request.headers.getall("Idempotency-Key", [])
    if not keys:
        return MADE_KEY.get() or new_key()
    if len(keys) > 1:
        raise InvalidInput("Idempotency-Key", "was given more than once")
    key = keys[0]
    if not key or len(key) > MAX_KEY or not key.isprintable() or not key.isascii():
        raise InvalidInput("Idempotency-Key", f"must be 1 to {MAX_KEY} printable ASCII characters")
    return key
