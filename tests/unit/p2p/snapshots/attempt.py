"""A watcher on real files with a simulated clock, and programs whose every write happens at a simulated time."""

from __future__ import annotations

import os
import shutil
import time
from contextlib import contextmanager

from coordination.queue.tables.snapshots import FAILED
from p2p.filestore.storing.store import Store
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.capture import SnapshotWatcher
from p2p.snapshots.doubts.evidence import ProcessEnd
from p2p.snapshots.earlier_work.tracker import Watches
from p2p.snapshots.first_access import FirstAccess
from p2p.snapshots.listing.places import SnapshotPlaces
from p2p.snapshots.new_work import NewWork
from p2p.snapshots.pausing import Pause
from p2p.snapshots.restore import Restore
from p2p.snapshots.restored import contents_of
from p2p.snapshots.storing.into_store import Capture
from p2p.worker.attempt.job_spec import ClaimedSpec
from p2p.worker.attempt.local_job import LocalJob

START = 4e9  # later than any real timestamp, so the times that `Attempt` gives its files count
SLOT_SECONDS = 8.0
WATCHES = Watches()
PID = 1  # of the only process
READS = FirstAccess()  # one for all attempts, as on a node


def read(folder):
    """Return the files and links below a folder, by path."""
    found = (path for path in folder.rglob("*") if path.is_file() or path.is_symlink())
    return {
        str(path.relative_to(folder)): os.fsencode(f"-> {path.readlink()}") if path.is_symlink() else path.read_bytes()
        for path in found
    }


def next_tick(folder):
    """Return when a file that is created gets a later real timestamp than every change so far."""
    probe, now_ns = folder / "tick", time.time_ns()
    while True:
        probe.touch()
        created_ns = probe.stat().st_ctime_ns
        probe.unlink()
        if created_ns > now_ns:
            return


class Attempt:
    """A job with ``--output out``. Its program is a generator that writes through this object and yields pauses."""

    received = None

    def __init__(self, folder, number=1, store=None, start=START, **description):
        description = {"output_paths": ["out"], **description}
        self.job = LocalJob(
            id="a", attempt=number, spec=ClaimedSpec(description), directory=str(folder / f"a.{number}")
        )
        for path in (self.job.work, self.job.outputs_folder, self.job.checkpoints_folder):
            path.mkdir(parents=True)
        self.folder, self.out, self.store = folder, self.job.cwd / "out", store or Store(folder / "store")
        self.now, self.opened, self.is_paused, self.pauses = start, set(), False, 0
        self.mapped, self.pause_obstacle, self.running_stages = set(), "", {}
        self.places, self.job.started_ms, self._start = SnapshotPlaces(self.job), 1, start
        self.watch()
        self.snapshots = []
        self._program, self._resumes_at, self._look_at, self._due_at = iter(()), self.now, self.now + 1, self.now

    def watch(self, is_adopted=False):
        """Start the node's side, or start it again as after a restart of the node."""
        clocks = dict.fromkeys(("clock", "wall_clock"), lambda: self.now)
        activity = FileActivity(self.places, self, started=self._start, borrowed={}, is_adopted=is_adopted, **clocks)
        capture = Capture(self.places, self.store, lambda size: None)
        self.new_work = NewWork(self.job, activity, READS, capture.uploaded)
        self.watcher = SnapshotWatcher(
            activity,
            capture,
            self,
            clock=clocks["clock"],
            work=self.new_work.in_snapshot,
            on_exit=self.new_work.close,
            received=self.received,
            watches=WATCHES,
        )

    # -- as `JobWriters` -----------------------------------------------------------------------------------------------

    def at_present(self):
        return self

    def open_files(self, places):
        return {b"declared/out/" + name.encode(): False for name in self.opened}

    def mapped_files(self, listing):
        return {b"declared/out/" + name.encode(): {PID} for name in self.mapped}

    def hiding_maps(self):
        return set()

    def stages(self):
        return list(self.running_stages.values())

    def processes(self):
        return []

    def holders(self, listing):
        return set()

    @contextmanager
    def paused(self, processes=None, known=()):
        if self.pause_obstacle:
            yield Pause(obstacle=self.pause_obstacle)
            return
        self.is_paused, self.pauses = True, self.pauses + 1
        try:
            yield Pause(frozenset([PID]), checks=[lambda: self.is_paused])
        finally:
            self.is_paused = False

    # -- what a program does -------------------------------------------------------------------------------------------

    def _touch(self, path):
        os.utime(path, (self.now, self.now), follow_symlinks=False)

    def write(self, name, data, mode="wb"):
        path = self.out / name
        for parent in reversed(path.parents):
            if not parent.exists():
                parent.mkdir()
                self._touch(parent)
        is_new = not path.exists()
        with path.open(mode) as file:
            file.write(data)
        if is_new:
            self._touch(path.parent)
        self._touch(path)

    def write_slowly(self, name, data, seconds):
        self.opened.add(name)
        self.write(name, b"")
        for half in (data[: len(data) // 2], data[len(data) // 2 :]):
            yield seconds / 2
            self.write(name, half, "ab")
        self.opened.remove(name)

    def rename(self, name, to):
        (self.out / name).replace(self.out / to)
        self._touch(self.out / to)
        self._touch((self.out / to).parent)

    def delete(self, name):
        path = self.out / name
        shutil.rmtree(path) if path.is_dir() else path.unlink(missing_ok=True)

    # -- time ----------------------------------------------------------------------------------------------------------

    def start(self, program):
        self._program, self._resumes_at = program, self.now

    def advance(self, seconds):
        """Run the program without the watcher."""
        until = self.now + seconds
        while self._resumes_at <= until and not self.is_paused:
            self.now = max(self._resumes_at, self.now)
            self._resumes_at = self.now + next(self._program, 1e6)
        self.now = until

    def run(self, seconds):
        """Run the program and the watcher, scheduled as `JobSnapshots` does."""
        until = self.now + seconds
        while self._look_at <= until:
            self.advance(max(self._look_at - self.now, 0))
            delay, taken = self.watcher.step(self._due_at - self.now)
            if taken is not None:
                self.snapshots.append(taken)
                self._due_at = taken.at + SLOT_SECONDS - taken.at % SLOT_SECONDS
            self._look_at = self.now + delay
        self.advance(max(until - self.now, 0))

    def end(self, ending=FAILED, **how):
        self.opened.clear()
        final = self.watcher.finish(ProcessEnd(self.now, **how), ending)
        if final.taken is not None and not final.is_passed_over:
            self.snapshots.append(final.taken)
        return final

    def next_attempt(self, taken=None):
        """Return a new attempt restored from a snapshot, by default the one that the queue would choose."""
        number = len(list(self.folder.glob("a.*"))) + 1
        attempt = Attempt(self.folder, number, self.store, self.now + 1, **vars(self.job.spec))
        attempt.restore(taken or self.snapshots[-1])
        return attempt

    def restore(self, taken):
        self.contents = contents = contents_of({0: self.store.tree(taken.snapshot.whole.root)}, 0, self.store)
        restore = Restore(self.places, self.store, self.job.folder.name)
        for place in self.places.all:
            restore.place(place, contents)
        restore.set_statuses(contents)
        self.new_work.start_from(contents, lambda name: name == "metrics.csv")
        self.watcher.start_from(contents)
