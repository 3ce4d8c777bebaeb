"""Builds the responses of ``/status``, ``/nodes`` and ``/ready``."""

from __future__ import annotations

import asyncio
import os
import platform
import time
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

import psutil

from config.settings import Settings
from coordination.alerts import AlertBook
from coordination.leader.dispatcher import Dispatcher
from p2p.cluster.cluster import Cluster
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.membership.member import Member, State
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.loops.base import Loop
from p2p.monitoring.status.node_info import NodeInfo
from p2p.raft.driver import Driver
from p2p.raft.effects import Config
from p2p.system.ids import node_of
from p2p.worker.usage_history import UsageHistory

STALE_SECONDS = 3.0  # a follower that has not heard from its leader for this long counts as leaderless
QUEUE_PART_SECONDS = 0.7
NO_LEADER = "no leader"


def _host_facts() -> dict[str, Any]:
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


class NodeStatus:
    """`queue_status`, which reads this node's copy of the queue, is set after construction."""

    def __init__(
        self,
        settings: Settings,
        version: str,
        node_info: NodeInfo,
        *,
        cluster: Cluster,
        driver: Driver,
        leadership: LeaderTracker,
        peers: PeerClient,
        dispatcher: Dispatcher,
        alerts: AlertBook,
        history: UsageHistory,
        loops: Mapping[str, Loop],
        stopping: Callable[[], bool],
    ) -> None:
        self.settings, self.version, self.node_info = settings, version, node_info
        self.cluster, self.driver, self.leadership, self.peers = cluster, driver, leadership, peers
        self.dispatcher, self.alerts, self.history, self.loops = dispatcher, alerts, history, loops
        self._stopping = stopping
        self.traces: dict[str, int] | None = None  # the number of traces by outcome; None if tracing is off
        self.queue_status: Callable[[], Awaitable[dict[str, Any]]]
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

    def nodes(self) -> dict[str, Any]:
        voters: set[str] = {node_of(voter) for voter in self._config().voters} or self.cluster.known_voters()
        return {str(m.node): self._member(m, voters) for m in sorted(self.cluster.members(), key=lambda m: m.node)}

    def _member(self, member: Member, voters: set[str]) -> dict[str, Any]:
        node = member.node
        is_self = node == self.settings.node_id
        gpus = self.node_info.gpu_meta() if is_self else member.meta
        role = "leader" if node == self.leadership.leader.node else "follower" if node in voters else "worker"
        return {
            "state": str(member.state),
            "address": self.cluster.address if is_self else member.address,
            "role": role,
            "last_seen_age": 0.0 if is_self else self.cluster.last_seen_age(node),
            "resources": self.node_info.own_resources() if is_self else self.cluster.capabilities_of(node),
            "gpu_free_gb": gpus.get("gpu_free_gb"),
            "gpu_use": gpus.get("gpu_use"),
            "running_jobs": self.node_info.running_jobs() if is_self else member.meta.get("running_jobs", 0),
            "draining": self.node_info.draining if is_self else bool(member.meta.get("draining", False)),
            "alerts": self.alerts.count_active() if is_self else alerts_of(member.meta),
            "leaving": self.node_info.leaving if is_self else member.meta.get("leaving") is True,
            "spot": member.meta.get("spot") is True,
            "pool": member.meta.get("pool"),
            "version": member.meta.get("version"),
            "code": member.meta.get("code"),
        }

    def status(self, *, brief: bool = False) -> dict[str, Any]:
        """``/status`` without the queue's part. `brief` also leaves out peers and loops."""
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
            **({} if brief else {"peers": self.nodes()}),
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
            **({} if brief else {"loops": {name: loop.as_json() for name, loop in self.loops.items()}}),
            "not_ready": self.not_ready(),
            "unreached_voters": self.cluster.unreached_voters(),
        }

    def not_ready(self) -> str | None:
        """Why ``/ready`` fails; None if the node is ready."""
        if self._stopping():
            return "stopping"
        if self.cluster.gossip.rejection:
            return self.cluster.gossip.rejection
        if self.cluster.waiting_for is not None:
            return f"waiting: {self.cluster.waiting_for}"
        unfit, leader = self.driver.view.unfit, self.leadership.leader.node
        if leader is None and unfit:
            return unfit  # why there is no leader, such as the full disk of a single node
        if self.leaderless():
            return NO_LEADER
        if leader == self.settings.node_id and not self.dispatcher.leads:
            return "catching up"
        return unfit or self.node_info.takes_no_jobs or ("draining" if self.node_info.draining else None)

    def leaderless(self) -> bool:
        """Whether this node is in a cluster and knows no current leader."""
        if self._stopping() or self.cluster.waiting_for is not None:
            return False
        leader = self.leadership.leader.node
        if leader is None:
            return True
        stale = self.cluster.has_copy() and self.cluster.copy_age() > STALE_SECONDS
        return stale and leader != self.settings.node_id and not self.dispatcher.leads

    async def whole_status(self) -> dict[str, Any]:
        """The whole of ``/status``. The queue's part comes from the leader, or else from this node's copy."""
        return {**self.status(), "work_queue": await self._queue_part()}

    async def _queue_part(self) -> dict[str, Any] | None:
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

    async def _queue_part_of(self, address: str) -> dict[str, Any] | None:
        """Queries another node's copy. The request is not forwarded."""
        path = "/work_queue_status?consistency=stale"
        try:
            return dict(await self.peers.call("GET", address, path, seconds=QUEUE_PART_SECONDS))
        except (PeerUnreachable, PeerRefused):
            return None
