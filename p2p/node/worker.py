"""Builds the parts of a node that run jobs (`p2p.worker`), and their background loops."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from functools import partial

from config.settings import Settings, is_loopback
from coordination.alert_catalogue import RUNNER_TOO_OLD
from coordination.daemon_types import DaemonType
from coordination.errors import Refused
from coordination.links import FAR_SECONDS
from coordination.scheduling.fit import POOL_LABEL
from p2p.access.job_credentials import CredentialClaim, JobCredentials, load_key
from p2p.loops.base import ErrorCount
from p2p.loops.gpu_recorder import GpuRecorderLoop
from p2p.loops.gpu_watch import GpuWatchLoop
from p2p.loops.hang_watch import HangWatchLoop
from p2p.loops.process_watch import ProcessWatchLoop
from p2p.loops.spot_notices import PROVIDERS
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.monitoring.status.node_info import Hardware
from p2p.node.parts import NodeParts, log
from p2p.runner.client import RunnerClient
from p2p.snapshots.pausing import Pauser
from p2p.snapshots.received import ReceivedPieces
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.credentials.job_secrets import JobSecrets
from p2p.worker.disk.disk_guard import DiskGuard
from p2p.worker.disk.full_disk import FullDisk
from p2p.worker.disk.quota_faults import QuotaFaults
from p2p.worker.dispatcher_client import DispatcherClient
from p2p.worker.folders import log_limits
from p2p.worker.gangs.route_checks import RouteProber
from p2p.worker.gpu.accounting import identify
from p2p.worker.gpu.cuda_check import CudaCheck
from p2p.worker.gpu.probe import probe
from p2p.worker.gpu.sampler import GpuSampler
from p2p.worker.hooks import AttemptHook, WorkerHooks
from p2p.worker.inputs.hub_caches import HubCaches
from p2p.worker.inputs.remote import ask_leader_for_pin
from p2p.worker.inputs.work_folder import WorkFolders
from p2p.worker.inspection import accounts
from p2p.worker.launch import gang_interface
from p2p.worker.launch.start_specs import StartSpecs
from p2p.worker.leader_errors import LeaderRetries
from p2p.worker.lifecycle.job_files import AttemptFiles
from p2p.worker.logs.job_logs import JobLogs
from p2p.worker.machine.resources import detect
from p2p.worker.outputs.outside_files import OutsideFiles
from p2p.worker.outputs.undeclared import UndeclaredFiles
from p2p.worker.prefetching.next_versions import NextVersions
from p2p.worker.prefetching.prefetch import Prefetcher
from p2p.worker.snapshots.job_snapshots import JobSnapshots
from p2p.worker.to_leader.capacity import NodeSite


async def start_gpu_sampler(node: NodeParts) -> None:
    """Detects the machine's resources and reads the GPUs, once now and then every `work.gpu_sample_seconds`."""
    work, loop = node.settings.work, asyncio.get_running_loop()

    def on_sample() -> None:
        with suppress(RuntimeError):  # the event loop is closed once the node has stopped
            loop.call_soon_threadsafe(node.gpus_sampled.set)

    resources = await asyncio.to_thread(detect, node.settings.data_dir, node.settings.resources)
    if node.settings.pool is not None:
        resources = replace(resources, labels={**resources.labels, POOL_LABEL: node.settings.pool})
    interval, deadline = work.gpu_sample_seconds, work.gpu_deadline_seconds
    gpus = GpuSampler(
        resources.look,
        identify=identify,
        probe=probe if resources.has_driver else None,
        cuda=CudaCheck() if resources.has_driver else None,
        on_sample=on_sample,
        interval_seconds=interval,
        deadline_seconds=deadline,
    )
    await asyncio.to_thread(gpus.start)
    node.on_stop.append(lambda: asyncio.to_thread(lambda: resources.close() if gpus.stop() else None))
    node.hardware = Hardware(resources, gpus)
    if gpus.reading.error:
        log.warning("no GPUs offered: %s", gpus.reading.error)
    if gpus.reading.left_out:
        log.info("this node %s", gpus.reading.left_out)


async def start_job_credentials(node: NodeParts) -> None:
    def running(job: str, attempt: int) -> CredentialClaim | None:
        worker = node.info.worker()
        if worker is None or not worker.restored:
            raise Refused(503, "this node has just started, and does not know its jobs yet; nothing was done")
        local = worker.allocations.jobs.get((job, attempt))
        return None if local is None or local.ended else local.claim

    async def runs_as(claim: CredentialClaim, uid: int) -> bool:
        worker = node.info.worker()
        if worker is None or (local := worker.allocations.jobs.get((claim.job, claim.attempt))) is None:
            return False
        return await accounts.runs_as(local, uid, worker.runner.runner_pid)

    if node.settings.worker and node.token.current is not None:
        key = await asyncio.to_thread(load_key, node.settings.data_dir)
        node.job_credentials = JobCredentials(key, running, runs_as)


async def find_site(node: NodeParts) -> NodeSite:
    settings = node.settings
    host = await asyncio.to_thread(gang_interface.own_host, settings.peers) if node.cluster.address is None else ""
    return NodeSite(settings.pool or "", host, node.shutdown.leaves_at)


def build(node: NodeParts, hardware: Hardware, site: NodeSite) -> WorkerPullLoop:
    settings, hooks = node.settings, WorkerHooks()
    leader = node.leader_client(_notice_seconds(settings))
    allocations = _make_allocations(node, hardware)
    errors = ErrorCount(WorkerPullLoop.name)
    retries = LeaderRetries(node.leadership.change, errors.add)
    runner = RunnerClient(  # it calls back only after the worker has connected it
        (settings.data_dir / "runner").resolve(),
        on_report=lambda reports: worker.on_report(reports),  # noqa: PLW0108
        on_lost=lambda: worker.on_lost(),  # noqa: PLW0108
    )
    secrets = JobSecrets(settings.node_id, leader, runner, retries.until_answered)
    files = _make_job_files(node, leader, allocations, hooks, gpus=hardware.gpus, runner=runner)
    recent = log_limits.recent_bytes(settings.work.log_cap_mb)
    logs = JobLogs(node.files, allocations, leader.keep_logs, recent)
    worker: WorkerPullLoop = WorkerPullLoop(
        leader,
        allocations,
        _make_start_specs(node, allocations, hooks, runner),
        runner,
        settings.work,
        heartbeat_seconds=settings.queue.heartbeat_seconds,
        lease_seconds=settings.queue.lease_seconds,
        retries=retries,
        errors=errors,
        secrets=secrets,
        files=files,
        logs=logs,
        site=site,
        quota_faults=QuotaFaults(
            node.quota, node.files.room, allocations.jobs, FullDisk(allocations, node.quota.ballast)
        ),
        route_checks=_route_checks(node, leader, site),
        poll_provider=node.poll_provider,
        is_far=partial(_is_far, node),
        on_old_runner=lambda message: node.alerts.update(RUNNER_TOO_OLD.name, message, node.clock.now_ms()),
    )
    node.on_stop.append(worker.cancel_steps)
    hooks.attempts += _core_hooks(node, worker, logs)
    _add_loops(node, worker)
    return worker


def _notice_seconds(settings: Settings) -> float:
    """How long before its end this machine gets a notice; 0 if it gets none."""
    if provider := settings.spot_notices.provider:
        return PROVIDERS[provider](settings.spot_notices).notice_seconds
    work = settings.work
    return work.notice_seconds if settings.spot or work.drain_on_sigterm or work.ends_at else 0.0


def _make_allocations(node: NodeParts, hardware: Hardware) -> Allocations:
    settings, gpu_reading = node.settings, node.info.gpu_reading
    return Allocations(
        settings.node_id,
        hardware.resources.offer(settings.node_id, gpu_reading()),
        (settings.data_dir / "jobs").resolve(),
        settings.work.max_jobs,
        gpus=gpu_reading,
        user=node.job_site.user,
        avoid_occupied=settings.work.avoid_occupied_gpus,
        confinement=node.job_site.confinement,
        lending_folders=node.files.store.loans.needed_folders,
    )


def _make_start_specs(
    node: NodeParts, allocations: Allocations, hooks: WorkerHooks, runner: RunnerClient
) -> StartSpecs:
    return StartSpecs(
        allocations,
        hooks,
        node.url,
        node.job_site.commands,
        tls_ca=node.job_site.tls_ca,
        traces=node.settings.tracing.otlp_endpoint is not None,
        credential=node.job_credentials.issue if node.job_credentials is not None else None,
        is_runner_current=lambda: not runner.is_other_build,
    )


def _route_checks(node: NodeParts, leader: DispatcherClient, site: NodeSite) -> RouteProber | None:
    """A node without a token listens on loopback only. If others reach it through a proxy, it cannot be measured."""
    host = (node.cluster.address or "").rpartition(":")[0].strip("[]") or site.host or "127.0.0.1"
    only_host = node.token.current is None
    if only_host and not is_loopback(host):
        return None
    return RouteProber(node.settings.node_id, leader, host, only_host=only_host)


def _is_far(node: NodeParts) -> bool:
    """Whether the leader or most other nodes are far from this node."""
    network = node.cluster.network
    to_leader = network.round_trip(network.me, node.leadership.last_known.node or network.me)
    to_others = network.links_of(network.me).round_trip_seconds
    return max(to_leader or 0.0, to_others or 0.0) >= FAR_SECONDS


def _make_job_files(
    node: NodeParts,
    leader: DispatcherClient,
    allocations: Allocations,
    hooks: WorkerHooks,
    *,
    gpus: GpuSampler,
    runner: RunnerClient,
) -> AttemptFiles:
    settings, files, name, work = node.settings, node.files, node.settings.node_id, node.settings.work
    storage = (node.job_site.commands or allocations.folder).parent
    hub = HubCaches(storage, lambda: list(allocations.jobs.values()))
    pins = partial(ask_leader_for_pin, leader.pin_url)
    folders = WorkFolders(files, node.tree_cache, allocations, hooks, node.remote_inputs, hub, pins)
    limit_bytes = settings.files.undeclared_outputs_mb << 20
    undeclared = UndeclaredFiles(node=name, limit_bytes=limit_bytes, keep_hours=work.keep_folders_hours)

    def received(job: LocalJob) -> ReceivedPieces:
        return hooks.received(job)

    def runner_pid() -> int | None:
        return runner.runner_pid

    snapshots = JobSnapshots(
        files,
        name,
        lambda: hooks.metrics,
        received,
        runner_pid=runner_pid,
        pauser=partial(Pauser, runner=runner),
        gpus=gpus,
    )
    outside = OutsideFiles(undeclared, runner_pid, allocations.jobs)
    return AttemptFiles(
        files, folders, snapshots, hooks, undeclared=undeclared, outside=outside, outcomes=allocations.folder_outcomes
    )


def _core_hooks(node: NodeParts, worker: WorkerPullLoop, logs: JobLogs) -> Iterator[AttemptHook]:
    """They run before those of the features."""
    leader, allocations = worker.dispatcher, worker.allocations
    yield Prefetcher(leader, node.files, worker.files.work, allocations, worker.hooks)
    if not node.settings.untrusted:  # it may read only the files of its own jobs
        yield NextVersions(leader, node.files, allocations, partial(_is_far, node))
    yield DiskGuard(node.files, node.files.room, allocations, logs)
    if worker.confinement is not None:
        yield worker.confinement
    yield worker.files.work.hub


def _add_loops(node: NodeParts, worker: WorkerPullLoop) -> None:
    work, gpu_reading = node.settings.work, node.info.gpu_reading
    node.add_daemon(DaemonType.WORKER_PULL, worker)
    node.add_daemon(DaemonType.GPU_RECORDER, GpuRecorderLoop(node.gpu_record, worker.allocations, gpu_reading))
    processes = ProcessWatchLoop(worker, gpu_reading)
    node.add_daemon(DaemonType.PROCESS_WATCH, processes)
    node.add_daemon(DaemonType.HANG_WATCH, HangWatchLoop(worker, gpu_reading, processes.final_stacks.take))
    node.gpus_sampled.clear()  # the first iteration covers the readings so far
    gpu_watch = GpuWatchLoop(
        worker,
        gpu_reading,
        node.alerts,
        node.clock.now_ms,
        policy=work.gpu_memory_policy,
        interval_seconds=work.gpu_sample_seconds,
        sampled=node.gpus_sampled,
    )
    node.add_daemon(DaemonType.GPU_WATCH, gpu_watch)
