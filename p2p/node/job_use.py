"""Gives the file store, which opens before the worker starts, a view of the worker's jobs and their caches."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from p2p.filestore.freeing.job_use import JobUse
from p2p.filestore.freeing.package_caches import Deletable, PackageCaches
from p2p.filestore.storing import job_storage
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.worker.confinement import homes
from p2p.worker.launch import user_processes
from p2p.worker.launch.job_site import JobSite


class WorkerUse(JobUse):
    """`worker` returns None while the node is starting."""

    def __init__(self, worker: Callable[[], WorkerPullLoop | None], site: JobSite) -> None:
        self._worker = worker
        self._site = site

    def is_known(self) -> bool:
        worker = self._worker()
        return worker is not None and worker.restored

    def is_in_use(self, root: str) -> bool:
        worker = self._worker()
        return worker is not None and worker.files.is_in_use(root)

    def free_copies(self, free_bytes: int) -> None:
        if (worker := self._worker()) is not None:
            worker.files.work.copies.free(free_bytes, parked_only=True)

    def package_caches(self, data_dir: Path) -> PackageCaches:
        site, builds = self._site, data_dir / job_storage.SETUP
        of_jobs = [data_dir / job_storage.UV_CACHE]
        if site.user is not None and site.commands is not None:
            of_jobs.append(user_processes.uv_cache(site.user, site.commands.parent))
        lock = builds / job_storage.BUILD_CACHES_LOCK
        return PackageCaches(of_jobs, builds / job_storage.BUILD_CACHES, lock, self._caches_of_users)

    def _caches_of_users(self) -> list[Deletable]:
        worker, confinement = self._worker(), self._site.confinement
        if worker is None:
            return []
        in_homes = [] if confinement is None else homes.caches(confinement.homes, worker.allocations.homes_in_use)
        return in_homes + worker.files.work.hub.measure()
