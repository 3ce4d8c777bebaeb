"""Tracks the attempts on this node and the resources they leave free."""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from coordination.scheduling.fit import Offer, take
from p2p.job_folder import folder_paths
from p2p.raft.storage.room import is_full, take_room
from p2p.system import disk_space
from p2p.system.job_user import JobUser
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.attempt.occupancy import Occupancy
from p2p.worker.attempt.phases import FINISHED
from p2p.worker.confinement.site import ConfinementSite
from p2p.worker.folders.job_folders import FolderOutcomes, FolderSizes, JobFolders
from p2p.worker.gpu.accounting import GpuGrant, ownership
from p2p.worker.gpu.devices import GpuReading, NodeGpuReading, free_mb, unattributed_mb
from p2p.worker.gpu.occupants import in_words

SCARCE_MB = 256  # below this, a test write checks whether a job still fits
JOB_BYTES = 1 << 20
MAX_GAVE_BACK = 10_000


class Allocations:
    """The attempts of this node, by (job, attempt)."""

    def __init__(
        self,
        node: str,
        total: Offer,
        folder: Path,
        max_jobs: int,
        gpus: Callable[[], NodeGpuReading | None] = lambda: None,
        user: JobUser | None = None,
        *,
        avoid_occupied: bool = True,
        confinement: ConfinementSite | None = None,
        lending_folders: Callable[[], Iterable[str]] = tuple,
    ) -> None:
        """`gpus` returns the latest GPU reading, or None to assume that only jobs use the GPUs of `total`."""
        self.node, self._total, self.folder, self.max_jobs = node, total, folder, max_jobs
        self.read_gpus = gpus
        self._lending_folders = lending_folders  # on which the store relies
        self.jobs: dict[Key, LocalJob] = {}
        self.occupancy = Occupancy(self.jobs, folder, avoids=avoid_occupied)
        # finished jobs with GPUs, until they are recorded
        self.gave_back: deque[LocalJob] = deque(maxlen=MAX_GAVE_BACK)
        self.folder_sizes = FolderSizes(folder)
        self.folder_outcomes = FolderOutcomes(folder)
        self._folders = JobFolders(folder, self.folder_sizes, self.folder_outcomes)
        self.disk_free_mb = total.disk_mb  # as last measured, since jobs write
        self.disk_room: int | None = None  # likewise; see `p2p.worker.disk.disk_guard`
        self.awaits_room = False  # see `p2p.worker.disk.full_disk`
        self._is_measured_full = False
        self._added = asyncio.Event()
        self.user, self.confinement = user, confinement

    @property
    def total(self) -> Offer:
        """All resources, as if nothing ran. An unhealthy GPU offers nothing."""
        reading = self.read_gpus()
        if reading is None:
            return self._total
        gpus = reading.offers()
        if (gpus, reading.unified_mb) == (self._total.gpus, self._total.unified_mb):
            return self._total
        return replace(self._total, gpus=gpus, unified_mb=reading.unified_mb)

    def free(self) -> Offer:
        """The total less what runs here, and less the GPU memory that other processes hold."""
        on_gpus: list[LocalJob] = []
        cpus, memory_mb, disk_mb = 0.0, 0, 0  # of most jobs, which have no GPUs
        for job in self._unfinished():
            if job.gpus:
                on_gpus.append(job)
            else:
                shape = job.shape
                cpus += shape["cpus"]
                memory_mb += shape["memory_mb"]
                disk_mb += shape["disk_mb"]
        left = take(self.total, {"cpus": cpus, "memory_mb": memory_mb, "disk_mb": disk_mb}, ())
        for job in on_gpus:
            left = take(left, job.shape, job.gpus)
        left = replace(left, disk_mb=min(left.disk_mb, self.disk_free_mb))
        reading = self.read_gpus()
        if reading is None or not (reading.gpus or self._total.gpus):
            return left
        free = self.gpu_free_mb(reading)
        occupants = self.occupancy.of(reading)
        occupied = {gpu.uuid: in_words(gpu, occupants[gpu.uuid]) for gpu in reading.gpus if gpu.uuid in occupants}
        measured = (
            replace(
                gpu,
                memory_free_mb=free.get(gpu.uuid, 0),
                share_free=max(gpu.share_free, 0.0),
                occupied=occupied.get(gpu.uuid, ""),
            )
            for gpu in left.gpus
        )
        return replace(left, gpus=tuple(measured))

    async def until_busy(self) -> None:
        """Returns when this node has an attempt. An idle node spends most of its CPU time on waking up."""
        while not self.jobs:
            self._added.clear()
            await self._added.wait()

    def gpu_grants(self) -> list[GpuGrant]:
        return [job.gpu_grant for job in list(self.jobs.values()) if job.gpus and not job.ended]

    def gpu_free_mb(self, reading: NodeGpuReading) -> dict[str, int]:
        """MiB that another job could get of each healthy GPU, by uuid."""
        grants = self.gpu_grants()
        owner = ownership(grants)

        def free(gpu: GpuReading) -> int:
            granted = {grant.key: grant.memory_mb for grant in grants if gpu.uuid in grant.gpus}
            before = min((self.jobs[key].gpu_use.unattributed_mb.get(gpu.uuid, 0) for key in granted), default=0)
            return free_mb(gpu, granted, owner, before=before)

        return {gpu.uuid: free(gpu) for gpu in reading.gpus if gpu.healthy}

    def homes_in_use(self) -> set[str | None]:
        """Thread-safe."""
        return {job.home for job in list(self.jobs.values())}

    def gang_ports(self) -> set[int]:
        """The ports of gangs whose first member runs here."""
        return {gang["master_port"] for job in self.jobs.values() if (gang := job.spec.gang) and gang["rank"] == 0}

    def measure_disk(self) -> int:
        """Measures the free MiB under the job folders. Blocks."""
        free_mb = 0
        try:
            self.folder.mkdir(parents=True, exist_ok=True)
            free_mb = disk_space.usage(self.folder).free >> 20
            if free_mb < SCARCE_MB:
                take_room(self.folder, JOB_BYTES)
            self._is_measured_full = False
        except OSError as error:
            if not is_full(error):
                raise
            self._is_measured_full = True
        return free_mb

    @property
    def disk_full(self) -> bool:
        return self._is_measured_full or self.awaits_room

    def _unfinished(self) -> list[LocalJob]:
        return [job for job in self.jobs.values() if job.phase not in FINISHED]

    def free_slots(self) -> int:
        """How many more jobs may run. Zero on a full disk, where each would fail immediately."""
        return 0 if self.disk_full else max(self.max_jobs - len(self._unfinished()), 0)

    def attempt_folder(self, job: str, attempt: int) -> Path:
        return attempt_folder(self.folder, job, attempt)

    def directory_of(self, job: str, attempt: int) -> str:
        return f"{self.folder}/{_folder_name(job, attempt)}"

    def add(self, claimed: Mapping[str, Any]) -> LocalJob:
        return self._add(claimed["id"], claimed["attempt"], ClaimedSpec(claimed))

    def local_job(self, job_id: str, attempt: int, spec: ClaimedSpec) -> LocalJob:
        """The attempt as it would be on this node. It is not registered."""
        directory, user = self.directory_of(job_id, attempt), self.user
        confinement = self.confinement.of_user(spec.user) if spec.confined and self.confinement is not None else None
        return LocalJob(id=job_id, attempt=attempt, spec=spec, directory=directory, user=user, confinement=confinement)

    def _add(self, job_id: str, attempt: int, spec: ClaimedSpec) -> LocalJob:
        job = self.local_job(job_id, attempt, spec)
        job.gpu_use.given_ms = time.time_ns() // 1_000_000
        reading = self.read_gpus() if job.gpus else None
        if reading is not None:
            job.gpu_use.unattributed_mb = {
                gpu.uuid: unattributed_mb(gpu) for gpu in reading.gpus if gpu.uuid in job.gpus
            }
            self.occupancy.add(job)
        self.jobs[job.key] = job
        self._added.set()
        return job

    def adopt(self, job_id: str, attempt: int, spec: ClaimedSpec | None) -> LocalJob:
        """Registers an attempt from before the node's restart. One that the queue no longer knows uses no resources,
        and its result is reported but rejected. Its files are treated as those of a confined job, which it may be."""
        known = self.jobs.get((job_id, attempt))
        if known is not None:
            return known
        may_be_confined = self.confinement is not None and bool(self.confinement.host.abi)
        spec = spec or ClaimedSpec({"requires": {"cpus": 0}, "confined": may_be_confined, "is_unknown": True})
        if may_be_confined and folder_paths.file_of(self.attempt_folder(job_id, attempt), is_confined=True).exists():
            spec.confined = True
        for member in spec.members:
            if member["worker"] == self.node:  # each member of a gang has its own GPUs and rank
                spec.gpus, spec.rank = member["gpus"], member["rank"]
        job = self._add(job_id, attempt, spec)
        job.gpu_use.unattributed_mb = {}  # unattributed memory may be its own by now
        job.gpu_use.given_ms = None
        self.occupancy.forget()
        if job.user is not None and _is_roots(job.directory):  # it was started before the setting was made
            job.user = None
        return job

    def smallest_gpu_mb(self, job: LocalJob) -> int:
        """The memory of the smallest GPU that this job was given; 0 if it had none."""
        mine = job.gpus
        return min((gpu.memory_mb for gpu in self.total.gpus if gpu.uuid in mine), default=0) if mine else 0

    def prune(self, keep: int, hours: float, disk_share: float = 1.0, spared: Iterable[Key] = ()) -> int:
        """See `JobFolders.prune`. The folders of the attempts in `spared` stay."""
        busy = self.busy_folders() | {_folder_name(*key) for key in spared}
        return self._folders.prune(busy, keep=keep, hours=hours, disk_share=disk_share)

    def make_room(self, free_bytes: int, unstored_logs: Iterable[Key] = ()) -> int:
        return self._folders.make_room(self.busy_folders(), free_bytes, {_folder_name(*key) for key in unstored_logs})

    def busy_folders(self) -> set[str]:
        """The names of the folders in use. An earlier attempt's may have links to those of a resumed one. Blocks."""
        jobs = list(self.jobs.values())
        earlier = [path for job in jobs for path in job.seen_paths()]
        earlier += self._lending_folders()
        return {Path(path).name for path in earlier} | {_folder_name(*job.key) for job in jobs}


def _is_roots(directory: str) -> bool:
    try:
        return Path(directory).stat().st_uid == 0
    except OSError:
        return False


def attempt_folder(root: Path, job: str, attempt: int) -> Path:
    """Each attempt has only one folder, because creating inodes dominates the file cost of a short job."""
    return root / _folder_name(job, attempt)


def _folder_name(job: str, attempt: int) -> str:
    return f"{job}.{attempt}"
