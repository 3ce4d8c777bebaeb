"""The steps of one try to capture a folder, in the order in which they are called. Blocks."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Set
from time import sleep, time_ns
from typing import TypeVar

from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.runner.confinement.behalf import by_node
from p2p.worker.folders.folder_scan import UNKNOWN, Stamp
from p2p.worker.snapshots import timing
from p2p.worker.snapshots.activity import FileActivity
from p2p.worker.snapshots.drafts import tick_ns
from p2p.worker.snapshots.instant.subject import CaptureSubject
from p2p.worker.snapshots.pausing import Pause
from p2p.worker.snapshots.places import Listing
from p2p.worker.snapshots.storing.capture import Capture, UncopiedFiles
from p2p.worker.snapshots.storing.files import SnapshotContents
from p2p.worker.snapshots.storing.mirror import MirrorCopier

T = TypeVar("T")
PINNED = 100  # this many of the newest files are opened at the instant, so the job can replace them during the copy


class InstantReading:
    """One try to capture a folder.

    It adds the copies to `files`, and collects in `changed` the paths whose copies it could not prove. If the caller
    has paused any processes, it must set `pause`.
    """

    def __init__(
        self,
        activity: FileActivity,
        capture: Capture,
        subject: CaptureSubject,
        files: SnapshotContents,
        reservation: UncopiedFiles,
        is_busy: Callable[[bytes], bool],
    ) -> None:
        self._activity = activity
        self._capture = capture
        self._subject = subject
        self._files = files
        self._reservation = reservation
        self._is_busy = is_busy
        self._sources = capture.sources(files)
        self._copier = MirrorCopier(capture.mirror, self._sources, skips_damaged=True)
        self.changed = self._copier.changed
        self.pause = Pause()
        self._at_instant: Listing = {}  # the busy files
        self._sort_files()

    @property
    def too_recent(self) -> Set[bytes]:
        return self._copier.too_recent

    def _sort_files(self) -> None:
        """Each list has the newest file first. A mapped file is busy whatever the guess, because its stamp proves
        nothing."""
        listing, left_out = self._files.listing, self._reservation.left_out
        unknown = [path for path in self._capture.unknown(listing) if path not in left_out]
        self._busy = [path for path in unknown if path in self._activity.mapped or self._is_busy(path)]
        lent = self._reservation.lent.difference(self._busy)
        self._lent = [path for path in unknown if path in lent and listing[path].size >= LARGE_BYTES]
        elsewhere = {*self._busy, *self._lent}
        self._resting = [path for path in unknown if path not in elsewhere]
        self._stored_maps = (self._activity.mapped & listing.keys()).difference(unknown, left_out)
        self._tops = self._list_tops()
        self._capture.mirror.drop(self._capture.mirror.copies.keys() - {*self._busy, *self._resting})

    def _list_tops(self) -> Listing:
        """The directories of the places, which the listing may lack. They matter only if a file can advance."""
        places = self._activity.places
        tops = places.tops() if self._busy else {}
        return {place.prefix: tops[place.prefix] for place in places.all if place.prefix in tops}

    def _act(self, work: Callable[..., T], *arguments: object) -> T:
        writes = self._capture.mirror.folder.path() if self._busy or self._resting else None
        return self._activity.places.job.act(work, *arguments, writes=writes)

    def copy_first(self) -> None:
        """Copies the busy files ahead of the instant. This is the first step of a try without a pause."""
        outlast_tick(self._files.listing)
        self.refresh()
        self._compare_stored_maps()

    def refresh(self) -> None:
        self._act(self._copier.refresh, self._busy)

    def prepare_pause(self, scratch: SnapshotContents) -> None:
        """The last try has refreshed the other copies. Doing that again would miss the moment that was chosen."""
        self._subject.pieces.prepare(scratch)
        self._act(self._copier.refresh, [path for path in self._busy if path not in self._capture.mirror.copies])

    def _compare_stored_maps(self) -> None:
        """A mapped file that the store has is not copied, but is read as often as a busy one."""
        differing = self._capture.differing(self._stored_maps)
        self._capture.distrust(differing)
        self.changed.update(differing)

    def unsteady(self) -> set[bytes]:
        """The busy files whose last two readings have differed."""
        return {path for path in self._busy if not (self._copier.is_steady(path) or path in self._files.skipped)}

    def choose_again(self) -> None:
        """The files have been scanned again, because a pause has begun or the copies took long."""
        self._files.listing = self._subject.choose()
        self._sort_files()
        outlast_tick(self._files.listing)

    def advance_busy(self) -> None:
        """In place of `choose_again`, takes only the present stamps of the busy files."""
        stamps = self._act(self._sources.present_stamps, self._busy)
        self._files.listing = self._files.listing | stamps
        outlast_tick(stamps)

    def find_instant(self, scratch: SnapshotContents) -> None:
        """Reads the changes to the busy files until there are no more, and puts their final stamps into the listing."""
        pieces = self._subject.pieces
        if not self.pause.pids:
            self.changed.update(self.unsteady())
        self._act(self._sources.pin, [*self._busy[:PINNED], *self._resting[:PINNED]])
        with pieces.reading(scratch):
            self._at_instant = self._act(self._copier.catch_up, self._busy)
            self.changed.update(pieces.changed())
        self._files.listing = self._files.listing | self._at_instant

    def scan_again(self) -> None:
        """Lists the folder again, and notes the paths that have changed.

        A file that is the same in both scans was also the same at the instant between them.
        """
        listed, again = self._activity.listing, self._activity.list_files()
        for path in listed.keys() | again.keys():
            before, now = listed.get(path, UNKNOWN), again.get(path, UNKNOWN)
            if now == before or not self._matters(path, now):
                continue
            if not (path in self._at_instant and now.inode == before.inode and self._subject.may_advance(path, now)):
                self.changed.add(path)
        advanced = [path for path, stamp in self._at_instant.items() if stamp != listed[path]]
        if advanced and self._list_tops() != self._tops:  # a file that neither scan has seen may have existed
            self.changed.update(advanced)

    def _matters(self, path: bytes, now: Stamp) -> bool:
        is_lacking = path in self._reservation.left_out or path in self._files.skipped
        return not (is_lacking or self._subject.ignores(path, now))

    def copy_urgent(self, whole: Set[bytes]) -> None:
        """Reads what the job is about to change, and all of the busy files in `whole`. A pause lasts until then."""
        self._act(self._copy_urgent, whole)

    def _copy_urgent(self, whole: Set[bytes]) -> None:
        listing = self._files.listing
        self.changed.update(self._sources.read_links())
        self.changed.update(self._sources.open_lent(self._lent))
        self._copier.confirm_hot(self._busy, self._is_unwritable)
        self._copier.copy_resting(path for path in self._resting[:PINNED] if listing[path].size < LARGE_BYTES)
        self._copier.confirm_rest((path for path in self._busy if path in whole), self._is_unwritable)

    def _is_unwritable(self, path: bytes) -> bool:
        """Whether no write can have escaped the file's stamp since the instant, as one through a memory map does."""
        if path not in self._activity.mapped:
            return True
        mappers = self._activity.mappers.get(path, set()) | self._activity.hiding_maps
        return bool(mappers) and mappers <= self.pause.pids and by_node(self.pause.is_on)

    def copy_rest(self) -> None:
        self._act(self._copier.confirm_rest, self._busy, self._is_unwritable)
        self._compare_stored_maps()
        self._act(self._copier.copy_resting, self._resting)

    def collect(self, phrase: str) -> None:
        """Hashes the copies. The `phrase` describes the files that have `changed`. Raises BadTree and Changed."""
        files = self._files
        files.grown |= self._copier.grown
        files.flaws = dict.fromkeys(_deepest(self.changed), phrase) | self._reservation.left_out
        self._capture.collect(files)


def _deepest(paths: Collection[bytes]) -> Iterable[bytes]:
    """A change in a directory changes the directory too."""
    parents = {path.rpartition(b"/")[0] for path in paths}
    return (path for path in paths if path not in parents)


def outlast_tick(listing: Listing) -> None:
    """Waits until another write would give any of these files another timestamp."""
    newest_ns = max((stamp.ctime_ns for stamp in listing.values()), default=0)
    left_ns = tick_ns(newest_ns) - max(time_ns() - newest_ns, 0)
    sleep(max(left_ns / 1e9, timing.TICK_SECONDS))  # a file server has a clock of its own
