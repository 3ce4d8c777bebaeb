"""One attempt of a generated program, as real processes under the real watcher.

The watcher's clock advances only by the delays between its scans, of which the test waits a fraction. A busy machine
therefore changes how far the program gets between two scans, but cannot make a snapshot late.
"""

from __future__ import annotations

import os
import select
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path

from coordination.queue.tables.snapshots import COMPLETED, FAILED, STOPPED
from p2p.runner.linux import process_tree, processes
from p2p.snapshots import timing
from p2p.snapshots.capture import LOGS_SECONDS
from p2p.snapshots.doubts.evidence import ProcessEnd
from p2p.snapshots.instant import TRIES_PAUSED, UNPAUSED_SECONDS
from p2p.snapshots.pace import IDLE_SECONDS
from p2p.worker.attempt.phases import Phase
from tests.support.nodes import wait_until
from tests.support.patience import HUNG, patient
from tests.unit.p2p.worker.snapshots.real_programs import launchers
from tests.unit.p2p.worker.snapshots.real_programs.node import Node
from tests.unit.p2p.worker.snapshots.real_programs.restored import flaws_of
from tests.unit.p2p.worker.snapshots.real_programs.run import PROCESS_NAME, STOPPED_CODE
from tests.unit.p2p.worker.snapshots.real_programs.source import Source
from tests.unit.p2p.worker.snapshots.real_programs.states import GAMES, present

SPEED = 150  # of the watcher's clock
SHORTEST_DELAY_SECONDS = 0.5
SLOT_SECONDS = 4.0
# For the scans that notice a change, and for the tries without and with a pause.
TRIES_SECONDS = 6 + UNPAUSED_SECONDS + (TRIES_PAUSED + 1) * IDLE_SECONDS
MOST_FLAWED = 2  # of the snapshots of one attempt, by chance
SUBREAPER = [sys.executable, "-S", str(Path(__file__).with_name("subreaper.py"))]


class WatchedAttempt:
    """Starts from a `snapshot`, or from nothing. `taken` has its own snapshots, and `proven` those without flaws. If
    the files `can_be_proven`, only chance can cause a flaw: a process that was idle may wake up during a pause."""

    def __init__(self, program, store, player, can_be_proven, number, snapshot):
        self._program = program
        self._store = store
        self._player = player
        self._can_be_proven = can_be_proven
        self.number = number
        self.history = program.history(number)
        self.taken = []
        self.proven = []
        self.now = 0.0
        self._due_at = 0.0
        self._progress = []  # the time of a scan, and the last operation before it
        self._seen = 0  # no later operation can be in a snapshot
        self._most_bytes = 0
        self._node = Node(program, number, program.notes / f"a.{number}", store, snapshot, lambda: self.now)
        self._job, self._watcher = self._node.job, self._node.watcher
        self.source = Source(program, self._node, store, lambda: self.now) if program.is_followed else None
        if self._node.games:
            player.deliver_all(self._node.games)

    @contextmanager
    def running(self):
        job = self._job
        marks = {"P2P_JOB_ID": job.id, "P2P_ATTEMPT": str(self.number), "P2P_JOB_DIR": job.directory}
        options = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "bufsize": 0, "start_new_session": True}
        self._deliver()
        job.started_ms = round(time.time() * 1000)
        command = [*SUBREAPER, *self._program.command]
        with subprocess.Popen(command, cwd=job.cwd, env=os.environ | marks, **options) as self._reaper:
            try:
                self._node.runner_pid, job.pid = self._reaper.pid, int(self._reaper.stdout.readline())
                self._wait_until(lambda: self.history.completed() >= 0 or self._has_exited())
                yield
            finally:
                self._signal(signal.SIGKILL)
                self._node.close()

    def _has_exited(self):
        """Whether the main process has."""
        return bool(select.select([self._reaper.stdout], [], [], 0)[0])

    def _deliver(self):
        if self._node.games:
            self._player.keep_ahead(self._node.games)

    def _wait_until(self, condition):
        wait_until(lambda: self._deliver() or condition(), seconds=patient(HUNG), every=0.005)

    def watch(self, snapshots, seconds):
        """Continues until it has this many snapshots, and then for some seconds."""
        while len(self.taken) < snapshots:
            self._scan()
        until = self.now + seconds
        while self.now < until:
            self._scan()

    def _scan(self):
        assert not self._has_exited(), f"the program has exited with {self._reaper.stdout.readline()}"
        self._deliver()
        self._note_progress()
        self._node.snapshots.resume_checks.update(self._job)
        if self.source:
            self.source.scan()
        delay, taken = self._watcher.step(self._due_at - self.now)
        assert not self._watcher.error
        self._most_bytes = max(self._most_bytes, sum(stamp.size for stamp in self._node.activity.listing.values()))
        is_late = self.completed_at(self.now - self.longest_wait_seconds) > self._seen
        assert not is_late, f"a change has had no snapshot for {self.longest_wait_seconds:.0f} s"
        if taken is not None:
            self._note(taken)
            self._seen = self.history.completed() + 1
            self._due_at = self.now + SLOT_SECONDS
        delay = max(delay, SHORTEST_DELAY_SECONDS)
        time.sleep(delay / SPEED)
        self.now += delay

    def _note(self, taken):
        self.taken.append(taken)
        if flaws := flaws_of(self._store, taken.snapshot):
            print(f"attempt {self.number} at {taken.at:.2f} s: {flaws=}")
        else:
            self.proven.append(taken)
        if self._can_be_proven:
            assert len(self.taken) - len(self.proven) <= MOST_FLAWED, "the node does not make the files hold still"

    def _note_progress(self):
        operation = self.history.completed()
        if not self._progress or operation > self.completed_at(self.now):
            self._progress.append((self.now, operation))
            self._progressed_at = time.monotonic()
        assert time.monotonic() - self._progressed_at < patient(HUNG), "the program hangs"

    @property
    def longest_wait_seconds(self):
        """From a change to the next snapshot."""
        return LOGS_SECONDS + timing.deadline_seconds(self._most_bytes) + TRIES_SECONDS

    def completed_at(self, moment):
        return next((operation for at, operation in reversed(self._progress) if at <= moment), 0)

    # -- ways to end ---------------------------------------------------------------------------------------------------

    def cut_power(self):
        assert not self._has_exited()
        self._signal(signal.SIGKILL)

    def kill(self):
        self.cut_power()
        self._finish(ProcessEnd(self.now, was_killed=True), FAILED)

    def stop(self):
        """Signals only the program, because some launchers wait for seconds after SIGTERM."""
        self._watcher.before_stop()
        self._signal(signal.SIGTERM, PROCESS_NAME)
        code = int(self._reaper.stdout.readline())
        signalled = (255,) if self._program.launcher == launchers.DEBUGGER else (-signal.SIGTERM, 128 + signal.SIGTERM)
        assert code in (STOPPED_CODE, *signalled)
        was_killed = code != STOPPED_CODE
        self._finish(
            ProcessEnd(self.now, True, was_killed=was_killed, graceful_from=self.now, is_preempted=True), STOPPED
        )

    def complete(self):
        """Returns the state of the job's folder without the games, and that of its outputs in the store."""
        self._program.ask_to_finish()
        self._wait_until(lambda: self._reaper.poll() is not None)
        assert int(self._reaper.stdout.readline()) == 0
        state = present(self._program.state_of(self._job.cwd) | {GAMES: None})
        folder = self._program.notes / "fetched"
        for entry in self._finish(ProcessEnd(self.now), COMPLETED).outputs.entries:
            path = folder / os.fsdecode(entry.path)
            path.parent.mkdir(parents=True, exist_ok=True)
            if entry.is_link:
                path.symlink_to(os.fsdecode(entry.content))
            elif entry.is_file:
                self._store.copy_object(entry, path)
                path.chmod(entry.mode)
        return state, self._program.state_of(folder)

    def _signal(self, number, name=None):
        """Signals the processes with this name, or all, until none is left. Python drops a signal that reaches a child
        just after the fork."""

        def have_exited():
            if self._reaper.poll() is not None:
                return True
            for process, _ in process_tree.members({self._reaper.pid: "job"}):
                if process.pid != self._reaper.pid and name in (None, processes.name_of(process.pid)):
                    processes.signal_exactly(process.pid, process.start, number)
            return False

        self._wait_until(have_exited)

    def _finish(self, end, ending):
        self._job.phase = Phase.STORING
        self._node.snapshots.resume_checks.update(self._job)
        final = self._watcher.finish(end, ending)
        assert not self._job.resumption.faults.problems
        if final.taken is not None:
            self._note(final.taken)
            assert final.taken in self.proven, "the files of a finished attempt are unproven"
        return final
