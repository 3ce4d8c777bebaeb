"""Connects a node's parts to its two interfaces: the HTTP API, and the operators' Python API inside this process."""

from __future__ import annotations

import asyncio
import math
import socket
from collections.abc import Sequence
from functools import partial

from coordination import live
from coordination.daemon_types import DaemonType
from coordination.errors import Refused
from p2p.api import app as api
from p2p.api.routes import alerts
from p2p.api.routes.files import job_space
from p2p.api.routes.files.trimmed import TrimmedFiles
from p2p.api.routes.jobs import stacks
from p2p.api.server.context import Context
from p2p.api.server.listener import listen
from p2p.loops.archive import ArchiveLoop
from p2p.loops.job_reaper import JobReaperConfig, JobReaperLoop
from p2p.loops.process_watch import JobView, ProcessWatchLoop
from p2p.monitoring.history.recorder import FleetHistoryLoop
from p2p.monitoring.history.troubles import CurrentTroubles
from p2p.monitoring.prometheus.exposition import Exposition
from p2p.node import worker
from p2p.node.feature import NodeFeature
from p2p.node.parts import NodeParts
from p2p.raft.driver import NotLeader
from p2p.system import disk_space
from p2p.system.ids import NodeId
from p2p.worker.attempt.allocations import attempt_folder
from p2p.worker.folders.job_folders import Cleaned


async def serve_http(node: NodeParts, listener: socket.socket, features: Sequence[NodeFeature]) -> None:
    def watch() -> ProcessWatchLoop | None:
        loop = node.loops.get(ProcessWatchLoop.name)  # a worker adds it after the API has started
        return loop if isinstance(loop, ProcessWatchLoop) else None

    async def processes(job: str, attempt: int) -> JobView | None:
        return await loop.look((job, attempt)) if (loop := watch()) else None

    async def pids(job: str, attempt: int) -> list[int]:
        return await loop.pids((job, attempt)) if (loop := watch()) else []

    async def take_stack(job: str, attempt: int, why: str) -> str | None:
        return await loop.final_stacks.take((job, attempt), why) if (loop := watch()) else None

    await worker.start_job_credentials(node)
    metrics = Exposition(node.metrics, *(feature.metrics for feature in features))
    node.on_stop += [metrics.stop, lambda: asyncio.to_thread(node.gpu_record.close)]
    archive = node.loops.get(ArchiveLoop.name)
    context = Context(
        settings=node.settings,
        operations=node.operations,
        dispatcher=node.dispatcher,
        bus=node.bus,
        leadership=node.leadership,
        peers=node.peers,
        cluster=node.cluster,
        files=node.files,
        errands=node.remote_inputs.errands,
        archive_status=archive.status if isinstance(archive, ArchiveLoop) else None,
        token=node.token,
        access=node.access,
        audit=node.audit,
        secrets=node.secrets,
        read_index=lambda: _read_index(node),
        view=lambda: node.driver.view,
        applied_index=lambda: node.driver.applied_index,
        history=node.history,
        alerts=node.alerts.standing,
        copied_alerts=node.alerts.shadow,
        drift=node.drift,
        leader_events=node.leader_events,
        node_status=node.status.summary,
        whole_status=node.status.whole_status,
        nodes=node.status.nodes,
        gpus=node.info.gpu_rows,
        gpu_record=node.gpu_record,
        metrics=metrics.page,
        traffic=node.metrics.traffic,
        attempt_folder=lambda job, attempt: attempt_folder(node.settings.data_dir / "jobs", job, attempt),
        attempt_runs=node.status.attempt_runs,
        attempt_processes=processes,
        attempt_pids=pids,
        job_credentials=node.job_credentials,
        take_stack=take_stack,
        make_room=lambda all_caches: _clean(node, all_caches=all_caches),
        shut_down=node.shutdown.request,
        seconds_in_socket=node.metrics.lag.seconds_in_socket,
    )
    _add_reaper(node, context)
    _add_fleet_history(node, context)
    node.dispatcher.hooks.trimmed.append(TrimmedFiles(partial(job_space.free_deleted, context), node.files.spawn).add)
    app = api.build(context, [table for feature in features for table in feature.routes])
    for feature in features:
        feature.serve(node, context, app)
    node.on_stop.append(await listen(app, listener, tls=node.server_tls))


def _add_fleet_history(node: NodeParts, context: Context) -> None:
    name = node.settings.node_id
    troubles = CurrentTroubles(
        node.dispatcher,
        node.alerts,
        name,
        pauses=node.populator.pauses,
        failures=node.populator.failures,
        ask_nodes=partial(alerts.own_alerts_of_others, context),
        absent_seconds=lambda lost: node.cluster.last_seen_age(NodeId(lost)),
    )
    node.fleet_history = FleetHistoryLoop(
        node.dispatcher,
        troubles,
        follows=lambda: node.leadership.leader.node not in (None, name) and not node.status.leaderless(),
    )
    node.add_daemon(DaemonType.FLEET_HISTORY, node.fleet_history)


def _add_reaper(node: NodeParts, context: Context) -> None:
    """The reaper has the stacks of a hung attempt recorded through the API."""
    config = JobReaperConfig(**node.settings.reaper.model_dump(exclude={"gpu_idle_seconds"}))
    reaper = JobReaperLoop(
        node.dispatcher, config, lambda lease: stacks.take_last(context, lease.job, lease.attempt, lease.worker)
    )
    node.add_daemon(DaemonType.JOB_REAPER, reaper)


async def _read_index(node: NodeParts) -> int:
    """Waits until a read on this node is linearizable. Raises Refused (503)."""
    try:
        return await asyncio.wrap_future(node.driver.read_index())
    except NotLeader as error:
        raise Refused(503, f"{error}; try again") from None


async def _clean(node: NodeParts, *, all_caches: bool) -> Cleaned:
    """Deletes caches and then the directories of finished jobs, for ``/clean``."""
    loop, folder, caches = node.info.worker(), node.settings.data_dir, node.files.caches
    disk = await asyncio.to_thread(disk_space.usage, folder)
    wanted = max(disk.total // 10, 2 * node.settings.queue.min_free_disk_mb << 20)
    freed = await node.files.run(caches.clean, math.inf if all_caches else wanted)
    node.files.on_change()
    return {
        "node": node.settings.node_id,
        "folders": await loop.make_room(wanted) if loop is not None else 0,
        "cache_freed_bytes": freed,
        "cache_bytes": caches.used_bytes,
        "free_mb": (await asyncio.to_thread(disk_space.usage, folder)).free >> 20,
    }


def serve_in_process(node: NodeParts) -> None:
    loop = asyncio.get_running_loop()
    live.set_live(live.LiveBackend(node.operations, elsewhere=lambda operation: backend_for(node, loop, operation)))
    node.on_stop.append(lambda: live.set_live(None))


def backend_for(
    node: NodeParts, loop: asyncio.AbstractEventLoop | None, operation: str
) -> live.OperationBackend | None:
    """Returns the backend for an operation, or None if this node executes it. Thread-safe. Raises Refused (503)."""
    if operation in live.NODE_OPERATIONS:
        return None
    if node.dispatcher.leads:
        if operation not in live.READ_OPERATIONS and not node.cluster.is_sole_voter() and live.on_loop(loop):
            raise Refused(
                503,
                "this call would block the event loop that replicates it to the other voters: make it from a thread "
                "(asyncio.to_thread); nothing was done",
            )
        return None
    leader = node.leadership.leader
    if leader.node is None or leader.address is None or leader.node == node.settings.node_id:
        raise Refused(503, "no leader is known; nothing was done")
    url = node.peers.url(leader.address, "")
    return live.HttpBackend(url, node.token.current, tls=node.client_tls)
