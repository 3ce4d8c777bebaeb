"""The part of an edition that is read in pieces: growing files and databases. Blocks.

Each of them proves its own state while it is read, so it may change during the rest of the capture.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from p2p.features.components.delivery.cutting import Cut, Cutter
from p2p.features.components.delivery.source_files import SourceFiles
from p2p.features.components.sqlite.committed import Locked
from p2p.worker.snapshots import timing
from p2p.worker.snapshots.activity import Activity
from p2p.worker.snapshots.instant.subject import Pieces, Postponed
from p2p.worker.snapshots.places import user_path
from p2p.worker.snapshots.storing.capture import Capture
from p2p.worker.snapshots.storing.files import Changed, Files


class Streams(Pieces):
    """Its attributes describe the current try."""

    def __init__(self, activity: Activity, files: SourceFiles, capture: Capture) -> None:
        self._activity = activity
        self._files = files
        self._capture = capture
        self._changed: set[bytes] = set()
        self.is_final = False  # the job has completed
        self.paths: set[bytes] = set()
        self.listed_ns = 0  # the last change that the listing shows
        self.cuts: dict[bytes, Cut] = {}
        self.has_new_rows = False
        self.locked: dict[bytes, float] = {}  # the databases that every try has found locked, and since when

    def choose(self, paths: Iterable[bytes]) -> set[bytes]:
        """Returns those of the paths that are read in pieces."""
        stamps = self._activity.listing.values()
        self.listed_ns = max((stamp.ctime_ns for stamp in stamps if not stamp.is_directory), default=0)
        self.paths = self._activity.places.job.act(set[bytes], filter(self._files.is_read_in_pieces, paths))
        return self.paths

    @contextmanager
    def reading(self, scratch: Files) -> Iterator[None]:
        """Raises Postponed while a lock may be that of a transaction. A pause would not end it."""
        self._activity.places.job.act(self._read, Cutter(self._capture.store, scratch, self._capture.make_room))
        for path, since in self.locked.items():
            if self._activity.looked - since < timing.FIRST_QUIET_SECONDS:
                raise Postponed(f"{user_path(path)} is locked")
        databases = filter(self._files.is_database, self.cuts)
        self.has_new_rows = any(self.cuts[path] != self._files.cuts.get(path) for path in databases)
        yield

    def _read(self, cutter: Cutter) -> None:
        were_locked = self.locked
        self.cuts, self._changed, self.locked = {}, set(), {}
        for path in sorted(self.paths):
            try:
                self.cuts[path] = self._files.read(path, cutter, is_final=self.is_final)
            except Changed:
                self._changed.add(path)
            except Locked:
                self.locked[path] = were_locked.get(path, self._activity.looked)

    def changed(self) -> set[bytes]:
        return self._changed

    def add_to(self, files: Files, scratch: Files) -> None:
        files.sources |= scratch.sources
