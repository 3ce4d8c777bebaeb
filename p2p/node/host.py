"""Acquires what a node needs from its machine: the data directory, the port and the file store."""

from __future__ import annotations

import asyncio
import errno
import socket
import time
from collections.abc import Callable
from typing import TypeVar

from coordination.retries import QUICK
from p2p.access import untrusted
from p2p.filestore.backup.archive import BackupArchive
from p2p.filestore.backup.bucket import open_bucket
from p2p.filestore.freeing.job_use import NO_JOBS
from p2p.filestore.node_files import NodeFiles
from p2p.filestore.quota.limit import TURN_SECONDS, Quota
from p2p.filestore.storing import job_storage
from p2p.filestore.storing.store import Store
from p2p.filestore.tree_cache import TreeCache
from p2p.node import private_folders
from p2p.node.job_use import WorkerUse
from p2p.node.parts import NodeParts, StartError, log
from p2p.node.shutdown import ShutdownRequested
from p2p.raft.storage import lock
from p2p.raft.storage.room import is_full
from p2p.system import disk_space
from p2p.system.job_user import UnusableJobUser
from p2p.system.locks import CannotLock
from p2p.system.tasks import run_periodically
from p2p.worker.inputs.remote import RemoteInputs
from p2p.worker.launch import job_site

LOG_EVERY_SECONDS = 5.0
T = TypeVar("T")


async def lock_data_dir(node: NodeParts) -> None:
    """Creates the data and log directories, locks the former, and makes both private."""
    for folder in (node.settings.data_dir, node.settings.log_dir):
        try:
            folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        except OSError as error:
            if is_full(error):
                raise
            raise StartError(f"cannot create the folder {folder}: {error.strerror}") from None
    try:
        held = await _wait_for(node, "the data directory", lambda: lock.take(node.settings.data_dir))
    except CannotLock as error:
        raise StartError(f"{error} (--data-dir)") from None
    node.on_stop.append(lambda: lock.give_back(held))
    await asyncio.to_thread(private_folders.close_data, node.settings.data_dir)
    await asyncio.to_thread(private_folders.close_logs, node.settings.log_dir)


async def bind_port(node: NodeParts) -> socket.socket:
    listener = await _wait_for(node, f"port {node.port}", lambda: _bind(node.settings.host, node.port))
    node.port = listener.getsockname()[1]
    return listener


async def open_files(node: NodeParts) -> None:
    settings, host = node.settings, node.settings.host_here
    try:
        node.job_site = await asyncio.to_thread(job_site.prepare, settings)
    except UnusableJobUser as error:
        raise StartError(f"work.job_user is {settings.work.job_user}, but {error}") from None
    except OSError as error:
        if is_full(error):
            raise
        raise StartError(f"cannot set up the job folders of {settings.data_dir}: {error}") from None
    jobs = WorkerUse(node.info.worker, node.job_site)
    archive_url = settings.archive.url
    node.files = NodeFiles(
        await asyncio.to_thread(Store, settings.data_dir / "files"),
        node.cluster,
        node.leader_client(),
        settings.files,
        node=settings.node_id,
        here=f"[{host}]:{node.port}" if ":" in host else f"{host}:{node.port}",
        token=node.token.current,
        tls=node.client_tls,
        untrusted_nodes=lambda: node.access.all(untrusted.KIND),
        is_untrusted=settings.untrusted,
        archive=None if archive_url is None else BackupArchive(open_bucket(archive_url, must_exist=True)),
        jobs=jobs if settings.worker else NO_JOBS,
        packages=jobs.package_caches(settings.data_dir) if settings.worker else None,
        reserve_bytes=settings.queue.min_free_disk_mb << 20,
    )
    node.on_stop.append(node.files.stop)
    node.tree_cache = TreeCache(node.files)
    # Also on a node that runs no jobs, which may be the only one with internet access.
    node.remote_inputs = RemoteInputs(node.files, node.tree_cache)
    node.on_stop.append(node.remote_inputs.errands.stop)


async def watch_quota(node: NodeParts) -> None:
    settings = node.settings
    store = node.files.store
    folders = [settings.data_dir, *(settings.data_dir / name for name in job_storage.FOLDERS)]
    if node.job_site.commands is not None:
        folders.append(node.job_site.commands.parent)
    declared_bytes = None if settings.files.capacity_mb is None else settings.files.capacity_mb << 20
    quota = await asyncio.to_thread(
        Quota, store.folder, folders, declared_bytes, store.loans.unlinked_bytes, has_jobs=node.info.has_attempts
    )
    node.quota = quota
    disk_space.limits.append(quota)
    node.on_stop.append(lambda: asyncio.to_thread(quota.close))
    node.on_stop.append(lambda: disk_space.limits.remove(quota))

    async def check() -> None:
        if quota.is_suspected or quota.capacity is not None:
            await asyncio.to_thread(quota.turn)

    node.files.spawn(run_periodically(check, TURN_SECONDS), "disk-quota")


async def _wait_for(node: NodeParts, what: str, attempt: Callable[[], T | None]) -> T:
    """Repeats `attempt` for a limited time until it succeeds. After a restart, the old process may still be exiting."""
    seconds = node.settings.start_wait_seconds
    deadline, logged_at = time.monotonic() + seconds, 0.0
    while (result := attempt()) is None:
        now, pid = time.monotonic(), lock.holder(node.settings.data_dir)
        holder = f" (node process {pid})" if pid else ""
        if now >= deadline:
            raise StartError(
                f"{what} is still in use after {seconds:g} s{holder}; stop the other node, or give this one another "
                "--port and --data-dir"
            )
        if now - logged_at >= LOG_EVERY_SECONDS:
            logged_at = now
            log.warning("waiting for %s, which another process holds%s", what, holder)
        await asyncio.sleep(QUICK.pause_seconds())
        if node.shutdown.requested:
            raise ShutdownRequested
    return result


def _bind(host: str, port: int) -> socket.socket | None:
    """Returns None if the port is in use."""
    listener = socket.socket(socket.AF_INET6 if ":" in host else socket.AF_INET, socket.SOCK_STREAM)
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
