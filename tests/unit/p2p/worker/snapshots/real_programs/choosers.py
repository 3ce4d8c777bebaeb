"""Savers that find their last save by its metadata, and not by its name or content. See `savers`."""

from __future__ import annotations

import os
import stat
import time
from pathlib import Path

from tests.unit.p2p.worker.snapshots.real_programs.savers import Saver, number_in
from tests.unit.p2p.worker.snapshots.real_programs.states import mode_of

CLOCK_REALTIME_COARSE = 5  # no file that changes later gets an earlier time than this clock shows
LONG_AGO_NS = 10**18


class Checkpoints(Saver):
    """Keeps its newest numbered checkpoints, each of which is a file or a folder with one file."""

    @property
    def has_folders(self):
        return self.variant.endswith("folder")

    def file_of(self, checkpoint):
        return f"{checkpoint}/{Path(self.other).name}" if self.has_folders else checkpoint

    def write(self, checkpoint, step):
        assert not Path(self.numbered(step)).exists(), "it has resumed from an old checkpoint"
        previous = self.disk.read(self.file_of(self.numbered(step - 1)))
        self.disk.delete(checkpoint)
        if self.has_folders:
            self.disk.make_folder(checkpoint)
        self.disk.save(self.file_of(checkpoint), self.data(step, self.file_bytes, previous))

    def step_in(self, checkpoint):
        return number_in(self.disk.load(self.file_of(checkpoint)))


class ByTime(Checkpoints):
    """Resumes from the checkpoint with the latest time of one kind. The other times are in other orders."""

    VARIANTS = ("mtime of a file", "ctime of a file", "atime of a file", "mtime of a folder", "ctime of a folder")

    def _time(self, number):
        return getattr(Path(self.numbered(number)).stat(), f"st_{self.variant.split()[0]}_ns")

    def recover(self):
        if not self.numbers():
            return 0
        done = self.step_in(self.numbered(max(self.numbers(), key=self._time)))
        self._tidy(done)
        return done

    def step(self, step):
        newest_ns = max(map(self._time, self.numbers()), default=0)
        while time.clock_gettime_ns(CLOCK_REALTIME_COARSE) <= newest_ns:
            time.sleep(0.001)
        draft = self.draft(self.numbered(step))
        self.write(draft, step)
        if not self.variant.startswith("mtime"):
            self.disk.set_mtime(draft, LONG_AGO_NS - step * 10**9)
        self.disk.rename(draft, self.numbered(step))
        self._tidy(step)

    def _tidy(self, step):
        if not self.variant.startswith("ctime"):
            self.disk.chmod(self.numbered(step - 1), 0o711)
        if Path(oldest := self.numbered(step - self.kept - 2)).exists():
            self.disk.rename(oldest, self.counter)  # deleting its file would make a folder the newest
        self.disk.delete(self.counter)


class ByMode(Checkpoints):
    """Marks a finished checkpoint with its mode, and deletes the others when it starts."""

    VARIANTS = ("read-only file", "executable file", "read-only folder")

    def _is_finished(self, number):
        mode = mode_of(self.numbered(number))
        return bool(mode & stat.S_IXUSR) if self.variant == "executable file" else not mode & stat.S_IWUSR

    def recover(self):
        finished = list(filter(self._is_finished, self.numbers()))
        done = self.step_in(self.numbered(finished[-1])) if finished else 0
        for number in self.numbers():
            if number not in finished or number < done - self.kept:
                self._delete(number)
        return done

    def step(self, step):
        self.write(self.numbered(step), step)
        self.disk.chmod(
            self.numbered(step), {"read-only file": 0o444, "executable file": 0o750}.get(self.variant, 0o550)
        )
        self._delete(step - self.kept - 1)

    def _delete(self, number):
        if self.has_folders:
            self.disk.chmod(self.numbered(number), 0o700)
        self.disk.delete(self.numbered(number))


class ByLink(Checkpoints):
    """Replaces a link to its last complete checkpoint."""

    VARIANTS = ("symbolic link to a file", "symbolic link to a folder", "hard link to a file")

    def recover(self):
        done = 0
        if os.path.lexists(self.counter):
            [done] = [number for number in self.numbers() if Path(self.numbered(number)).samefile(self.counter)]
        self.disk.delete(self.draft(self.counter))
        self.disk.delete(self.numbered(done + 1))
        self.disk.delete(self.numbered(done - self.kept))
        return done

    def step(self, step):
        checkpoint, link = self.numbered(step), self.draft(self.counter)
        self.write(checkpoint, step)
        if self.variant.startswith("hard"):
            self.disk.hard_link(link, checkpoint)
        else:
            self.disk.symlink(link, Path(checkpoint).name)
        self.disk.rename(link, self.counter)
        self.disk.delete(self.numbered(step - self.kept))
