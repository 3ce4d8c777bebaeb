"""A generated program, which works in ``out`` and resumes from what it finds there.

It runs until the test asks it to finish, so no load can make it finish before its interruptions. It then reports how
many steps each saver has taken, and an undisturbed run takes the same steps.
"""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import threading
import time
import traceback
from pathlib import Path
from random import Random

from tests.unit.p2p.worker.snapshots.real_programs.disk import Disk, Log
from tests.unit.p2p.worker.snapshots.real_programs.savers import KINDS, Database
from tests.unit.p2p.worker.snapshots.real_programs.states import History, state_of

ROOT = Path(__file__).parents[6]
HOSTS = ("main", "main", "main", "thread", "child", "child for each step")
STEP_SECONDS = (0.0005, 0.005, 0.04, 0.15)
LARGE_STEP_SECONDS = 0.15
OPERATION_SECONDS = (0, 0, 0.002, 0.02)
STOPPED_CODE = 3


class Program:
    """`notes` is a folder outside the job, through which the program and the test communicate."""

    def __init__(self, seed, notes):
        random = Random(seed)
        self.seed = seed
        self.notes = notes
        kinds = [KINDS[seed % len(KINDS)], *random.choices(KINDS, k=random.choice([0, 1, 1, 2, 3]))]
        is_large = seed % 5 == 0
        self.savers = [kind(random, "abcd"[index], is_large and index == 0) for index, kind in enumerate(kinds)]
        self.hosts = {saver: random.choice(HOSTS) for saver in self.savers}
        self.step_seconds = {host: random.choice(STEP_SECONDS) for host in self.hosts.values()}
        if is_large:
            self.step_seconds[self.hosts[self.savers[0]]] = LARGE_STEP_SECONDS
        self.operation_seconds = random.choice(OPERATION_SECONDS)
        self.handles_sigterm = random.random() < 0.5

    def __str__(self):
        savers = [f"{host}, every {self.step_seconds[host]} s: {saver}" for saver, host in self.hosts.items()]
        return "\n".join([f"seed {self.seed}, up to {self.operation_seconds} s between operations", *savers])

    @property
    def command(self):
        return ["env", f"PYTHONPATH={ROOT}", sys.executable, "-S", "-m", __name__, str(self.seed), str(self.notes)]

    def history_file(self, attempt):
        return self.notes / f"history-{attempt}"

    def steps_file(self, saver):
        return self.notes / f"steps-{self.savers.index(saver)}"

    def history(self, attempt):
        return History(self.history_file(attempt))

    def state_of(self, folder):
        return state_of(folder, [saver.name for saver in self.savers if isinstance(saver, Database)])

    def ask_to_finish(self):
        (self.notes / "finish").touch()

    def undisturbed_result(self):
        """Runs it in a shell and an empty folder, as far as the run that has finished."""
        folder = self.notes / "shell"
        folder.mkdir()
        subprocess.run(["sh", "-c", 'unset P2P_ATTEMPT; "$@"', "sh", *self.command], cwd=folder, check=True)
        return self.state_of(folder / "out")


class Run:
    """One start of a program. The undisturbed run has no `attempt`, and no pauses."""

    def __init__(self, program, attempt):
        self._program = program
        self._log = Log(program.history_file(attempt) if attempt else os.devnull)
        self._random = Random(program.seed)
        self._is_stopped = False

    def undisturbed(self):
        for saver in self._program.savers:
            saver.resume(Disk(self._log, lambda: None))
            for step in range(int(self._program.steps_file(saver).read_text())):
                saver.step(step + 1)

    def as_job(self):
        if self._program.handles_sigterm:
            signal.signal(signal.SIGTERM, self._note_stop)
        with self._log.operation(self._program.state_of(Path())):
            pass
        children = [_fork(self._work, "child"), _fork(self._work_in_children, "child for each step")]
        thread = threading.Thread(target=_or_crash, args=(self._work, "thread"))
        thread.start()
        _or_crash(self._work, "main")
        thread.join()
        for child in children:
            os.waitpid(child, 0)
        sys.exit(STOPPED_CODE if self._is_stopped else 0)

    def _note_stop(self, number, frame):
        self._is_stopped = True

    def _pause(self):
        if self._program.operation_seconds and self._random.random() < 0.5:
            time.sleep(self._random.uniform(0, self._program.operation_seconds))

    def _rounds(self, host):
        """Yields once for each step. The last step starts after the request to finish."""
        is_over = host not in self._program.step_seconds
        while not (is_over or self._is_stopped):
            is_over = (self._program.notes / "finish").exists()
            yield
            if not is_over:
                time.sleep(self._program.step_seconds[host])

    def _work(self, host):
        self._take_steps(host, self._rounds(host))

    def _work_in_children(self, host):
        for _ in self._rounds(host):
            self._random.random()  # so that each child has other pauses
            os.waitpid(_fork(self._take_steps, host, range(1)), 0)

    def _take_steps(self, host, rounds):
        savers = [saver for saver in self._program.savers if self._program.hosts[saver] == host]
        steps = {saver: saver.resume(Disk(self._log, self._pause)) for saver in savers}
        for _ in rounds:
            for saver in savers:
                steps[saver] += 1
                saver.step(steps[saver])
        for saver in savers:
            self._program.steps_file(saver).write_text(str(steps[saver]))


def _fork(work, *arguments):
    if child := os.fork():
        return child
    _or_crash(work, *arguments)
    os._exit(0)


def _or_crash(work, *arguments):
    """An error in any thread or child ends the whole program, which has a process group of its own."""
    try:
        work(*arguments)
    except Exception:
        traceback.print_exc()
        os.killpg(0, signal.SIGUSR1)


def main():
    attempt = os.environ.get("P2P_ATTEMPT")
    run = Run(Program(int(sys.argv[1]), Path(sys.argv[2])), attempt)
    Path("out").mkdir(exist_ok=True)
    os.chdir("out")
    if not attempt:
        run.undisturbed()
        return
    if os.getpgrp() != os.getpid():
        os.setpgrp()
    run.as_job()


if __name__ == "__main__":
    main()
