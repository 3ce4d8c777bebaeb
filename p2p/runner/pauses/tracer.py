"""Stops every thread of some processes with ptrace, and resumes them.

The tracer never waits for a stop with wait(2), which would discard the signal that a tracee was about to receive. When
its thread exits or dies, the kernel resumes the tracees with their signals.
"""

from __future__ import annotations

import errno
import os
import threading
import time
from collections.abc import Iterable
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from pathlib import Path

from p2p.runner.linux import processes
from p2p.runner.pauses import ptrace, restarts

FIRST_CHECK_SECONDS, LONGEST_CHECK_SECONDS = 0.0002, 0.01  # between two checks of threads that have not stopped yet
DEBUGGED = "it runs under a debugger"
BUSY = "it did not finish a system call in time"
_WAITS_FOR_VFORK = ("wait_for_vfork_done", "kernel_clone", "_do_fork", "do_fork")  # by version of Linux
_ALL_THREADS = 0x40000000  # __WALL in <linux/wait.h>


@dataclass(slots=True)
class _Process:
    pid: int
    start: int
    earlier_children: set[int] = field(default_factory=set)  # those that it had before the pause


class Tracer:
    """Belongs to one thread, which must exit after `resume`. `user` is the uid and gid of the processes, if they are
    not this process's. `quiet_seconds` is the time since their previous pause."""

    def __init__(self, user: tuple[int, int] | None, quiet_seconds: float) -> None:
        self._user, self._quiet_seconds = user, quiet_seconds
        self.seized: dict[int, int] = {}  # the pid of each thread
        self.paused: set[int] = set()
        self.obstacles: dict[int, str] = {}  # by pid
        self._stopped: set[int] = set()  # threads

    def stop(self, requested: Iterable[tuple[int, int]], deadline: float) -> None:
        """Takes pids with their start times. Also stops the children that these processes create meanwhile."""
        waiting = {pid: _Process(pid, start, _children(pid)) for pid, start in requested}
        interval = FIRST_CHECK_SECONDS
        while waiting:
            is_late = time.monotonic() >= deadline
            for process in list(waiting.values()):
                if (children := self._advance(process)) is not None:
                    del waiting[process.pid]
                    for stat in filter(None, map(processes.read_stat, children - self.paused - self.obstacles.keys())):
                        waiting.setdefault(stat.pid, _Process(stat.pid, stat.start))
            if is_late:
                self.obstacles |= dict.fromkeys(waiting, BUSY)
                return
            if waiting:
                time.sleep(interval)
                interval = min(2 * interval, LONGEST_CHECK_SECONDS)

    def resume(self) -> None:
        """Passes each signal on explicitly, because a ``wait4(-1)`` of this process may have consumed the stop."""
        for thread in list(self.seized):
            if self._has_stopped(thread):
                with suppress(OSError):  # it was killed
                    ptrace.detach(thread, ptrace.held_signal(thread) or 0)

    def release_dead(self, *, also_processes: bool) -> None:
        """Reaps dead tracees, and may be called from any thread. Until then, their parents cannot reap them, and an
        exec in another of their threads blocks both itself and `stop`. A child of this process is left to its owner."""
        for thread, pid in list(self.seized.items()):
            if thread == pid and not also_processes:
                continue
            stat = processes.read_stat(f"{pid}/task/{thread}")
            if stat is not None and not stat.alive and (thread != pid or stat.parent != os.getpid()):
                with suppress(OSError):
                    os.waitid(os.P_PID, thread, os.WEXITED | os.WNOHANG | _ALL_THREADS)

    def _advance(self, process: _Process) -> set[int] | None:
        """Returns None while the process is still stopping, and then the children that must stop too."""
        pid = process.pid
        stat = processes.read_stat(pid)
        if stat is None or stat.start != process.start:
            return set()
        threads = processes.live_threads(pid)
        for thread in threads - self._stopped:
            if obstacle := self._seize(pid, thread):
                self.obstacles[pid] = obstacle
                return set()
        unstopped = [thread for thread in threads if not self._has_stopped(thread)]
        vforked = {_vfork_child(pid, thread) for thread in unstopped}
        if 0 in vforked or processes.live_threads(pid) != threads:
            return None
        if threads:
            self.paused.add(pid)
        return vforked | (_children(pid) - process.earlier_children)

    def _seize(self, pid: int, thread: int) -> str:
        """Returns the obstacle, if there is one."""
        if thread in self.seized and (thread != pid or processes.tracer_of(pid)):  # an exec replaces the main thread
            return ""
        try:
            with ptrace.real_ids(*self._user) if self._user else nullcontext():
                ptrace.seize(thread)
        except OSError as error:
            tracer = processes.tracer_of(f"{pid}/task/{thread}")
            if tracer != threading.get_native_id():
                stat = processes.read_stat(f"{pid}/task/{thread}")
                if error.errno == errno.ESRCH or stat is None or not stat.alive:
                    return ""
                return DEBUGGED if tracer else f"this system does not allow tracing it ({error.strerror})"
        self.seized[thread] = pid
        return ""

    def _has_stopped(self, thread: int) -> bool:
        if ptrace.held_signal(thread) is None:
            self._stopped.discard(thread)
        elif thread not in self._stopped:
            self._stopped.add(thread)
            restarts.arrange(thread, self._quiet_seconds)
        return thread in self._stopped


def _children(pid: int) -> set[int]:
    if not processes.lists_children():
        return processes.children(pid)
    return {child for thread in processes.live_threads(pid) for child in processes.children_of_thread(pid, thread)}


def _vfork_child(pid: int, thread: int) -> int:
    """The child for whose exec a seized thread waits, or 0. The thread cannot stop before then, nor write."""
    with suppress(OSError, IndexError):
        if Path(f"/proc/{pid}/task/{thread}/wchan").read_text() in _WAITS_FOR_VFORK:
            return processes.children_of_thread(pid, thread)[-1]
    return 0
