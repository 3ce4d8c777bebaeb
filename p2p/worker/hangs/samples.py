"""Reads the kernel's counters of a job's threads, and the state of its GPUs. This needs no ptrace permission."""

from __future__ import annotations

import time
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux import processes
from p2p.runner.linux.processes import Stat
from p2p.worker.gpu.accounting import GpuGrant, ownership, utilization
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.inspection.processes import threads_of

CONTEXT_THREAD = "cuda-EvtHandlr"  # the driver starts it. Unlike an open device, it is not inherited by a fork


class Counters(NamedTuple):
    """What a thread has used: in total, or per second."""

    cpu_seconds: float = 0.0
    queued_seconds: float = 0.0  # waiting for a core
    wakes: float = 0.0
    moved_bytes: float = 0.0  # read or written, including pipes
    written_bytes: float = 0.0


class Thread(NamedTuple):
    pid: int
    state: str
    started_at: float  # monotonic
    counters: Counters


class GpuSample(NamedTuple):
    """A field is None if it cannot be measured."""

    percent: float | None
    watts: float | None = None
    limit_watts: float | None = None
    pids: frozenset[int] = frozenset()


class JobSample(NamedTuple):
    """A job at one moment. The id of a process is also that of its main thread."""

    at: float  # monotonic
    processes: Mapping[int, Stat]
    threads: Mapping[int, Thread]
    gpus: tuple[GpuSample, ...] = ()
    on_any_gpu: frozenset[int] = frozenset()  # processes that use one of `gpus`, under a pid of another namespace

    @property
    def is_paused(self) -> bool:
        return any(process.state in "Tt" for process in self.processes.values())


def take(stats: Iterable[Stat], gpus: tuple[GpuSample, ...]) -> JobSample:
    """Blocks."""
    living, now = {stat.pid: stat for stat in stats if stat.alive}, time.monotonic()
    booted_at = now - time.clock_gettime(time.CLOCK_BOOTTIME)
    threads = {}
    for pid in living:
        for id, stat in threads_of(pid).items():
            started_at = booted_at + stat.start / processes.TICKS_PER_SECOND
            threads[id] = Thread(pid, stat.state, started_at, counters_of(pid, id))
    return JobSample(now, living, threads, gpus, _under_other_pids(threads, {pid for gpu in gpus for pid in gpu.pids}))


def _under_other_pids(threads: Mapping[int, Thread], listed: set[int]) -> frozenset[int]:
    """In a container, older drivers list the host's pids. These are the job's processes that have a CUDA context, if
    there are as many of those."""
    if not listed or not listed.isdisjoint(threads):
        return frozenset()
    found = frozenset(thread.pid for id, thread in threads.items() if processes.name_of(id) == CONTEXT_THREAD)
    return found if len(found) == len(listed) else frozenset()


def counters_of(pid: int, thread: int) -> Counters:
    """A counter that the kernel does not show is zero. Blocks."""
    cpu_ns, queued_ns, wakes = map(int, _fields(f"/proc/{pid}/task/{thread}/schedstat") or (0, 0, 0))
    read, written = map(int, _fields(f"/proc/{pid}/task/{thread}/io")[1:4:2] or (0, 0))
    return Counters(cpu_ns / 1e9, queued_ns / 1e9, wakes, read + written, written)


def gpus_of(grant: GpuGrant, reading: NodeGpuReading) -> tuple[GpuSample, ...]:
    found, owner = [], ownership([grant])
    for uuid in grant.gpus:
        percent, gpu = utilization(grant._replace(gpus=(uuid,)), reading, owner), reading.by_uuid(uuid)
        # Under MPS, a stuck kernel may be that of any client.
        pids = frozenset(holder.pid for holder in gpu.holders) if gpu and not gpu.has_mps else frozenset()
        found.append(GpuSample(percent, gpu.watts, gpu.limit_watts, pids) if gpu else GpuSample(None))
    return tuple(found)


def _fields(path: str) -> list[bytes]:
    try:
        return Path(path).read_bytes().split()
    except OSError:
        return []
