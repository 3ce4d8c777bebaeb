"""Builds the parts of a node that run jobs (`p2p.worker`), and their background loops."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import replace
from functools import partial

from config.settings import is_loopback
from coordination.daemon_types import DaemonType
from coordination.errors import Refused
from coordination.links import FAR_SECONDS
from coordination.queue.commands import KEEPING, OPEN_HOSTS
from coordination.scheduling.fit import POOL_LABEL
from p2p.access.job_credentials import Claim, JobCredentials, load_key
from p2p.cluster.releases import voters_below
from p2p.filestore import job_storage
from p2p.filestore.package_caches import PackageCaches
from p2p.filestore.tree_cache import TreeCache
from p2p.loops.gpu_recorder import GpuRecorderLoop
from p2p.loops.gpu_watch import GpuWatchLoop
from p2p.loops.hang_watch import HangWatchLoop
from p2p.loops.process_watch import ProcessWatchLoop
from p2p.loops.spot_notices import PROVIDERS
from p2p.loops.tls_watch import TlsWatchLoop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.node.parts import NodeParts, log
from p2p.worker.agent.capacity import Site
from p2p.worker.agent.confinement_watch import ConfinementWatch
from p2p.worker.agent.disk_guard import DiskGuard
from p2p.worker.agent.inputs.hub_caches import HubCaches
from p2p.worker.agent.inputs.remote import RemoteInputs
from p2p.worker.agent.inputs.work_folder import WorkFolders
from p2p.worker.agent.job_files import JobFiles
from p2p.worker.agent.logs import log_limits
from p2p.worker.agent.logs.job_logs import JobLogs
from p2p.worker.agent.next_versions import NextVersions
from p2p.worker.agent.outputs.session_files import places_of
from p2p.worker.agent.outputs.undeclared import UndeclaredFiles
from p2p.worker.agent.prefetch import Prefetcher
from p2p.worker.agent.quota_faults import QuotaFaults
from p2p.worker.agent.route_checks import RouteChecks
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.confinement import homes
from p2p.worker.gpu.accounting import identify
from p2p.worker.gpu.probe import probe
from p2p.worker.gpu.sampler import GpuSampler
from p2p.worker.hooks import Hooks
from p2p.worker.launch import job_site, user_processes
from p2p.worker.launch.start_specs import StartSpecs
from p2p.worker.machine import gang_interface
from p2p.worker.machine.allocations import Allocations
from p2p.worker.machine.resources import detect
from p2p.worker.snapshots.job_snapshots import JobSnapshots
from p2p.worker.snapshots.received import Received


async def start_gpu_sampler(node: NodeParts) -> None:
    """Detects the machine's resources and reads the GPUs, once now and then every `work.gpu_sample_seconds`."""
    work = node.settings.work
    resources = await asyncio.to_thread(detect, node.settings.data_dir, node.settings.resources)
    if node.settings.pool is not None:
        resources = replace(resources, labels={**resources.labels, POOL_LABEL: node.settings.pool})
    interval, deadline = work.gpu_sample_seconds, work.gpu_deadline_seconds
    gpus = GpuSampler(
        resources.look,
        identify=identify,
        probe=probe if resources.has_driver else None,
        interval_seconds=interval,
        deadline_seconds=deadline,
    )
    await asyncio.to_thread(gpus.start)
    node.on_stop.append(lambda: asyncio.to_thread(lambda: resources.close() if gpus.stop() else None))
    node.info.resources, node.info.gpus = resources, gpus
    if gpus.reading.error:
        log.warning("no GPUs offered: %s", gpus.reading.error)
    if gpus.reading.left_out:
        log.info("this node %s", gpus.reading.left_out)


async def start_job_credentials(node: NodeParts) -> None:
    def running(job: str, attempt: int) -> Claim | None:
        worker = node.info.worker()
        if worker is None or not worker.restored:
            raise Refused(503, "this node has just started, and does not know its jobs yet; nothing was done")
        local = worker.allocations.jobs.get((job, attempt))
        return None if local is None or local.ended else local.claim

    if node.settings.worker and node.token.current is not None:
        node.job_credentials = JobCredentials(await asyncio.to_thread(load_key, node.settings.data_dir), running)


async def find_site(node: NodeParts) -> Site:
    settings = node.settings
    host = await asyncio.to_thread(gang_interface.own_host, settings.peers) if node.cluster.address is None else ""
    return Site(settings.pool or "", host, node.shutdown.leaves_at)


def build(node: NodeParts, site: Site) -> WorkerPullLoop:
    settings, gpu_reading, leader = node.settings, node.info.gpu_reading, node.leader_client()
    assert node.info.resources is not None
    allocations = Allocations(
        settings.node_id,
        node.info.resources.offer(settings.node_id, gpu_reading()),
        (settings.data_dir / "jobs").resolve(),
        settings.work.max_jobs,
        gpus=gpu_reading,
        user=node.job_site.user,
        avoid_occupied=settings.work.avoid_occupied_gpus,
        confinement=node.job_site.confinement,
        lending_folders=node.files.store.loans.needed_folders,
    )
    start_specs = StartSpecs(allocations, Hooks(), node.url, node.job_site.commands)
    start_specs.tls_ca = str(node.job_site.tls_ca) if node.job_site.tls_ca is not None else None
    if isinstance(tls_watch := node.loops.get(TlsWatchLoop.name), TlsWatchLoop):
        tls_watch.on_reload = lambda: job_site.copy_ca(settings, node.job_site)
    start_specs.credential = node.job_credentials.issue if node.job_credentials is not None else None
    start_specs.traces = settings.tracing.otlp_endpoint is not None
    files = _make_job_files(node, allocations, start_specs.hooks)
    start_specs.hooks.attempts.append(Prefetcher(leader, node.files, files.work, allocations, start_specs.hooks))
    is_far = partial(_is_far, node)
    if not settings.untrusted:  # it may read only the files of its own jobs
        start_specs.hooks.attempts.append(NextVersions(leader, node.files, allocations, is_far))
    recent = log_limits.recent_bytes(settings.work.log_cap_mb)
    logs = JobLogs(node.files, allocations, leader.keep_logs, lambda: not voters_below(node.cluster, KEEPING), recent)
    room = node.files.room
    assert room is not None
    node.quota.has_jobs = lambda: bool(allocations.jobs)
    worker = WorkerPullLoop(
        leader,
        allocations,
        start_specs,
        (settings.data_dir / "runner").resolve(),
        settings.work,
        heartbeat_seconds=settings.queue.heartbeat_seconds,
        lease_seconds=settings.queue.lease_seconds,
        pause=node.leadership.change,
        files=files,
        logs=logs,
        site=site,
        is_far=is_far,
        quota_faults=QuotaFaults(
            node.quota, room, allocations.jobs, lambda: not voters_below(node.cluster, OPEN_HOSTS)
        ),
    )
    worker.hooks.attempts.append(DiskGuard(node.files, room, allocations, logs))
    if (provider := settings.spot_notices.provider) or settings.work.drain_on_sigterm or settings.work.ends_at:
        leader.notice_seconds = PROVIDERS[provider].usual_seconds if provider else settings.work.notice_seconds
    if node.job_site.confinement is not None:
        node.job_site.confinement.is_runner_current = lambda: not worker.runner.is_other_build
        watch = ConfinementWatch(node.job_site.confinement, lambda: worker.runner.start_fields, worker.report_features)
        worker.confinement = watch
        worker.hooks.attempts.append(watch)
    worker.poll_provider = node.shutdown.poll_provider
    worker.route_checks = _route_checks(node, worker, site)
    node.add_daemon(DaemonType.WORKER_PULL, worker)
    node.add_daemon(DaemonType.GPU_RECORDER, GpuRecorderLoop(node.gpu_record, allocations, gpu_reading))
    processes = ProcessWatchLoop(worker, gpu_reading)
    node.add_daemon(DaemonType.PROCESS_WATCH, processes)
    node.add_daemon(DaemonType.HANG_WATCH, HangWatchLoop(worker, gpu_reading, processes.final_stacks.take))
    _add_gpu_watch(node, worker)
    _limit_caches(node, worker)
    return worker


def _route_checks(node: NodeParts, worker: WorkerPullLoop, site: Site) -> RouteChecks | None:
    """A node without a token listens on loopback only. If others reach it through a proxy, it cannot be measured."""
    host = (node.cluster.address or "").rpartition(":")[0].strip("[]") or site.host or "127.0.0.1"
    only_host = node.token.current is None
    if only_host and not is_loopback(host):
        return None
    return RouteChecks(node.settings.node_id, worker.dispatcher, host, only_host=only_host)


def _limit_caches(node: NodeParts, worker: WorkerPullLoop) -> None:
    caches, site, builds = node.files.caches, node.job_site, node.settings.data_dir / job_storage.SETUP
    assert caches is not None and worker.files is not None
    of_jobs = [node.settings.data_dir / job_storage.UV_CACHE]
    if site.user is not None and site.commands is not None:
        of_jobs.append(user_processes.uv_cache(site.user, site.commands.parent))
    caches.packages = PackageCaches(of_jobs, builds / job_storage.BUILD_CACHES, builds / job_storage.BUILD_CACHES_LOCK)
    if site.confinement is not None:
        caches.packages.of_users.append(partial(homes.caches, site.confinement.homes, worker.allocations.homes_in_use))
    storage = (site.commands or worker.allocations.folder).parent
    hub = worker.files.work.hub = HubCaches(storage, lambda: list(worker.allocations.jobs.values()))
    worker.hooks.attempts.append(hub)
    caches.packages.of_users.append(hub.measure)
    caches.knows_jobs = lambda: worker.restored


def download_for_others(node: NodeParts) -> None:
    """A node that runs no jobs may be the only one with internet access."""
    RemoteInputs(node.files, TreeCache(node.files))  # it registers with `node.files`


def _is_far(node: NodeParts) -> bool:
    """Whether the leader or most other nodes are far from this node."""
    network = node.cluster.network
    to_leader = network.round_trip(network.me, node.leadership.last_known.node or network.me)
    to_others = network.links_of(network.me).round_trip_seconds
    return max(to_leader or 0.0, to_others or 0.0) >= FAR_SECONDS


def _make_job_files(node: NodeParts, allocations: Allocations, hooks: Hooks) -> JobFiles:
    settings, files, name, work = node.settings, node.files, node.settings.node_id, node.settings.work
    folders = WorkFolders(files, TreeCache(files), allocations, hooks)
    limit_bytes = settings.files.undeclared_outputs_mb << 20
    undeclared = UndeclaredFiles(node=name, limit_bytes=limit_bytes, keep_hours=work.keep_folders_hours)

    def received(job: LocalJob) -> Received:
        return hooks.received(job)

    snapshots = JobSnapshots(files, name, lambda: hooks.metrics, partial(places_of, undeclared), received)
    job_files = JobFiles(files, folders, snapshots, hooks, undeclared)
    node.on_stop.append(job_files.stop)
    return job_files


def _add_gpu_watch(node: NodeParts, worker: WorkerPullLoop) -> None:
    gpus, loop = node.info.gpus, asyncio.get_running_loop()
    assert gpus is not None
    policy, interval = node.settings.work.gpu_memory_policy, node.settings.work.gpu_sample_seconds
    watch = GpuWatchLoop(
        worker, node.info.gpu_reading, node.alerts, node.clock.now_ms, policy=policy, interval_seconds=interval
    )
    node.add_daemon(DaemonType.GPU_WATCH, watch)

    def on_sample() -> None:
        with suppress(RuntimeError):  # the event loop is closed once the node has stopped
            loop.call_soon_threadsafe(watch.poke)

    gpus.on_sample, worker.gpu_faults.sampler = on_sample, gpus
