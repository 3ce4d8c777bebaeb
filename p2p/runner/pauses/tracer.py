"""Stops every thread of some processes with ptrace, and resumes them.

The tracer never waits for a stop with wait(2), which would discard the signal that a tracee was about to receive. When
its thread exits or dies, the kernel resumes the tracees with their signals.
"""

from __future__ import annotations

import errno
import os
import threading
import time
from contextlib import suppress

from p2p.runner.linux import processes
from p2p.runner.pauses import ptrace, restarts, writes
from p2p.runner.pauses.stopping import FIRST_CHECK_SECONDS, LONGEST_CHECK_SECONDS, Stopper, vfork_child
from p2p.system import job_user

DEBUGGED = "it runs under a debugger"
SEIZE_TRIES = 5
_EXEC = {"x86_64": (59, 322), "aarch64": (221, 281), "ppc64le": (11, 362)}.get(os.uname().machine, ())
_ALL_THREADS = 0x40000000  # __WALL in <linux/wait.h>


class PtraceStopper(Stopper):
    """Belongs to one thread, which must call `resume` and `finish_writes`, and then exit. `quiet_seconds` is for
    `restarts.arrange`."""

    def __init__(self, quiet_seconds: float) -> None:
        super().__init__()
        self._quiet_seconds = quiet_seconds
        self.seized: dict[int, int] = {}  # the pid of each thread
        self._stopped: set[int] = set()  # threads
        self._held: dict[int, writes.CutWrite] = {}  # by thread; an earlier pause still traces these
        self._resumed: set[int] = set()  # threads
        self.cut: list[writes.CutWrite] = []  # from `resume` until they are complete

    def resume(self) -> None:
        """A thread that is about to stop may be returning from a cut write, so this waits for it."""
        while self._held:
            self._held.popitem()[1].release()
        while True:
            is_waiting = any(map(self._is_about_to_stop, self.seized.keys() - self._resumed))
            self._resume_stopped()
            if not is_waiting:
                return
            time.sleep(FIRST_CHECK_SECONDS)

    def finish_writes(self) -> None:
        """Returns when all cut writes are complete, which takes as long as their readers do."""
        interval = FIRST_CHECK_SECONDS
        while self.cut:
            self.cut = [write for write in self.cut if not write.advance()]
            self._resume_stopped()  # those that were stuck in the kernel
            time.sleep(interval)
            interval = min(2 * interval, LONGEST_CHECK_SECONDS)

    def _is_about_to_stop(self, thread: int) -> bool:
        path = f"{self.seized[thread]}/task/{thread}"
        stat = processes.read_stat(path)
        return stat is not None and stat.state == "R" and processes.tracer_of(path) == threading.get_native_id()

    def _resume_stopped(self) -> None:
        """Passes each signal on explicitly, because a ``wait4(-1)`` of this process may have consumed the stop."""
        for thread in filter(self._has_stopped, self.seized.keys() - self._resumed):
            self._resumed.add(thread)
            if (write := writes.CutWrite.find(self.seized[thread], thread)) is not None:
                write.begin()
                self.cut.append(write)
                continue
            with suppress(OSError):  # it was killed
                ptrace.detach(thread, ptrace.held_signal(thread) or 0)

    def release_dead_threads(self) -> None:
        """Reaps dead tracees other than main threads, and may be called from any thread. Until then, an exec in another
        thread of their process blocks both itself and `stop`."""
        for thread, pid in list(self.seized.items()):
            stat = None if thread == pid else processes.read_stat(f"{pid}/task/{thread}")
            if stat is not None and not stat.alive:
                with suppress(OSError):
                    os.waitid(os.P_PID, thread, os.WEXITED | os.WNOHANG | _ALL_THREADS)

    def _advance(self, pid: int) -> None:
        with job_user.acting_as_owner(pid):
            self._stop_threads(pid)

    def _stop_threads(self, pid: int) -> None:
        """A seized thread that waits in vfork counts as stopped, because it stops as soon as that call returns."""
        threads = processes.live_threads(pid)
        if any(_waits_in_exec(pid, thread) for thread in threads - self._stopped):
            return  # seizing would block this thread until the exec ends, and the other processes would stay stopped
        if not writes.CAN_CONTINUE and pid not in self.seized.values() and writes.is_writing(pid):
            self.obstacles[pid] = writes.WRITING
            return
        for thread in threads - self._held.keys():
            if (write := writes.hold(thread)) is not None:
                self._held[thread] = write
        others = threads - self._held.keys()
        for thread in others - self._stopped:
            if obstacle := self._interrupt(pid, thread):
                self.obstacles[pid] = obstacle
                return
        stopped = [self._has_stopped(thread) or self._waits_in_vfork(pid, thread) for thread in others]
        if threads and all(stopped) and processes.live_threads(pid) == threads:
            self.paused.add(pid)

    def _interrupt(self, pid: int, thread: int) -> str:
        """Returns the obstacle, if there is one. A thread that calls exec takes the id of the main thread, so the
        kernel is asked each time whether a thread is seized, and a refusal may concern the former main thread."""
        path = f"{pid}/task/{thread}"
        for _ in range(SEIZE_TRIES):
            try:
                if (tracer := processes.tracer_of(path)) not in (0, threading.get_native_id()):
                    return DEBUGGED
                if not tracer:
                    self._seize(thread)
                self.seized[thread] = pid
                ptrace.interrupt(thread)
                return ""
            except OSError as error:
                stat, reason = processes.read_stat(path), error.strerror
                if error.errno == errno.ESRCH or stat is None or not stat.alive:
                    return ""
        return f"this system does not allow tracing it ({reason})"

    def _seize(self, thread: int) -> None:
        try:
            ptrace.seize(thread)
        except PermissionError:
            if (owner := job_user.current()) is None:
                raise
            with ptrace.real_ids(owner.uid, owner.gid):
                ptrace.seize(thread)

    def _waits_in_vfork(self, pid: int, thread: int) -> bool:
        is_seized = processes.tracer_of(f"{pid}/task/{thread}") == threading.get_native_id()
        return is_seized and bool(vfork_child(pid, thread))

    def _has_stopped(self, thread: int) -> bool:
        if ptrace.held_signal(thread) is None:
            self._stopped.discard(thread)
        elif thread not in self._stopped:
            self._stopped.add(thread)
            restarts.arrange(thread, self._quiet_seconds)
        return thread in self._stopped


def _waits_in_exec(pid: int, thread: int) -> bool:
    """A thread that has stopped just after its exec still shows that call."""
    stat = processes.read_stat(f"{pid}/task/{thread}")
    return stat is not None and stat.state in "SD" and processes.system_call_of(pid, thread) in _EXEC
