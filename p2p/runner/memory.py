"""Measures a job's memory use where no cgroup enforces its limit.

Private and shared memory are counted, each page once. Mapped files are not, because the kernel can reclaim them. The
exact figure (``smaps_rollup``) requires a walk over all pages, so two cheaper upper bounds are tried first: the RSS,
and then the RSS without mapped files. Kernels before 5.3 and gVisor lack the totals, so ``smaps`` is summed there.

Unlike a cgroup (``groups.py``), this misses unmapped files in /dev/shm, spikes between measurements, and swap.
"""

from __future__ import annotations

import os
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from pathlib import Path

from p2p.runner.adaptive_interval import AdaptiveInterval
from p2p.runner.attempts import RunnerAttempt
from p2p.runner.linux import process_tree
from p2p.runner.linux.processes import Stat
from p2p.runner.protocol import Key

LEAST_SECONDS, MOST_SECONDS = 0.05, 0.5  # between two measurements
MOST_SHARE = 0.05  # CPU budget as a fraction of one core
PROC = Path("/proc")
_SHARED_MEMORY = (b"/dev/shm/", b"/dev/zero", b"/memfd:", b"/SYSV", b"[anon_shmem:")  # names of mappings in smaps


class MemoryWatch:
    def __init__(self) -> None:
        self._intervals: dict[Key, AdaptiveInterval] = {}

    def look(
        self, limited: Sequence[RunnerAttempt], roots: Mapping[int, RunnerAttempt]
    ) -> tuple[list[tuple[RunnerAttempt, float]], float]:
        """Returns the attempts over their limit, with their use in MB, and the seconds until the next poll. Blocks."""
        began = time.monotonic()
        processes: defaultdict[Key, list[Stat]] = defaultdict(list)
        for stat, owner in process_tree.members(roots):
            if stat.alive:
                processes[owner.key].append(stat)
        keys = {attempt.key for attempt in limited}
        self._intervals = {key: interval for key, interval in self._intervals.items() if key in keys}
        over, pause = [], MOST_SECONDS
        for attempt in limited:
            used = used_mb(processes[attempt.key], attempt.memory_limit_mb)
            if used > attempt.memory_limit_mb:
                over.append((attempt, used))
            interval = self._intervals.get(attempt.key)
            if interval is None:
                interval = self._intervals[attempt.key] = AdaptiveInterval(
                    0.0, least_seconds=LEAST_SECONDS, most_seconds=MOST_SECONDS
                )
            interval.seen(used)
            pause = min(pause, interval.pause(max(attempt.memory_limit_mb - used, 0.0)))
        return over, max(pause, (time.monotonic() - began) / MOST_SHARE)


def used_mb(processes: Sequence[Stat], limit_mb: float) -> float:
    """The memory of these processes together: exact if it is above the limit, else an upper bound."""
    bound = sum(stat.rss_mb for stat in processes)
    if bound <= limit_mb:
        return bound
    unshared = {stat.pid: _resident_mb(stat.pid, stat.rss_mb) for stat in processes}
    bound = sum(unshared.values())
    if bound <= limit_mb:
        return bound
    return sum(_proportional_mb(pid, at_most) for pid, at_most in unshared.items())


def _resident_mb(pid: int, rss_mb: float) -> float:
    """Private and shared memory that is resident, without mapped files (man 5 proc_pid_status)."""
    found = _sum_mb(f"{PROC}/{pid}/status", (b"RssAnon:", b"RssShmem:"))
    return rss_mb if found is None else found


def _proportional_mb(pid: int, at_most: float) -> float:
    """The same, but a page that n processes share counts as 1/n (man 5 proc_pid_smaps)."""
    found = _sum_mb(f"{PROC}/{pid}/smaps_rollup", (b"Pss_Anon:", b"Pss_Shmem:"))
    if found is None:
        found = _sum_of_mappings_mb(pid)
    return at_most if found is None else found


def _sum_of_mappings_mb(pid: int) -> float | None:
    """The proportional size of all shared memory, and of the anonymous pages in other mappings. None if unknown."""
    total_kb, proportional_kb, shared = 0, 0, False
    try:
        with (PROC / str(pid) / "smaps").open("rb") as lines:
            for line in lines:
                fields = line.split(maxsplit=5)
                if not fields[0].endswith(b":"):  # the first line of a mapping: addresses, permissions, ..., name
                    shared = fields[1].endswith(b"s") and (len(fields) < 6 or fields[5].startswith(_SHARED_MEMORY))
                elif fields[0] == b"Pss:":
                    proportional_kb = int(fields[1])
                elif fields[0] == b"Anonymous:":
                    total_kb += proportional_kb if shared else min(proportional_kb, int(fields[1]))
    except OSError as error:
        return _unreadable_mb(error, PROC / str(pid))
    return total_kb / 1024


def _sum_mb(path: str, names: tuple[bytes, ...]) -> float | None:
    """The sum of these lines; 0 for a process that has exited. None if the file or one of the lines is missing."""
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            text = os.read(fd, 1 << 14)
        finally:
            os.close(fd)
    except OSError as error:
        return _unreadable_mb(error, Path(path).parent)
    found = [int(line.split()[1]) for line in text.splitlines() if line.startswith(names)]
    return sum(found) / 1024 if len(found) == len(names) else None


def _unreadable_mb(error: OSError, process: Path) -> float | None:
    """0 if a file could not be read because its process has exited. None if the kernel lacks it or denies access."""
    return 0.0 if isinstance(error, ProcessLookupError) or not process.exists() else None
