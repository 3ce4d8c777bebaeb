"""What both ways to pause have in common: they repeat a step for each process until it has stopped, or time is up."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections.abc import Iterable, Sequence, Set
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from p2p.runner.linux import processes
from p2p.system.job_user import acting_as_owner
from p2p.system.syscalls import ProcessHandle

FIRST_CHECK_SECONDS, LONGEST_CHECK_SECONDS = 0.0002, 0.01  # between two checks of processes that have not stopped yet
BUSY = "it did not finish a system call in time"
_WAITS_FOR_VFORK = ("wait_for_vfork_done", "kernel_clone", "_do_fork", "do_fork")  # by version of Linux


class _Waiting(NamedTuple):
    start: int
    earlier_children: Set[int] = frozenset()  # those that it had before the pause


class Stopper(ABC):
    def __init__(self) -> None:
        self.paused: set[int] = set()
        self.obstacles: dict[int, str] = {}  # by pid. A process that has exited is in neither

    def stop(self, requested: Iterable[Sequence[int]], deadline: float, known: Sequence[int] = ()) -> None:
        """Takes pids with their start times. Also stops their children that the caller could not choose: those that
        are not `known`, or without that list those that are created meanwhile."""
        spared = frozenset(known)
        waiting = {pid: _Waiting(start, spared or _children(pid)) for pid, start in requested}
        interval = FIRST_CHECK_SECONDS
        while True:
            is_late = time.monotonic() >= deadline
            for pid, process in list(waiting.items()):
                if not _has_exited(pid, process.start):
                    self._advance(pid)
                    if pid not in self.paused and pid not in self.obstacles:
                        continue
                del waiting[pid]
                if pid in self.paused:
                    new = (_children(pid) - process.earlier_children) | _sharing_memory(pid)
                    for child in filter(None, map(processes.read_stat, new - self.paused - self.obstacles.keys())):
                        waiting.setdefault(child.pid, _Waiting(child.start))
            if is_late or not waiting:
                self.obstacles |= dict.fromkeys(waiting, BUSY)
                return
            time.sleep(interval)
            interval = min(2 * interval, LONGEST_CHECK_SECONDS)

    @abstractmethod
    def _advance(self, pid: int) -> None:
        """Adds a process to `paused` or to `obstacles`, unless it is still stopping."""


def vfork_child(pid: int, thread: int) -> int:
    """The child for whose exec a thread waits in vfork(2), or 0."""
    with suppress(OSError, IndexError):
        if Path(f"/proc/{pid}/task/{thread}/wchan").read_text() in _WAITS_FOR_VFORK:
            return processes.children_of_thread(pid, thread)[-1]
    return 0


def _has_exited(pid: int, start: int) -> bool:
    """A main thread is also a zombie while other threads run, and during their exec."""
    try:
        with ProcessHandle(pid) as process:
            return (stat := processes.read_stat(pid)) is None or stat.start != start or process.has_exited()
    except OSError:
        return processes.read_stat(pid) is None


def _sharing_memory(pid: int) -> set[int]:
    with acting_as_owner(pid):
        return {vfork_child(pid, thread) for thread in processes.live_threads(pid)} - {0}


def _children(pid: int) -> set[int]:
    if not processes.lists_children():
        return processes.children(pid)
    return {child for thread in processes.live_threads(pid) for child in processes.children_of_thread(pid, thread)}
