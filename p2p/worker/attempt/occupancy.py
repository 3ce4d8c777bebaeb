"""Finds the processes that compute on a GPU without having been given it, and warns the jobs that are affected.

A process cannot always be traced to its job. NVML reports the pids of the host to a node in a container, or lists no
processes at all. Such use is presumed to belong to the jobs that had the GPU when it appeared. It is foreign if there
were none, or if it outlasts them. A reading that still shows a finished job therefore does not delay the next one.
"""

from __future__ import annotations

import math
import re
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from p2p.worker.attempt.local_job import Key, LocalJob
from p2p.worker.gpu.accounting import ownership
from p2p.worker.gpu.devices import GpuMemoryHolder, GpuReading, NodeGpuReading
from p2p.worker.gpu.occupants import Occupant, computing, name_of

LINGER_SECONDS = 5.0  # how long the driver may take to release what a finished job held
MAX_CONFLICTS = 16  # per attempt
_DEEPSPEED = re.compile(r"(?:^|[\s/;&])deepspeed(?:\s|\.launcher)")


@dataclass(slots=True)
class _Presumed:
    """The attempts that some use of a GPU may belong to. Without any, it is foreign for as long as it lasts."""

    jobs: Sequence[LocalJob]
    until: float = math.inf  # finite once all have finished

    def holds(self, now: float) -> bool:
        if all(job.ended for job in self.jobs):
            self.until = min(self.until, now + LINGER_SECONDS)
        if now >= self.until:
            self.jobs = ()
        return bool(self.jobs)


class Occupancy:
    """Judges each reading once. Without `avoids`, no GPU counts as occupied, but jobs are still warned of each
    other."""

    def __init__(self, jobs: Mapping[Key, LocalJob], folder: Path, *, avoids: bool) -> None:
        self._jobs, self._folder, self._avoids = jobs, folder, avoids
        self.clock: Callable[[], float] = time.monotonic
        self._recent: list[LocalJob] = []  # the attempts that have had GPUs since the previous reading
        self._presumed: dict[tuple[str, int | None], _Presumed] = {}  # by GPU and pid
        self._judged: NodeGpuReading | None = None
        self._found: dict[str, list[Occupant]] = {}

    def add(self, job: LocalJob) -> None:
        """Notes an attempt that was given GPUs."""
        self._recent.append(job)

    def forget(self) -> None:
        """Starts afresh, because what looked foreign may belong to an attempt that was not known yet."""
        self._presumed, self._judged = {}, None

    def of(self, reading: NodeGpuReading) -> dict[str, list[Occupant]]:
        """The occupants of each GPU that has some, by uuid."""
        if reading is not self._judged:
            self._judge(reading)
        left = {uuid: list(filter(self._remains, found)) for uuid, found in self._found.items()}
        return {uuid: found for uuid, found in left.items() if found and self._avoids}

    def _remains(self, occupant: Occupant) -> bool:
        return occupant.job is None or (occupant.job in self._jobs and not self._jobs[occupant.job].ended)

    def _judge(self, reading: NodeGpuReading) -> None:
        before, self._presumed, self._found = self._presumed, {}, {}
        if in_use := [(gpu, found) for gpu in reading.gpus if (found := list(computing(gpu)))]:
            jobs = {job.key: job for job in (*self._recent, *self._jobs.values())}
            owner = ownership([job.gpu_grant for job in jobs.values()])
            for gpu, found in in_use:
                owners = {holder: jobs[key] for holder in gpu.holders if (key := owner(holder)) is not None}
                self._found[gpu.uuid] = occupants = list(self._occupants(gpu, found, owners, before))
                for occupant in occupants:
                    self._warn(gpu, occupant)
        self._judged, self._recent = reading, [job for job in self._recent if not job.ended]

    def _occupants(
        self,
        gpu: GpuReading,
        found: Sequence[Occupant],
        owners: Mapping[GpuMemoryHolder, LocalJob],
        before: Mapping[tuple[str, int | None], _Presumed],
    ) -> Iterator[Occupant]:
        given, now = [job for job in self._recent if gpu.uuid in job.gpus], self.clock()
        untraced = [job for job in given if not any(job is other for other in owners.values())]
        for occupant in found:
            holder = occupant.holder
            key = gpu.uuid, None if holder is None else holder.pid
            presumed = before.get(key)
            if holder is None:  # this memory has no identity, so it passes from one job to the next
                if presumed is None or (given and presumed.jobs):
                    presumed = _Presumed(given)
            elif (job := owners.get(holder)) is not None:
                presumed = _Presumed([job])
                if not job.ended and gpu.uuid not in job.gpus:
                    yield occupant._replace(job=job.key)
            elif holder.process is not None and Path(holder.process.directory).parent == self._folder:
                continue  # left by a finished attempt, see `p2p.loops.gpu_watch`
            elif presumed is None:  # the environment of a process in a job's container may be unreadable
                presumed = _Presumed([job for job in untraced if holder.process is None or job.spec.image])
            self._presumed[key] = presumed
            if not presumed.holds(now):
                yield occupant

    def _warn(self, gpu: GpuReading, occupant: Occupant) -> None:
        name, given = name_of(gpu), [job for job in self._recent if gpu.uuid in job.gpus and not job.ended]
        if occupant.job is None:
            for job in given:
                if self._avoids and job.shape["gpu_share"] >= 1:
                    _note(job, (gpu.uuid, ""), f"{name} was also used outside the queue, by {occupant}")
            return
        taker = self._jobs[occupant.job]
        whose = f"which belongs to job {given[0].id}" if given else "which it was not given"
        if given or (gpu.uuid, taker.id) not in taker.gpu_use.conflicts:  # the GPU's job may have finished since
            _note(taker, (gpu.uuid, taker.id), f"it used {name}, {whose}", advice=_advice(taker))
        for job in given:
            _note(job, (gpu.uuid, taker.id), f"{name} was also used by job {taker.id}, which was not given it")


def _note(job: LocalJob, key: tuple[str, str], text: str, *, advice: str = "") -> None:
    use = job.gpu_use
    if key in use.conflicts or len(use.conflicts) < MAX_CONFLICTS:
        use.conflicts = {**use.conflicts, key: text}  # replaced, because another thread builds the result
        use.advice = advice or use.advice


def _advice(job: LocalJob) -> str:
    if job.gpus and _DEEPSPEED.search(" ".join(job.spec.command)):
        return "Remove --num_gpus, --include and --exclude, with which deepspeed ignores CUDA_VISIBLE_DEVICES"
    option = job.spec.spelling.option("--gpus")
    return f"Request the GPUs that it needs with {option}, and do not change CUDA_VISIBLE_DEVICES"
