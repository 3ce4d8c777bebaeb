"""Several nodes' HTTP APIs on loopback, with the real application, forwarder, dispatcher and operations. They share one
queue, and a fake journal that commits immediately unless a fault is injected. The test chooses the leader."""

from __future__ import annotations

import asyncio
import io
import os
import socket
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NamedTuple
from unittest.mock import AsyncMock

import aiohttp
from aiohttp import web

from config.settings import HealthSettings, build
from coordination.alerts import AlertBook
from coordination.clock import SystemClock
from coordination.daemon_manager import DaemonSupervisor
from coordination.errors import OutcomeUnknown, Refused
from coordination.events import EventBus
from coordination.jobs.kinds import Kinds
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring.leader_events import LeaderEvents
from coordination.leader.monitoring.queue_stats import QueueStats
from coordination.operations import Operations
from coordination.queue import commands as c
from coordination.reads.reader import QueueReader
from coordination.unified_queue_populator import Populator
from p2p.access import untrusted
from p2p.access.cluster_token import ClusterToken
from p2p.access.records import AccessRecords
from p2p.access.secret_keys import DataKeys
from p2p.access.secrets import Secrets
from p2p.api import app as api
from p2p.api.server.context import Context
from p2p.api.server.listener import listen
from p2p.cluster.clocks import Clocks
from p2p.cluster.leader_tracker import NOBODY, KnownLeader, LeaderTracker
from p2p.cluster.membership.member import State
from p2p.cluster.network import Network
from p2p.cluster.peer_client import PeerClient, PeerRoute, routes
from p2p.features.experiments.routes.curves import REPORT_FILES
from p2p.features.interactive.entrance import Entries
from p2p.features.interactive.routes import ENTRIES
from p2p.features.on_node import ROUTES
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.storing.store import Store
from p2p.loops.audit_log import AuditLogLoop
from p2p.loops.process_watch import JobView
from p2p.monitoring.drift.watch import DriftWatch
from p2p.raft.effects import Config
from p2p.system.ids import DiskId, NodeId, Term, voter_id
from p2p.worker.inputs.url_helpers import Errands
from p2p.worker.inspection import python_stack
from p2p.worker.machine.recent_usage import RecentUsage
from p2p.worker.reports.report_file import ReportFiles
from tests.support.patience import HUNG
from tests.support.queues import open_queue

TOKEN = "token-token-token-token"
SECONDS = HUNG
Journal = Callable[["Box", bytes], Future[Any]]


class Answer(NamedTuple):
    status: int
    headers: dict[str, str]
    body: Any

    @property
    def detail(self) -> str:
        return str(self.body["detail"])


class Queue:
    """The queue state that all nodes share."""

    def __init__(self, path: Path) -> None:
        self.state, self.reader = open_queue(str(path)), QueueReader(str(path))
        self.boxes: list[Box] = []
        self.commands: list[c.Command] = []

    def commit(self, body: bytes) -> Any:
        self.commands.append(c.decode(body))
        ((result, events),) = self.state.apply_batch([(self.state.applied_index + 1, 1, body)])
        for box in self.boxes:
            box.bus.publish(events)
        return result

    def close(self) -> None:
        self.reader.close()
        self.state.close()


class FakeCluster:
    """A stub of `p2p.cluster.cluster`."""

    def __init__(self, name: str) -> None:
        self.name, self.copy, self.age = name, True, 0.01
        self.others: list[tuple[NodeId, str]] = []
        self.ways: dict[str, tuple[str | None, tuple[str, ...]]] = {}
        self.anchors: dict[str, tuple[str, ...]] = {}
        self.tunnel: Any = None
        self.address = None
        self.meta: dict[str, Any] = {}  # what every member announces
        self.clocks = Clocks("")
        self.network = Network(name)
        self.gossip = SimpleNamespace(member=lambda node: None, outdated=())

    def has_copy(self) -> bool:
        return self.copy

    def copy_age(self) -> float:
        return self.age

    def copies(self) -> list[tuple[NodeId, str]]:
        return self.others

    def knows(self, node: str | None) -> bool:
        return node in self.ways

    def routes_to(self, node: str) -> list[PeerRoute]:
        return routes(node, *self.ways[node], has_tunnel=self.name in self.anchors.get(node, ()))

    def capabilities_of(self, node: str) -> dict[str, Any] | None:
        return None

    def expects_tunnel(self, node: str) -> bool:
        return node in self.anchors

    def members(self) -> list[Any]:
        return [SimpleNamespace(node=node, state=State.ALIVE, meta=self.meta, started_ms=0) for node in self.ways]

    def view(self) -> Any:
        return SimpleNamespace(config=Config(()))

    async def voters(self) -> dict[str, Any]:
        return {"voters": [], "learners": []}


class KnownFiles:
    """A stub of the leader's file index, which reads all nodes' stores directly."""

    def __init__(self, queue: Queue) -> None:
        self._queue = queue

    async def missing_files(self, roots: Sequence[str]) -> dict[str, Any]:
        return {}

    async def report_files(self, report: object) -> bool:
        return True

    async def needed_files(self, roots: Sequence[str]) -> set[str]:
        return set(roots)

    async def holders(self, roots: Sequence[str]) -> dict[str, list[str]]:
        return {root: [box.name for box in self._queue.boxes if box.files.store.has(root)] for root in roots}


class Box:
    """One node's API. Each of the `faults` is applied to one proposal, in order."""

    def __init__(
        self, name: str, queue: Queue, folder: Path, *, voters: str = "a b c", token: str | None = None
    ) -> None:
        self.name, self.queue, self.folder = name, queue, folder
        self.clock, self.bus, self.leadership, self.cluster = (
            SystemClock(),
            EventBus(),
            LeaderTracker(),
            FakeCluster(name),
        )
        self.faults: deque[Journal] = deque()
        self.asked: list[tuple[str, str]] = []  # (method, path with query) of each request
        self.answered = 0  # number of handlers that have returned
        self.heads: list[dict[str, str]] = []
        self.before: Callable[[web.Request], Any] | None = None  # awaited before anything else
        self.running: set[tuple[str, int]] = set()
        self.views: dict[tuple[str, int], JobView] = {}  # the processes of local attempts
        settings = build({"node_id": name, "host": "127.0.0.1", "data_dir": folder, "auth_token": token})
        self.peers = PeerClient(token)
        self.dispatcher = Dispatcher(
            journal=self,
            state=queue.state,
            read=self.read,
            kinds=Kinds({}, {}),
            clock=self.clock,
            bus=self.bus,
            secrets=lambda: secrets,
            untrusted_nodes=lambda: access.all(untrusted.KIND),
        )
        self.voters = tuple(voter_id(NodeId(voter), DiskId(voter)) for voter in voters.split())
        supervisor = DaemonSupervisor(self.clock, self.bus)
        self.alerts = alerts = AlertBook(self.bus, node=name)
        self.leader_events = LeaderEvents(name, alerts)
        self.bus.subscribe(self.leader_events.on_events)
        self.operations = Operations(
            self.dispatcher,
            Populator(self.dispatcher),
            supervisor,
            alerts,
            HealthSettings(),
            self._status,
            Scheduler(self.dispatcher),
            queue_stats=QueueStats(lambda: queue.state.pending_total, self.clock.now_ms),
            leader_events=self.leader_events,
        )
        self.files = NodeFiles(
            Store(folder / "files"),
            self.cluster,  # type: ignore[arg-type]
            KnownFiles(queue),
            settings.files,
            node=name,
            here="",
            token=token,
            tls=None,
        )
        cluster_token = ClusterToken(token)
        access = AccessRecords(folder, self.dispatcher, self.leadership, self.peers, lambda: "cluster")
        secrets = Secrets(access, DataKeys(cluster_token, lambda: folder / "secrets.key"))
        self.context = Context(
            files=self.files,
            errands=Errands(AsyncMock(side_effect=OSError("this node downloads nothing"))),
            audit=AuditLogLoop(self.dispatcher, self.leadership, self.peers),
            token=cluster_token,
            access=access,
            secrets=secrets,
            settings=settings,
            operations=self.operations,
            dispatcher=self.dispatcher,
            bus=self.bus,
            leadership=self.leadership,
            peers=self.peers,
            cluster=self.cluster,  # type: ignore[arg-type]
            read_index=self._read_index,
            view=lambda: SimpleNamespace(  # type: ignore[arg-type, return-value]
                term=self.leadership.leader.term, config=Config(self.voters), last_index=queue.state.applied_index
            ),
            applied_index=lambda: queue.state.applied_index,
            history=RecentUsage(),
            alerts=alerts.standing,
            copied_alerts=list,
            drift=DriftWatch(settings, self.cluster, self.dispatcher, self.peers, lambda node: False),  # type: ignore[arg-type]
            leader_events=self.leader_events,
            node_status=lambda: {"not_ready": None},
            whole_status=self.operations.status,
            nodes=lambda: {name: {"node": name} for name in (self.name, *self.cluster.ways)},
            metrics=_no_metrics,
            attempt_folder=lambda job, attempt: folder / f"{job}.{attempt}",
            attempt_runs=lambda job, attempt: (job, attempt) in self.running,
            attempt_processes=self._processes,
            attempt_pids=self._pids,
            take_stack=self._take_stack,
            make_room=self._make_room,
            shut_down=lambda: None,
            seconds_in_socket=lambda: self.seconds_in_socket,
        )
        self.seconds_in_socket = 0.0
        self.address = ""
        self._stop: Callable[[], Awaitable[None]] | None = None
        queue.boxes.append(self)

    # -- the journal -------------------------------------------------------------------------------------------

    def propose(self, body: bytes, *, more: bool = False) -> Future[Any]:
        if self.faults:
            return self.faults.popleft()(self, body)
        return done(self.queue.commit(body))

    def query(self, question: Callable[[], Any]) -> Future[Any]:
        return done(question())

    def read(self, question: Callable[[QueueReader], Any]) -> Future[Any]:
        return done(self.queue.reader.asked(question)())

    async def _read_index(self) -> int:
        if not self.dispatcher.leads:
            raise Refused(503, "this node does not lead")
        return self.queue.state.applied_index

    async def _status(self) -> dict[str, Any]:
        return {"node_id": self.name, "work_queue": None}

    async def _processes(self, job: str, attempt: int) -> JobView | None:
        return self.views.get((job, attempt))

    async def _pids(self, job: str, attempt: int) -> list[int]:
        return [os.getpid()] if (job, attempt) in self.running else []

    async def _make_room(self, all_caches: bool) -> dict[str, Any]:
        return {"folders": 0, "cache_freed_bytes": 0, "cache_bytes": 0, "free_mb": 1}

    async def _take_stack(self, job: str, attempt: int, why: str) -> str | None:
        if (job, attempt) not in self.views:
            return None
        folder = self.folder / f"{job}.{attempt}"
        folder.mkdir(exist_ok=True)
        return python_stack.keep(folder, why, "train (train.py:7)")

    # -- lifecycle -----------------------------------------------------------------------------------------------------

    async def start(self) -> None:
        await self.peers.start()
        app = api.build(self.context, ROUTES)
        app[ENTRIES], app[REPORT_FILES] = Entries(self.name, lambda: None), ReportFiles()

        @web.middleware
        async def watch(request: web.Request, handler: Any) -> Any:
            self.asked.append((request.method, request.raw_path))
            self.heads.append({name.lower(): value for name, value in request.headers.items()})
            try:
                if self.before is not None:
                    await self.before(request)
                return await handler(request)
            finally:
                self.answered += request.path != "/peer/audit"  # which arrives in the background

        app.middlewares.insert(0, watch)
        listener = socket.create_server(("127.0.0.1", 0))
        self.address = "{}:{}".format(*listener.getsockname())
        self._stop = await listen(app, listener)

    async def stop(self) -> None:
        if self._stop is not None:
            await self._stop()
            self._stop = None
        await self.files.stop()
        await self.peers.stop()

    async def lead(self) -> None:
        await self.dispatcher.begin_term()
        self.leadership.wake_waiting()

    # -- requests ------------------------------------------------------------------------------------------------------

    async def ask(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        headers: dict[str, str] | None = None,
        raw: bytes | None = None,
    ) -> Answer:
        """Sends an HTTP request to this node."""
        given: dict[str, Any] = (
            {"data": io.BytesIO(raw)} if raw is not None else {"json": body} if body is not None else {}
        )
        sent = dict(headers or {})
        if raw is not None:
            sent.setdefault("Content-Type", "application/json")
        async with (
            asyncio.timeout(SECONDS),
            aiohttp.ClientSession(auto_decompress=False) as session,
            session.request(
                method, f"http://{self.address}{path}", headers=sent, allow_redirects=False, **given
            ) as answer,
        ):
            text = await answer.read()
            told = {name.lower(): value for name, value in answer.headers.items()}
            kind = told.get("content-type", "")
            if "json" in kind and text:
                return Answer(answer.status, told, await answer.json(content_type=None))
            return Answer(answer.status, told, text)

    async def raw(self, request: bytes) -> bytes:
        """Sends raw bytes, and returns everything received until the node closes the connection."""
        host, port = self.address.split(":")
        reader, writer = await asyncio.open_connection(host, int(port))
        try:
            writer.write(request)
            async with asyncio.timeout(SECONDS):
                return await reader.read()
        finally:
            writer.close()


async def _no_metrics(accept: str) -> tuple[bytes, str]:
    return b"", "text/plain"


def done(result: Any) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_result(result)
    return future


def failed(error: Exception) -> Future[Any]:
    future: Future[Any] = Future()
    future.set_exception(error)
    return future


class Boxes:
    """All nodes, and the current leader."""

    def __init__(self, queue: Queue, boxes: dict[str, Box]) -> None:
        self.queue, self._boxes = queue, boxes
        self.term = 0
        self.leader: Box | None = None

    def __getattr__(self, name: str) -> Box:
        try:
            return self._boxes[name]
        except KeyError:
            raise AttributeError(name) from None

    def depose(self) -> None:
        """Makes the leader step down, without notifying the other nodes."""
        if self.leader is not None:
            box, self.leader = self.leader, None
            box.dispatcher.end_term()
            box.leadership.lost(Term(self.term))

    async def elect(self, box: Box, *, heard_by: str = "a b c") -> None:
        """Starts a new term with this leader. Only the nodes in `heard_by` learn of it."""
        self.depose()
        self.term += 1
        self.leader = box
        await box.dispatcher.begin_term()
        for name in heard_by.split():
            if name in self._boxes:
                self._boxes[name].leadership.learn(KnownLeader(Term(self.term), NodeId(box.name), box.address))
        box.leadership.learn(KnownLeader(Term(self.term), NodeId(box.name), box.address))
        box.leadership.wake_waiting()

    def inject(self, box: Box, *faults: Journal) -> None:
        box.faults.extend(faults)

    # -- proposal faults -----------------------------------------------------------------------------------------------

    def committed_and_deposed(self, box: Box, body: bytes) -> Future[Any]:
        """The entry is committed, but the leader is deposed before it can acknowledge it."""
        self.queue.commit(body)
        self.depose()
        return failed(OutcomeUnknown("deposed"))

    def lost_and_deposed(self, box: Box, body: bytes) -> Future[Any]:
        """The entry is lost, and the caller cannot know that."""
        self.depose()
        return failed(OutcomeUnknown("deposed"))

    def refused_and_deposed(self, box: Box, body: bytes) -> Future[Any]:
        self.depose()
        return failed(Refused(503, "this node does not lead; nothing was done"))

    def jobs(self) -> list[str]:
        return [row["id"] for row in self.queue.reader.jobs(filters={}, limit=100, before=None)[0]]


@asynccontextmanager
async def boxes(folder: Path, names: str = "a b c", *, token: str | None = None) -> AsyncIterator[Boxes]:
    queue = Queue(folder / "state.db")
    made = {name: Box(name, queue, folder / name, token=token) for name in names.split()}
    for box in made.values():
        box.folder.mkdir(exist_ok=True)
        await box.start()
    try:
        yield Boxes(queue, made)
    finally:
        for box in made.values():
            await box.stop()
        queue.close()


__all__ = ["NOBODY", "TOKEN", "Answer", "Box", "Boxes", "boxes", "done", "failed"]
