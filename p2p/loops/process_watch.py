"""Scans the processes of this node's jobs every ten seconds, and inspects a job in detail on request.

The kernel does not report how long a process has been idle, so this loop tracks that. Reading /proc can hang if the
process is stuck in the kernel, so reads run one at a time on a daemon thread.
"""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple, TypeVar

from coordination.errors import Refused
from p2p.loops.base import Loop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.runner.linux import processes
from p2p.runner.linux.processes import Stat
from p2p.system.tasks import start_thread
from p2p.worker.attempt.local_job import Key
from p2p.worker.gpu.accounting import ownership, utilization
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.hangs import output
from p2p.worker.inspection import processes as job_processes
from p2p.worker.inspection.final_stacks import FinalStacks
from p2p.worker.inspection.processes import LEAST_CPU_SHARE, Idle, InspectedProcess, ProcessSample

T = TypeVar("T")

INTERVAL_SECONDS, LONGEST_SECONDS = 10.0, 60.0
MOST_SHARE = 0.002  # CPU budget as a fraction of one core; with many processes, scans are less frequent
MEASURE_SECONDS = 1.0  # between the two samples from which rates are computed
READ_SECONDS = 3.0  # timeout of one read
MOST_PROCESSES = 100  # the most that are described per job


class Remembered(NamedTuple):
    start: int  # identifies the process, together with the pid
    cpu_seconds: float
    seen_at: float  # monotonic
    idle_since: float
    at_least: bool
    ended: bool
    command: str


class JobView(NamedTuple):
    processes: list[InspectedProcess]
    left_out: int  # processes that are not described
    gpus: int
    gpu_percent: float | None  # of its busiest GPU; None if it has none or the value is unknown
    hang: str = ""  # the evidence, if it is suspected to hang
    silent_seconds: float = math.inf  # since its last output


class ProcessWatchLoop(Loop):
    name = "ProcessWatchLoop"

    def __init__(
        self,
        worker: WorkerPullLoop,
        gpus: Callable[[], NodeGpuReading],
        *,
        interval_seconds: float = INTERVAL_SECONDS,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        super().__init__(interval_seconds)
        self._worker, self._gpus, self._least_seconds = worker, gpus, interval_seconds
        self._clock = clock
        self._remembered: dict[int, Remembered] = {}
        self.final_stacks = FinalStacks(worker.allocations, self.pids)
        self._free = asyncio.Event()  # set while no read is in progress
        self._free.set()

    async def clean_up(self) -> None:
        self.final_stacks.stop()

    async def turn(self) -> None:
        try:
            await self._scan()
        finally:
            self.final_stacks.plan(self.interval_seconds)

    async def _scan(self) -> None:
        roots = self._roots()
        if not roots:
            self._remembered.clear()
            return
        if not self._free.is_set():
            return  # another read is in progress or hangs
        cost = await self._read(lambda: self._remember([stat for stat, _ in self._members(roots)], whole=True))
        self.interval_seconds = min(max(self._least_seconds, cost / MOST_SHARE), LONGEST_SECONDS)

    async def look(self, key: Key) -> JobView | None:
        """Inspects an attempt for a second. Returns None if it does not run here. Raises Refused (503) on timeout."""
        job = self._worker.allocations.jobs.get(key)
        if job is None or job.ended or job.pid is None:
            return None
        roots = {job.pid: key}
        before = await self._read(lambda: self._sample(roots))
        await asyncio.sleep(MEASURE_SECONDS)
        reading, grants = self._gpus(), self._worker.allocations.gpu_grants()
        grant = next((grant for grant in grants if grant.key == key), None)
        use = utilization(grant, reading, ownership(grants)) if grant is not None else None
        found, left_out = await self._read(lambda: self._describe(self._sample(roots), before, reading))
        found = [replace(process, command=job.mask.text(process.command, cut=True)) for process in found]
        folder = job.folder
        silent_seconds = await self._read(lambda: output.silent_seconds(folder))
        return JobView(found, left_out, len(job.gpus), use, job.progress.hang, silent_seconds)

    async def pids(self, key: Key) -> list[int]:
        """The live processes of an attempt, likely Python processes first. Raises Refused (503) on timeout."""
        job = self._worker.allocations.jobs.get(key)
        if job is None or job.ended or job.pid is None:
            return []
        roots = {job.pid: key}
        stats = await self._read(lambda: [stat for stat, _ in self._members(roots) if stat.alive])
        names = await self._read(lambda: {stat.pid: job_processes.command_of(stat) for stat in stats})
        return sorted(names, key=lambda pid: "python" not in names[pid].partition(" ")[0])

    def _roots(self) -> dict[int, Key]:
        jobs = self._worker.allocations.jobs.values()
        return {job.pid: job.key for job in jobs if job.pid is not None and not job.ended}

    async def _read(self, work: Callable[[], T]) -> T:
        """Runs `work` on a thread that may hang forever. Raises Refused (503) on timeout."""
        try:
            async with asyncio.timeout(READ_SECONDS):
                while not self._free.is_set():
                    await self._free.wait()
                self._free.clear()
                reading = asyncio.wrap_future(start_thread(work, name="processes"))
                reading.add_done_callback(lambda _: self._free.set())
                return await asyncio.shield(reading)  # after a timeout, the next read still waits for this one
        except TimeoutError:
            raise Refused(
                503,
                f"reading the processes on {self._worker.allocations.node} took more than {READ_SECONDS:g} s: "
                "one probably hangs on a disk or in a driver",
            ) from None

    # -- on the reader thread ------------------------------------------------------------------------------------------

    def _members(self, roots: dict[int, Key]) -> list[tuple[Stat, Key]]:
        return job_processes.members(roots, self._worker.runner.runner_pid)

    def _sample(self, roots: dict[int, Key]) -> dict[int, ProcessSample]:
        stats = [stat for stat, _ in self._members(roots)]
        self._remember(stats, whole=False)
        return {stat.pid: job_processes.sample_of(stat) for stat in stats}

    def _remember(self, stats: list[Stat], *, whole: bool) -> float:
        """Notes which processes have used the CPU, and returns this thread's CPU time. With `whole`, processes that are
        not in `stats` are forgotten."""
        now = self._clock()
        found = {stat.pid: self._noted(stat, now) for stat in stats}
        self._remembered = found if whole else self._remembered | found
        return time.thread_time()

    def _noted(self, stat: Stat, now: float) -> Remembered:
        known = self._remembered.get(stat.pid)
        if known is None or known.start != stat.start:
            age = time.clock_gettime(time.CLOCK_BOOTTIME) - stat.start / processes.TICKS_PER_SECOND
            young = age < 2 * self.interval_seconds
            command = job_processes.command_of(stat)
            return Remembered(stat.start, stat.cpu_seconds, now, now, not young, not stat.alive, command)
        if stat.alive and not known.ended and stat.state != "D":
            known = known._replace(command=job_processes.command_of(stat) or known.command)  # it may have called exec
        if now - known.seen_at < self._least_seconds / 2 and known.ended == (not stat.alive):
            return known  # the interval is too short to measure
        worked = stat.cpu_seconds - known.cpu_seconds >= LEAST_CPU_SHARE * (now - known.seen_at)
        if worked or known.ended == stat.alive:
            known = known._replace(idle_since=now, at_least=False)
        return known._replace(cpu_seconds=stat.cpu_seconds, seen_at=now, ended=not stat.alive)

    def _describe(
        self, samples: dict[int, ProcessSample], before: dict[int, ProcessSample], reading: NodeGpuReading
    ) -> tuple[list[InspectedProcess], int]:
        holders = [holder for gpu in reading.gpus for holder in gpu.holders]
        now, found = self._clock(), []
        for stat, depth in job_processes.as_tree({pid: sample.stat for pid, sample in samples.items()}):
            known = self._remembered[stat.pid]
            found.append(
                job_processes.describe(
                    samples[stat.pid],
                    before.get(stat.pid),
                    depth=depth,
                    command=known.command,
                    idle=Idle(round(now - known.idle_since, 1), known.at_least),
                    holders=holders,
                )
            )
            if len(found) == MOST_PROCESSES:
                break
        return found, len(samples) - len(found)
