"""One attempt of a generated program, as a real process under the real watcher.

The watcher's clock advances only by the delays between its scans, of which the test waits a fraction. A busy machine
therefore changes how far the program gets between two scans, but cannot make a snapshot late.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import time
from contextlib import contextmanager, suppress

from coordination.queue.tables.snapshots import COMPLETED, FAILED, STOPPED
from p2p.runner.linux import process_tree, processes
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.snapshots import timing
from p2p.worker.snapshots.activity import Activity
from p2p.worker.snapshots.doubts.evidence import End
from p2p.worker.snapshots.new_work import NewWork
from p2p.worker.snapshots.pausing import Pauser
from p2p.worker.snapshots.places import Places
from p2p.worker.snapshots.restore import Contents, Restore, contents_of
from p2p.worker.snapshots.storing.capture import Capture
from p2p.worker.snapshots.watcher import LOGS_SECONDS, Watcher
from p2p.worker.snapshots.writers import JobWriters
from tests.support.nodes import wait_until
from tests.support.patience import HUNG, patient
from tests.unit.p2p.worker.snapshots.attempt import READS
from tests.unit.p2p.worker.snapshots.real_programs.program import STOPPED_CODE

SPEED = 150  # of the watcher's clock
SHORTEST_DELAY_SECONDS = 0.5
SLOT_SECONDS = 4.0
TRIES_SECONDS = 8.0  # for the scans that notice a change, and the tries before the job is paused


def restored(folder, store, snapshot):
    """Returns the places of a job with ``--output out`` in a new folder, and the contents that were put there."""
    job = LocalJob(id="a", attempt=1, spec=ClaimedSpec({"output_paths": ["out"]}), directory=str(folder))
    for path in (job.work, job.outputs_folder, job.checkpoints_folder):
        path.mkdir(parents=True)
    places = Places(job)
    if snapshot is None:
        return places, Contents()
    contents = contents_of({0: store.tree(snapshot.whole.root)}, 0, store)
    for place in places.all:
        Restore(places, store, folder.name).place(place, contents)
    return places, contents


class WatchedAttempt:
    """Starts from a `snapshot`, or from nothing. `taken` has its own snapshots."""

    def __init__(self, program, number, store, snapshot):
        self._program = program
        self._store = store
        self.number = number
        self.history = program.history(number)
        self.taken = []
        self.now = 0.0
        self._due_at = 0.0
        self._progress = []  # the time of a scan, and the last operation before it
        self._seen = 0  # no later operation can be in a snapshot
        self._most_bytes = 0
        self._places, contents = restored(program.notes / f"a.{number}", store, snapshot)
        writers = JobWriters(self._members, Pauser(self._places.job))
        self._activity = Activity(self._places, writers, started=0.0, borrowed={}, clock=lambda: self.now)
        capture = Capture(self._places, store, lambda size: None)
        self._work = NewWork(self._places.job, self._activity, READS)
        self._watcher = Watcher(
            self._activity,
            capture,
            writers,
            clock=lambda: self.now,
            work=self._work.in_snapshot,
            on_exit=self._work.close,
        )
        self._work.start_from(contents, lambda name: False)
        self._watcher.start_from(contents)

    def _members(self):
        """Cheaper than a scan of all processes on the machine."""
        pids = [self._process.pid]
        for pid in pids:
            pids.extend(processes.children(pid))
        return list(filter(None, map(processes.read_stat, pids)))

    @contextmanager
    def running(self):
        environment = os.environ | {"P2P_ATTEMPT": str(self.number)}
        command, cwd = self._program.command, self._places.job.cwd
        self._places.job.started_ms = round(time.time() * 1000)
        with subprocess.Popen(command, cwd=cwd, env=environment, start_new_session=True) as self._process:
            try:
                wait_until(lambda: self.history.completed() >= 0 or self._process.poll() is not None, every=0.005)
                yield
            finally:
                self._work.close()
                if self._process.returncode is None:
                    self._signal(signal.SIGKILL)

    def watch(self, snapshots, seconds):
        """Continues until it has this many snapshots, and then for some seconds."""
        while len(self.taken) < snapshots:
            self._scan()
        until = self.now + seconds
        while self.now < until:
            self._scan()

    def _scan(self):
        assert self._process.poll() is None, "the program has crashed"
        self._note_progress()
        delay, taken = self._watcher.step(self._due_at - self.now)
        assert not self._watcher.error
        self._most_bytes = max(self._most_bytes, sum(stamp.size for stamp in self._activity.listing.values()))
        is_late = self.completed_at(self.now - self.longest_wait_seconds) > self._seen
        assert not is_late, f"a change has had no snapshot for {self.longest_wait_seconds:.0f} s"
        if taken is not None:
            self.taken.append(taken)
            self._seen = self.history.completed() + 1
            self._due_at = self.now + SLOT_SECONDS
        delay = max(delay, SHORTEST_DELAY_SECONDS)
        time.sleep(delay / SPEED)
        self.now += delay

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

    def state_in(self, snapshot):
        folder = self._program.notes / "restored"
        shutil.rmtree(folder, ignore_errors=True)
        places, _ = restored(folder, self._store, snapshot)
        return self._program.state_of(places.job.cwd / "out")

    # -- ways to end ---------------------------------------------------------------------------------------------------

    def cut_power(self):
        assert self._signal(signal.SIGKILL) == -signal.SIGKILL

    def kill(self):
        assert self._signal(signal.SIGKILL) == -signal.SIGKILL
        self._finish(End(self.now, was_killed=True), FAILED)

    def stop(self):
        self._watcher.before_stop()
        code = self._signal(signal.SIGTERM)
        assert code in (STOPPED_CODE, -signal.SIGTERM)
        self._finish(End(self.now, True, was_killed=code < 0, graceful_from=self.now, is_preempted=True), STOPPED)

    def complete(self):
        """Returns the state of the job's outputs, as the store has them."""
        self._program.ask_to_finish()
        assert self._process.wait(patient(HUNG)) == 0
        folder = self._program.notes / "fetched"
        for entry in self._finish(End(self.now), COMPLETED).outputs.entries:
            path = folder / os.fsdecode(entry.path)
            path.parent.mkdir(parents=True, exist_ok=True)
            if entry.is_file:
                self._store.copy_object(entry._replace(mode=0o600), path)
            else:
                path.mkdir()
        return self._program.state_of(folder / "out")

    def _signal(self, number):
        """Returns the exit code, once all of the program's processes have exited."""

        def has_exited():
            with suppress(ProcessLookupError):  # Python drops a signal that reaches a child just after the fork
                os.killpg(self._process.pid, number)
            return not any(process.alive for process, _ in process_tree.members({self._process.pid: "job"}))

        wait_until(has_exited, every=0.005)
        return self._process.wait()

    def _finish(self, end, ending):
        final = self._watcher.finish(end, ending)
        if final.taken is not None:
            self.taken.append(final.taken)
        return final
