"""Attributes GPU processes to jobs, and finds jobs over their memory grant and processes left by finished jobs.

As in the runner, a process belongs to an attempt if its environment names the job, attempt and folder, or if it is in
the session of the attempt's main process. Any other process is foreign and is never touched.
"""

from __future__ import annotations

import os
import pwd
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux import processes
from p2p.worker.gpu.devices import IDLE_BELOW, GpuMemoryHolder, GpuReading, NodeGpuReading, ProcessInfo

Key = tuple[str, int]

SPINNING_CORES = 1.1  # CPU use per GPU of a job that only busy-waits
LATE_SECONDS = 0.1


class GpuGrant(NamedTuple):
    """The GPUs that a running attempt was given, and how much of each: MiB (0: it declared none) and a share."""

    key: Key
    gpus: tuple[str, ...]
    memory_mb: int
    share: float
    pid: int | None  # of its main process, which is also its session id
    folder: Path


class Excess(NamedTuple):
    key: Key
    gpu: str
    used_mb: int
    granted_mb: int

    def __str__(self) -> str:
        return (
            f"it used {self.used_mb} MB of GPU {self.gpu}, and was granted {self.granted_mb} MB "
            "(requires.gpu_memory_mb) on a GPU that is shared"
        )


class Leftover(NamedTuple):
    """A process of a finished attempt that still holds GPU memory."""

    pid: int
    start: int
    name: str
    job: str
    attempt: int
    gpu: str
    memory_mb: int | None

    def __str__(self) -> str:
        held = f"{self.memory_mb} MB" if self.memory_mb is not None else "some memory"
        return f"process {self.pid} ({self.name}) of {self.job}, attempt {self.attempt}, holds {held} of GPU {self.gpu}"


def identify(pid: int) -> ProcessInfo | None:
    """Reads a process from /proc, or returns None if it is not visible. May block briefly."""
    stat = processes.read_stat(pid)
    if stat is None or not stat.alive:
        return None
    found = ProcessInfo(stat.start, stat.session, processes.name_of(pid), user=_user_of(pid))
    mark = processes.mark_of(pid)
    if mark is None:
        return found
    folder, name = os.path.split(mark.directory)
    directory = os.path.join(os.path.realpath(folder), name)  # noqa: PTH118 - job folders may have moved under the job
    return found._replace(job=mark.job, attempt=mark.attempt, directory=directory)


def _user_of(pid: int) -> str:
    try:
        return _user_name(Path(f"/proc/{pid}").stat().st_uid)
    except OSError:
        return ""


@lru_cache(maxsize=1024)  # a directory service may be slow
def _user_name(uid: int) -> str:
    try:
        return pwd.getpwuid(uid).pw_name
    except KeyError:
        return str(uid)


def ownership(grants: Iterable[GpuGrant]) -> Callable[[GpuMemoryHolder], Key | None]:
    """Returns a function that maps a process to its attempt, or to None if it is foreign."""
    marks = {(grant.key, str(grant.folder)): grant.key for grant in grants}
    sessions = {grant.pid: grant.key for grant in grants if grant.pid is not None}

    def owner(holder: GpuMemoryHolder) -> Key | None:
        process = holder.process
        if process is None:
            return None
        marked = marks.get(((process.job or "", process.attempt), process.directory))
        return marked if marked is not None else sessions.get(process.session)

    return owner


def utilization(
    grant: GpuGrant, reading: NodeGpuReading, owner: Callable[[GpuMemoryHolder], Key | None]
) -> float | None:
    """The attempt's utilization of its busiest GPU in percent, or None unless all its GPUs can be measured.

    Per-process samples are used if NVML has them and the processes are visible. Otherwise, and under MPS, it is the
    figure for the whole GPU. A lost GPU counts as idle.
    """
    if reading.error is not None or not reading.sampled:
        return None
    found: list[float] = []
    for uuid in grant.gpus:
        gpu = reading.by_uuid(uuid)
        use = _use_of(grant.key, gpu, owner) if gpu is not None else None
        if use is None:
            return None
        found.append(use)
    return max(found, default=None)


def _use_of(key: Key, gpu: GpuReading, owner: Callable[[GpuMemoryHolder], Key | None]) -> float | None:
    if gpu.fault is not None:
        return 0.0
    if gpu.uses_by_process:
        own = sum(holder.utilization or 0.0 for holder in gpu.holders if owner(holder) == key)
        hidden = any(holder.utilization and holder.process is None for holder in gpu.holders)
        if own >= IDLE_BELOW or not hidden:
            return own
    return gpu.utilization


def excesses(grants: Collection[GpuGrant], reading: NodeGpuReading) -> list[Excess]:
    """Attempts that exceed their memory grant on a shared GPU. A job that has a whole GPU may use all its memory."""
    if reading.error is not None:
        return []
    owner = ownership(grants)
    found = []
    for grant in grants:
        for uuid in grant.gpus:
            gpu = reading.by_uuid(uuid)
            shared = grant.share < 1 or any(uuid in other.gpus for other in grants if other.key != grant.key)
            if gpu is None or not grant.memory_mb or not shared:
                continue
            used = sum(holder.memory_mb or 0 for holder in gpu.holders if owner(holder) == grant.key)
            if used > grant.memory_mb:
                found.append(Excess(grant.key, uuid, used, grant.memory_mb))
    return found


def leftovers(
    grants: Collection[GpuGrant], known: Collection[Key], reading: NodeGpuReading, folder: Path
) -> list[Leftover]:
    """Processes marked with a finished attempt of this node. `known` are the unfinished attempts. A process in the
    session of a running attempt belongs to that attempt, whatever its environment says."""
    owner = ownership(grants)
    found = {}
    for gpu in reading.gpus:
        for holder in gpu.holders:
            process = holder.process
            if process is None or process.job is None or holder.memory_mb == 0:
                continue
            if (process.job, process.attempt) in known or owner(holder) is not None:
                continue
            if Path(process.directory).parent == folder:
                found[holder.pid] = Leftover(
                    holder.pid, process.start, process.name, process.job, process.attempt, gpu.uuid, holder.memory_mb
                )
    return list(found.values())


@dataclass(slots=True)
class CpuWork:
    """The cumulative CPU seconds of a GPU job that count as activity while its GPUs are idle.

    CUDA's default synchronization and NCCL collectives busy-wait, possibly forever. About one core per GPU is therefore
    discounted, and only the rest counts as work, such as data loading.
    """

    gpus: int
    counted: float = 0.0
    _seconds: float = field(default=-1.0)
    _at: float = 0.0

    def add(self, cpu_seconds: float, now: float) -> float:
        """Takes the attempt's total CPU seconds at `now` (monotonic), and returns the total that counts."""
        if self._seconds >= 0:
            idle_seconds = self.gpus * SPINNING_CORES * (now - self._at) + LATE_SECONDS
            self.counted += max(cpu_seconds - self._seconds - idle_seconds, 0.0)
        self._seconds, self._at = cpu_seconds, now
        return self.counted
