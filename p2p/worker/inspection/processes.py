"""Describes the processes of running jobs from /proc.

Everything here blocks, possibly forever if a process is stuck in the kernel. See `p2p.loops.process_watch`.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Literal, NamedTuple, get_args

from config.credentials import masked_text
from p2p.runner.containers.record import KEEPER_NAME
from p2p.runner.linux import process_tree, processes
from p2p.runner.linux.processes import Stat
from p2p.runner.pauses.freezer import is_frozen
from p2p.runner.pauses.holder import is_traced
from p2p.worker.gpu.devices import GpuMemoryHolder
from p2p.worker.inspection.waits import PAUSED, ThreadWait, wait_of

Key = tuple[str, int]

COMMAND_BYTES = 400
MOST_THREADS = 256  # per process; any thread may be the one that waits for a disk
LEAST_CPU_SHARE = 0.01  # of a core: a process that only polls uses less
LEAST_BYTES = 4_096  # per second; less I/O counts as idle
Activity = Literal["works", "waits", "stopped", "ended"]
ACTIVITIES: tuple[Activity, ...] = get_args(Activity)
WORKS, WAITS, STOPPED, ENDED = ACTIVITIES


def members(pids: Mapping[int, Key], runner: int | None) -> list[tuple[Stat, Key]]:
    """All processes of these attempts. `pids` are their main processes, and `runner` is their subreaper. In a
    container, the subreaper is the parent of the main process."""
    roots, known = dict(pids), set(pids.values())
    parents = {stat.parent for stat in map(processes.read_stat, pids) if stat is not None} if runner else set()
    for pid in {pid for parent in {runner, *parents} if parent for pid in processes.children(parent)} - roots.keys():
        mark = processes.mark_of(pid)
        if mark is not None and (mark.job, mark.attempt) in known and processes.name_of(pid) != KEEPER_NAME:
            roots[pid] = (mark.job, mark.attempt)
    return process_tree.members(roots)


class ProcessSample(NamedTuple):
    """A process's cumulative resource use. The byte counts are None without permission to read them."""

    at: float  # monotonic
    stat: Stat
    read_bytes: int | None
    written_bytes: int | None
    is_paused: bool = False  # for a snapshot or a delivery


def sample_of(stat: Stat) -> ProcessSample:
    """The state is read again if it is that of a tracee, because a pause may have ended since."""
    is_paused = is_traced(stat.pid) or is_frozen(stat.pid)
    if stat.state == "t" and not is_paused and not processes.tracer_of(stat.pid):
        stat = processes.read_stat(stat.pid) or stat
    try:
        lines = Path(f"/proc/{stat.pid}/io").read_bytes().splitlines()
    except OSError:
        return ProcessSample(time.monotonic(), stat, None, None, is_paused)
    found = {name: int(value) for name, _, value in (line.partition(b": ") for line in lines)}
    return ProcessSample(time.monotonic(), stat, found.get(b"read_bytes"), found.get(b"write_bytes"), is_paused)


def command_of(stat: Stat) -> str:
    """The command line without the program's directory and URLs' credentials, or the name of an exited process."""
    program, space, arguments = processes.command_of(stat.pid, COMMAND_BYTES).partition(" ")
    return masked_text(f"{program.rpartition('/')[2]}{space}{arguments}") or processes.name_of(stat.pid)


class Idle(NamedTuple):
    """How long a process has been idle or a zombie. `at_least` means that it was not observed before that."""

    seconds: float = 0.0
    at_least: bool = False


@dataclass(frozen=True, slots=True, kw_only=True)
class InspectedProcess:
    pid: int
    parent: int
    depth: int  # in the job's process tree
    command: str
    state: Activity  # ended: a zombie
    wait: ThreadWait | None  # if it waits
    idle: Idle
    threads: int
    cpu_percent: float  # of one core
    memory_mb: float
    read_bytes_per_second: int | None
    written_bytes_per_second: int | None
    gpu_memory_mb: int | None = None  # None: it holds none


def describe(
    sample: ProcessSample,
    earlier: ProcessSample | None,
    *,
    depth: int,
    command: str,
    idle: Idle,
    holders: list[GpuMemoryHolder],
) -> InspectedProcess:
    """Describes a process between two samples. `holders` are all processes with GPU memory on this node."""
    stat = sample.stat
    if earlier is None or earlier.stat.start != stat.start:
        earlier = sample
    seconds = max(sample.at - earlier.at, 0.001)
    cpu = max(stat.cpu_seconds - earlier.stat.cpu_seconds, 0.0) / seconds
    read = _rate(earlier.read_bytes, sample.read_bytes, seconds)
    written = _rate(earlier.written_bytes, sample.written_bytes, seconds)
    threads = threads_of(stat.pid, MOST_THREADS)
    works = cpu >= LEAST_CPU_SHARE or max(read or 0, written or 0) >= LEAST_BYTES
    is_stopped = stat.state in "Tt" and not sample.is_paused
    state = ENDED if not stat.alive else STOPPED if is_stopped else WORKS if works else WAITS
    held = [holder.memory_mb or 0 for holder in holders if holder.pid == stat.pid]
    return InspectedProcess(
        pid=stat.pid,
        parent=stat.parent,
        depth=depth,
        command=command,
        state=state,
        wait=None if state != WAITS else PAUSED if sample.is_paused else _wait(stat.pid, threads),
        idle=Idle() if state == WORKS else idle,
        threads=max(len(threads), 1),
        cpu_percent=round(100 * cpu, 1),
        memory_mb=round(stat.rss_mb, 1),
        read_bytes_per_second=read,
        written_bytes_per_second=written,
        gpu_memory_mb=sum(held) if held else None,
    )


def _rate(before: int | None, now: int | None, seconds: float) -> int | None:
    return None if before is None or now is None else round(max(now - before, 0) / seconds)


def threads_of(pid: int, most: int | None = None) -> dict[int, Stat]:
    try:
        ids = sorted(map(int, os.listdir(f"/proc/{pid}/task")))[:most]  # noqa: PTH208
    except OSError:  # it has exited
        return {}
    return {thread: stat for thread in ids if (stat := processes.read_stat(f"{pid}/task/{thread}")) is not None}


def _wait(pid: int, threads: Mapping[int, Stat]) -> ThreadWait:
    """What a process waits for. A thread that waits for a disk takes precedence."""
    hangs = next((thread for thread, stat in threads.items() if stat.state == "D"), None)
    return wait_of(pid, pid if hangs is None else hangs, disk=hangs is not None)


def as_tree(stats: Mapping[int, Stat]) -> Iterator[tuple[Stat, int]]:
    """Each process with its depth, parents before their children, older ones first."""
    children: dict[int, list[Stat]] = {}
    for stat in sorted(stats.values(), key=lambda stat: (stat.start, stat.pid)):
        children.setdefault(stat.parent if stat.parent in stats else 0, []).append(stat)
    stack = [(stat, 0) for stat in reversed(children.get(0, []))]
    while stack:
        stat, depth = stack.pop()
        yield stat, depth
        stack += [(child, depth + 1) for child in reversed(children.get(stat.pid, []))]
