"""The processes and threads of a generated `program`. The arguments are its seed and its notes."""

from __future__ import annotations

import ctypes
import os
import signal
import sys
import threading
import time
import traceback
from pathlib import Path
from random import Random

from tests.unit.p2p.worker.snapshots.real_programs.disk import Disk
from tests.unit.p2p.worker.snapshots.real_programs.history import Log
from tests.unit.p2p.worker.snapshots.real_programs.program import DAEMON, Program

PROCESS_NAME = "generated"  # of all its processes, but not of its launcher
STOPPED_CODE = 3
SLOWDOWN_SECONDS = 0.00002  # for each step
SLOWEST_SECONDS = 0.01


class Run:
    """One start of a program. The undisturbed run has no `attempt`, and no pauses."""

    def __init__(self, program, attempt):
        self._program = program
        self._log = Log(program.history_file(attempt) if attempt else os.devnull)
        self._random = Random(program.seed)
        self._is_stopped = False
        self._group = os.getpid()

    def undisturbed(self):
        self._make_output_folder()
        for saver in self._program.savers:
            saver.resume(Disk(self._log, lambda: None, saver.mask))
            for step in range(int(self._program.steps_file(saver).read_text())):
                saver.step(step + 1)

    def as_job(self):
        if os.getpgrp() != self._group:
            os.setpgrp()
        Path("/proc/self/comm").write_text(PROCESS_NAME)
        if self._program.handles_sigterm:
            signal.signal(signal.SIGTERM, self._note_stop)
        self._log_first_state()
        self._make_output_folder()
        children = [self._fork(self._work, "child"), self._fork(self._work_in_children, "child for each step")]
        daemon = self._start_daemon()
        thread = threading.Thread(target=self._or_crash, args=(self._work, "thread"))
        thread.start()
        self._or_crash(self._work, "main")
        thread.join()
        for child in children:
            os.waitpid(child, 0)
        os.read(daemon, 1)
        sys.exit(STOPPED_CODE if self._is_stopped else 0)

    def _log_first_state(self):
        self._log.write([self._program.state_of(Path())])
        self._log.write({name: times for name, times in self._program.times_of(Path()).items() if Path(name).is_file()})

    def _make_output_folder(self):
        Disk(self._log, lambda: None, mask=0o027).make_folder(self._program.output)

    def _note_stop(self, number, frame):
        self._is_stopped = True

    def _start_daemon(self):
        """Returns a pipe that closes when the daemon has exited."""
        reading, writing = os.pipe()
        if DAEMON in self._program.step_seconds:
            os.waitpid(self._fork(self._detach), 0)
        os.close(writing)
        return reading

    def _detach(self):
        os.setsid()
        _erase_environment()
        self._fork(self._work, DAEMON)

    def _pause(self):
        if self._program.operation_seconds and self._random.random() < 0.5:
            time.sleep(self._random.uniform(0, self._program.operation_seconds))

    def _rounds(self, host):
        """Yields once for each step. The last step starts after the request to finish. A fast program slows
        down, because a busy machine would let it take very many steps."""
        is_over = host not in self._program.step_seconds
        least_seconds = 0.0
        while not (is_over or self._is_stopped):
            is_over = (self._program.notes / "finish").exists()
            yield
            if not is_over:
                least_seconds = min(least_seconds + SLOWDOWN_SECONDS, SLOWEST_SECONDS)
                time.sleep(max(self._program.step_seconds[host], least_seconds))

    def _work(self, host):
        self._take_steps(host, self._rounds(host))

    def _work_in_children(self, host):
        for _ in self._rounds(host):
            self._random.random()  # so that each child has other pauses
            os.waitpid(self._fork(self._take_steps, host, range(1)), 0)

    def _take_steps(self, host, rounds):
        savers = [saver for saver in self._program.savers if self._program.hosts[saver] == host]
        steps = {saver: saver.resume(Disk(self._log, self._pause, saver.mask)) for saver in savers}
        for _ in rounds:
            for saver in savers:
                steps[saver] += 1
                saver.step(steps[saver])
        for saver in savers:
            self._program.steps_file(saver).write_text(str(steps[saver]))

    def _fork(self, work, *arguments):
        if child := os.fork():
            return child
        self._or_crash(work, *arguments)
        os._exit(0)

    def _or_crash(self, work, *arguments):
        """An error in any thread or child ends the whole program."""
        try:
            work(*arguments)
        except Exception:
            traceback.print_exc()
            os.killpg(self._group, signal.SIGUSR1)
            os._exit(1)


def _erase_environment():
    """Overwrites what ``/proc/PID/environ`` shows, as a server does that sets its process title."""
    start, end = map(int, Path("/proc/self/stat").read_text().rpartition(")")[2].split()[47:49])
    ctypes.CDLL(None).clearenv()
    ctypes.memset(start, 0, end - start)


def main():
    attempt = os.environ.get("P2P_ATTEMPT")
    run = Run(Program(int(sys.argv[1]), Path(sys.argv[2])), attempt)
    os.umask(0o002)
    if attempt:
        run.as_job()
    else:
        run.undisturbed()


if __name__ == "__main__":
    main()
