"""Assigns the processes on a GPU to jobs: what each job uses, which one uses too much, and what ended jobs left behind.

A process belongs to a job if its environment names the job, its attempt and its folder, or if it is in the session of
the attempt's first process. The runner uses the same two signs (`p2p.runner.processes`). Any other process is a
stranger's and is never touched.

Only `identify` does I/O: it reads `/proc`, and may block for a moment.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Collection, Iterable
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from p2p.runner import processes
from p2p.worker.gpu.devices import IDLE_BELOW, Gpu, Holder, ProcessInfo, Reading

Key = tuple[str, int]

SPINNING_CORES = 1.1  # that a job uses for each of its GPUs while it only waits
LATE_SECONDS = 0.1


class GpuGrant(NamedTuple):
    """The GPUs that a running attempt was given, and how much of each: MiB (0: it declared none) and a share."""

    key: Key
    gpus: tuple[str, ...]
    memory_mb: int
    share: float
    pid: int | None  # of its first process, whose session all its processes are in
    folder: Path


class Excess(NamedTuple):
    """An attempt that uses more of a GPU's memory than it was granted."""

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
    """A process of an attempt that has ended, which still holds memory of a GPU."""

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
    """Describes a process; None if it cannot be seen from here."""
    stat = processes.read_stat(pid)
    if stat is None or not stat.alive:
        return None
    mark = processes.mark_of(pid)
    if mark is None:
        return ProcessInfo(stat.start, stat.session, processes.name_of(pid))
    folder, name = os.path.split(mark.directory)
    directory = os.path.join(os.path.realpath(folder), name)  # noqa: PTH118 - job folders may have moved under the job
    return ProcessInfo(stat.start, stat.session, processes.name_of(pid), mark.job, mark.attempt, directory)


def ownership(grants: Iterable[GpuGrant]) -> Callable[[Holder], Key | None]:
    """A function that returns the attempt to which a process belongs; None for a stranger."""
    marks = {(grant.key, str(grant.folder)): grant.key for grant in grants}
    sessions = {grant.pid: grant.key for grant in grants if grant.pid is not None}

    def owner(holder: Holder) -> Key | None:
        process = holder.process
        if process is None:
            return None
        marked = marks.get(((process.job or "", process.attempt), process.directory))
        return marked if marked is not None else sessions.get(process.session)

    return owner


def utilization(grant: GpuGrant, reading: Reading, owner: Callable[[Holder], Key | None]) -> float | None:
    """How much of its busiest GPU this attempt uses, in per cent; None if that cannot be measured for all of its GPUs.

    Measured by process where NVML samples that. Otherwise, and where NVML names processes that cannot be seen from
    here, the use of the whole GPU counts. A GPU that is lost counts as idle, even if a process waits for it.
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


def _use_of(key: Key, gpu: Gpu, owner: Callable[[Holder], Key | None]) -> float | None:
    if gpu.fault is not None:
        return 0.0
    if gpu.uses_by_process:
        own = sum(holder.utilization or 0.0 for holder in gpu.holders if owner(holder) == key)
        hidden = any(holder.utilization and holder.process is None for holder in gpu.holders)
        if own >= IDLE_BELOW or not hidden:
            return own
    return gpu.utilization


def excesses(grants: Collection[GpuGrant], reading: Reading) -> list[Excess]:
    """Attempts that use more GPU memory than they were granted, at the expense of others: on a GPU of which the job has
    only a share, or which it has beside another job. A job that is alone on a GPU may use all of it."""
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


def leftovers(grants: Collection[GpuGrant], known: Collection[Key], reading: Reading, folder: Path) -> list[Leftover]:
    """Processes that carry the mark of an attempt of this node (its folder is under `folder`) which has ended.

    `known` are all attempts that have not ended. A process in the session of a running attempt belongs to that one,
    whatever its environment says.
    """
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
    """The CPU time of a GPU job that counts as a sign of life while its GPUs idle; in seconds, always growing.

    A process that waits for its GPU uses CPU time: CUDA's default synchronisation and NCCL's watch of a collective each
    use up to a core for as long as they wait, even for ever. So one core for each GPU counts as waiting, and a little
    more for differences in the time of measurement. Only what goes beyond that is work: loading data, preparing
    batches, compiling.
    """

    gpus: int
    counted: float = 0.0
    _seconds: float = field(default=-1.0)
    _at: float = 0.0

    def add(self, cpu_seconds: float, now: float) -> float:
        """Takes the CPU seconds that the attempt has used by `now` (monotonic seconds); returns what counts so far."""
        if self._seconds >= 0:
            idle_seconds = self.gpus * SPINNING_CORES * (now - self._at) + LATE_SECONDS
            self.counted += max(cpu_seconds - self._seconds - idle_seconds, 0.0)
        self._seconds, self._at = cpu_seconds, now
        return self.counted
