"""The part of an edition that is read in pieces: growing files and databases. Blocks.

They prove their own states while they are read, so they may change during the rest of the capture.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Set
from contextlib import contextmanager

from p2p.features.components.delivery.cutting import Cutter, LastCut
from p2p.features.components.delivery.growing_files import GrowingFile
from p2p.features.components.delivery.source_files import SourceFiles
from p2p.features.components.sqlite.committed import DatabaseLocked
from p2p.snapshots import timing
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.instant import Pieces, Postponed
from p2p.snapshots.listing.places import user_path
from p2p.snapshots.storing.files import ChangedSinceListing, SnapshotContents
from p2p.snapshots.storing.into_store import Capture
from p2p.snapshots.storing.mirror import CATCH_UP_ROUNDS

LOCKED = "stays locked and has no journal, as with locking_mode=EXCLUSIVE and journal_mode=OFF or MEMORY"


class Streams(Pieces):
    """Reads the growing files and databases of a folder during a capture. Its attributes describe the current try."""

    def __init__(self, activity: FileActivity, files: SourceFiles, capture: Capture) -> None:
        self._activity = activity
        self._files = files
        self._capture = capture
        self._changed: set[bytes] = set()
        self.is_final = False  # the job has completed
        self.paths: set[bytes] = set()
        self.listed_ns = 0  # the last change that the listing shows
        self.cuts: dict[bytes, LastCut] = {}
        self.has_new_rows = False
        self.unread: dict[bytes, str] = {}  # the files that no further try would help, each with the reason
        self._locked: dict[bytes, float] = {}  # the databases that every try has found locked, and since when

    def choose(self, paths: Iterable[bytes]) -> set[bytes]:
        """Returns those of the paths that are read in pieces."""
        stamps = self._activity.listing.values()
        self.listed_ns = max((stamp.ctime_ns for stamp in stamps if not stamp.is_directory), default=0)
        self.paths = self._activity.places.job.act(set[bytes], filter(self._files.is_read_in_pieces, paths))
        return self.paths

    @contextmanager
    def reading(self, scratch: SnapshotContents) -> Iterator[None]:
        """Raises Postponed while a lock may be that of a transaction. A pause would not end it."""
        self._activity.places.job.act(self._read, Cutter(self._capture.store, scratch, self._capture.make_room))
        for path, since in self._locked.items():
            if self._activity.looked - since < timing.FIRST_QUIET_SECONDS:
                raise Postponed(f"{user_path(path)} is locked")
        databases = filter(self._files.is_database, self.cuts)
        self.has_new_rows = any(self.cuts[path] != self._files.cuts.get(path) for path in databases)
        yield

    def _read(self, cutter: Cutter) -> None:
        """A file that turns out not to start with its last version is read again from its start."""
        self._read_all(cutter, edited=set())
        if edited := {path for path in self._changed if not self._files.is_database(path)}:
            self._read_all(cutter, edited)

    def _read_all(self, cutter: Cutter, edited: Set[bytes]) -> None:
        were_locked = self._locked
        self.cuts, self._changed, self.unread, self._locked = {}, set(), {}, {}
        growing: dict[bytes, GrowingFile] = {}
        for path in sorted(self.paths):
            with self._noting_problem(path):
                try:
                    cut = self._files.read(path, cutter, is_final=self.is_final, is_edited=path in edited)
                except DatabaseLocked:
                    self._locked[path], self.unread[path] = were_locked.get(path, self._activity.looked), LOCKED
                    continue
                if self._files.is_database(path):
                    self.cuts[path] = cut
                else:
                    location = self._activity.places.locate(path)
                    growing[path] = GrowingFile(location, cut, is_proven=cut is self._files.cuts.get(path))
        self._catch_up(growing)
        for path in growing.keys() - self._changed - self.unread.keys():
            with self._noting_problem(path):
                self.cuts[path] = growing[path].finish(cutter)

    def _catch_up(self, growing: Mapping[bytes, GrowingFile]) -> None:
        for _ in range(CATCH_UP_ROUNDS):
            moving = set()
            for path in growing.keys() - self._changed - self.unread.keys():
                with self._noting_problem(path):
                    if growing[path].catch_up():
                        moving.add(path)
            if not moving:
                return
        self._changed |= moving

    @contextmanager
    def _noting_problem(self, path: bytes) -> Iterator[None]:
        try:
            yield
        except ChangedSinceListing:
            self._changed.add(path)
        except OSError as error:
            if self.is_final:
                raise
            self.unread[path] = f"cannot be stored: {error.strerror or error}"

    def changed(self) -> set[bytes]:
        return self._changed

    def add_to(self, files: SnapshotContents, scratch: SnapshotContents) -> None:
        files.sources |= scratch.sources
