"""Builds the responses of ``/status``, ``/nodes`` and ``/ready``."""

from __future__ import annotations

import asyncio
import os
import platform
import time
from collections.abc import Awaitable, Callable, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Annotated, Any, Literal, NotRequired, cast, get_args

import psutil
from typing_extensions import TypedDict

from config.settings import Settings
from coordination.alerts import AlertBook
from coordination.findings import readiness
from coordination.findings.finding import Finding
from coordination.leader.dispatcher import Dispatcher
from coordination.links import megabits
from coordination.operation_results import QueueFigures, QueueStatus
from coordination.responses import At, says
from p2p.cluster.cluster import Cluster
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.membership.member import Member, State
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.loops.base import Loop, LoopRecord
from p2p.monitoring.status.node_info import NodeInfo, Resources
from p2p.raft.driver import Driver
from p2p.raft.effects import Config
from p2p.system.ids import node_of
from p2p.worker.machine.recent_usage import RecentUsage

STALE_SECONDS = 3.0  # a follower that has not heard from its leader for this long counts as leaderless
QUEUE_PART_SECONDS = 0.7
StateName = Literal["alive", "suspect", "dead", "left"]
_STATE_NAMES: tuple[StateName, ...] = get_args(StateName)  # in the order of `State`


Role = Annotated[
    Literal["leader", "follower", "worker"], says("follower: a voter that is not the leader; worker: not a voter")
]


class NetworkRecord(TypedDict):
    """What gossip and file transfers have recently shown of a node's connection. Null means unknown."""

    round_trip_seconds: Annotated[float | None, says("between the node and the leader")]
    download_mbps: Annotated[float | None, says("megabits per second of its fastest download from another node")]
    upload_mbps: Annotated[float | None, says("megabits per second of its fastest upload to another node")]


class NodeRecord(TypedDict):
    """A cluster member, as seen by the responding node."""

    state: StateName
    address: Annotated[str | None, says("null for an outbound-only node")]
    role: Role
    last_seen_age: Annotated[float | None, says("seconds")]
    resources: Annotated[Resources | None, says("null: not known yet")]
    gpu_free_gb: int | None
    gpu_use: Annotated[float | None, says("mean GPU utilization in percent, rounded to tens")]
    running_jobs: int
    draining: bool
    leaving: Annotated[bool, says("whether the node has a spot notice or is drained for removal")]
    spot: Annotated[bool, says("whether the node is marked as a short-lived machine")]
    pool: Annotated[str | None, says("the pool that started the node; null for the cluster's own nodes")]
    untrusted: Annotated[bool, says("whether the node has a worker's credential in place of the cluster token")]
    version: str | None
    code: Annotated[str | None, says("digest of the node's code; null until the node has announced it")]
    alerts: Annotated[int, says("number of active alerts on the node")]
    network: NetworkRecord


class Journal(TypedDict):
    commit_index: int
    applied_index: int
    lag: int
    snapshot_index: int


class Host(TypedDict):
    """Facts about the machine that seldom change."""

    cpus: int | None
    memory_mb: int
    python: str
    kernel: str
    machine: str
    uid: int


class NodeSummary(TypedDict):
    node_id: str
    cluster_id: Annotated[str | None, says("null until the node belongs to a cluster")]
    role: Role
    leader_id: str | None
    term: int
    voters: Sequence[str]
    learners: Annotated[list[str], says("standbys, and nodes that are becoming voters")]
    alive_peers: int
    total_peers: int
    uptime_seconds: float
    version: str
    time: Annotated[At, says("the node's clock, in unix seconds")]
    disk_free_mb: Annotated[int | None, says("free space on the data disk; null until measured")]
    traces: Annotated[
        dict[str, int] | None,
        says("numbers of job traces that were sent, dropped or failed; null if tracing is off"),
    ]
    host: Host
    journal: Journal
    not_ready: Annotated[str | None, says("why GET /ready returns 503; null if the node is ready")]
    not_ready_code: NotRequired[Annotated[str | None, says("its code, such as `no_leader`, `disk` or `draining`")]]
    unreached_voters: Annotated[
        Sequence[str] | None,
        says("voters that this voter cannot reach; null if there is a leader or this node is not a voter"),
    ]


class WholeStatus(NodeSummary):
    peers: Annotated[dict[str, NodeRecord], says("nodes by id, including this node")]
    loops: dict[str, LoopRecord]
    work_queue: Annotated[
        QueueFigures | QueueStatus | None,
        says("includes as_of if it comes from another node; null if no copy of the queue is reachable"),
    ]


def _host_facts() -> Host:
    return {
        "cpus": os.cpu_count(),
        "memory_mb": psutil.virtual_memory().total >> 20,
        "python": platform.python_version(),
        "kernel": f"{platform.system()} {platform.release()}",
        "machine": platform.machine(),
        "uid": os.getuid(),
    }


def alerts_of(meta: Mapping[str, Any]) -> int:
    """The number of alerts that a node reports by gossip."""
    n = meta.get("alerts", 0)
    return n if isinstance(n, int) and not isinstance(n, bool) and n > 0 else 0


@dataclass(eq=False, repr=False)
class NodeStatus:
    settings: Settings
    version: str
    node_info: NodeInfo
    _: KW_ONLY
    cluster: Cluster
    driver: Driver
    leadership: LeaderTracker
    peers: PeerClient
    dispatcher: Dispatcher
    alerts: AlertBook
    history: RecentUsage
    loops: Mapping[str, Loop]
    queue_status: Callable[[], Awaitable[QueueFigures]]  # reads this node's copy of the queue
    traces: dict[str, int] | None  # the number of traces by outcome; None if tracing is off
    stopping: Callable[[], bool]
    is_untrusted: Callable[[str], bool] = lambda node: False

    def __post_init__(self) -> None:
        self._host = _host_facts()
        self._started_at = time.monotonic()

    def attempt_runs(self, job: str, attempt: int) -> bool | None:
        """Whether an attempt runs on this node, or None if that is not known yet."""
        worker = self.node_info.worker()
        if worker is not None:
            local = worker.allocations.jobs.get((job, attempt))
            if local is not None:
                return not local.ended
            if not worker.restored:
                return None
        elif self.settings.worker:
            return None  # the API starts before the worker has queried its runner
        lease = self.dispatcher.leases.by_job.get(job)  # claimed by an external worker
        return lease is not None and lease.attempt == attempt

    # -- responses -----------------------------------------------------------------------------------------------------

    def _config(self) -> Config:
        """The voters and learners. Empty on a node without a copy, whose configuration would be missing or stale."""
        return self.driver.view.config if self.cluster.has_copy() else Config()

    def nodes(self) -> dict[str, NodeRecord]:
        voters: set[str] = {node_of(voter) for voter in self._config().voters} or self.cluster.known_voters()
        return {str(m.node): self._member(m, voters) for m in sorted(self.cluster.members(), key=lambda m: m.node)}

    def _member(self, member: Member, voters: set[str]) -> NodeRecord:
        node = member.node
        is_self = node == self.settings.node_id
        meta: Mapping[str, Any] = member.meta  # as the node announced it
        gpus = self.node_info.gpu_meta() if is_self else meta
        role: Role = "leader" if node == self.leadership.leader.node else "follower" if node in voters else "worker"
        resources = self.node_info.own_resources() if is_self else cast(Resources, self.cluster.capabilities_of(node))
        return {
            "state": _STATE_NAMES[member.state],
            "address": self.cluster.address if is_self else member.address,
            "role": role,
            "last_seen_age": 0.0 if is_self else self.cluster.last_seen_age(node),
            "resources": resources,
            "gpu_free_gb": gpus.get("gpu_free_gb"),
            "gpu_use": gpus.get("gpu_use"),
            "running_jobs": self.node_info.running_jobs() if is_self else meta.get("running_jobs", 0),
            "draining": self.node_info.draining if is_self else bool(meta.get("draining", False)),
            "alerts": self.alerts.count_active() if is_self else alerts_of(meta),
            "leaving": self.node_info.leaving if is_self else meta.get("leaving") is True,
            "spot": meta.get("spot") is True,
            "pool": meta.get("pool"),
            "untrusted": self.is_untrusted(node),
            "version": meta.get("version"),
            "code": meta.get("code"),
            "network": self._network(node),
        }

    def _network(self, node: str) -> NetworkRecord:
        leader = self.leadership.leader.node
        seconds = self.cluster.network.round_trip(node, leader) if leader else None
        links = self.cluster.network.links_of(node)
        return {
            "round_trip_seconds": None if seconds is None else round(seconds, 3),
            "download_mbps": round(megabits(links.download_rate), 2) if links.download_rate else None,
            "upload_mbps": round(megabits(links.upload_rate), 2) if links.upload_rate else None,
        }

    def summary(self) -> NodeSummary:
        """``/status`` without the peers, the loops and the queue."""
        view, leader = self.driver.view, self.leadership.leader
        members, newest = self.cluster.members(), self.history.newest
        config = self._config()
        voters = sorted(node_of(voter) for voter in config.voters)
        me, traces = self.settings.node_id, self.traces
        # The dispatcher closes only a moment after leadership is lost, so the term is compared too.
        leads = self.dispatcher.leads and view.role == "leader" and view.term >= leader.term
        return {
            "node_id": me,
            "cluster_id": self.cluster.cluster or None,
            "role": "leader" if leads else "follower" if me in voters else "worker",
            "leader_id": leader.node,
            "term": max(view.term, leader.term),
            "voters": voters,
            "learners": sorted(node_of(voter) for voter in config.learners),
            "alive_peers": sum(member.state is State.ALIVE for member in members),
            "total_peers": len(members),
            "uptime_seconds": time.monotonic() - self._started_at,
            "time": time.time(),
            "version": self.version,
            "disk_free_mb": newest.disk_free_mb if newest is not None else None,
            "traces": dict(traces) if traces is not None else None,
            "host": self._host,
            "journal": {
                "commit_index": view.commit_index,
                "applied_index": view.applied_index,
                "lag": view.commit_index - view.applied_index,
                "snapshot_index": view.snapshot_index,
            },
            "not_ready": not_ready.says if (not_ready := self.not_ready()) else None,
            "not_ready_code": not_ready.code if not_ready else None,
            "unreached_voters": self.cluster.unreached_voters(),
        }

    def not_ready(self) -> Finding | None:
        """Why ``/ready`` fails; None if the node is ready."""
        if self.stopping():
            return readiness.reason(readiness.STOPPING, "stopping")
        if self.cluster.gossip.rejection:
            return readiness.reason(readiness.REJECTED, self.cluster.gossip.rejection)
        if self.cluster.waiting_for is not None:
            return readiness.reason(self.cluster.waiting_code, readiness.WAITING + self.cluster.waiting_for)
        unfit, leader = self.driver.view.unfit, self.leadership.leader.node
        if leader is None and unfit:  # why there is no leader, such as the full disk of a single node
            return readiness.reason(readiness.DISK, unfit)
        if self.leaderless() and (why := self.cluster.gossip.outdated.reason() or self.cluster.gossip.in_clear):
            return readiness.reason(readiness.REJECTED, why)
        if self.leaderless():
            return readiness.reason(readiness.NO_LEADER, "no leader")
        if leader == self.settings.node_id and not self.dispatcher.leads:
            return readiness.reason(readiness.CATCHING_UP, "catching up")
        if full := unfit or self.node_info.takes_no_jobs:
            return readiness.reason(readiness.DISK, full)
        return readiness.reason(readiness.DRAINING, "draining") if self.node_info.draining else None

    def leaderless(self) -> bool:
        """Whether this node is in a cluster and knows no current leader."""
        if self.stopping() or self.cluster.waiting_for is not None:
            return False
        leader = self.leadership.leader.node
        if leader is None or self.cluster.is_cut_off():
            return True
        stale = self.cluster.has_copy() and self.cluster.copy_age() > STALE_SECONDS
        return stale and leader != self.settings.node_id and not self.dispatcher.leads

    async def whole_status(self) -> WholeStatus:
        """The whole of ``/status``. The queue's part comes from the leader, or else from this node's copy."""
        loops = {name: loop.as_json() for name, loop in self.loops.items()}
        return {**self.summary(), "peers": self.nodes(), "loops": loops, "work_queue": await self._queue_part()}

    async def _queue_part(self) -> QueueFigures | QueueStatus | None:
        """Returns None on a node that has no copy and cannot reach one."""
        if self.dispatcher.leads:
            return await self.queue_status()
        leader = self.leadership.leader
        to_ask = [[str(leader.address)]] if leader.node not in (None, self.settings.node_id) else []
        if not self.cluster.has_copy():
            to_ask.append([address for node, address in self.cluster.copies() if node != leader.node][:2])
        for addresses in to_ask:
            for response in await asyncio.gather(*(self._queue_part_of(address) for address in addresses)):
                if response is not None:
                    return response
        return await self.queue_status() if self.cluster.has_copy() else None

    async def _queue_part_of(self, address: str) -> QueueStatus | None:
        """Queries another node's copy. The request is not forwarded."""
        path = "/work_queue_status?consistency=stale"
        try:
            return cast(QueueStatus, await self.peers.call("GET", address, path, seconds=QUEUE_PART_SECONDS))
        except (PeerUnreachable, PeerRefused):
            return None
