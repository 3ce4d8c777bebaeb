"""Observes the changes to a job's files between scans, and collects the evidence for `doubts`. Blocks.

Times are monotonic seconds. The time of a change comes from the file's timestamps, so it is finer than the scan
interval.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Set
from dataclasses import dataclass

from p2p.job_folder.folder_scan import Stamp
from p2p.snapshots import formats, names
from p2p.snapshots.doubts.evidence import ProcessEnd, SaveEvidence, Stop
from p2p.snapshots.doubts.open_files import Opened, OpenFiles
from p2p.snapshots.doubts.rhythm import PathChange, SaveRhythm
from p2p.snapshots.drafts import EarlierState, StateVersion
from p2p.snapshots.growth import Growth
from p2p.snapshots.listing.places import Listing, SnapshotPlaces
from p2p.snapshots.names import is_weights
from p2p.snapshots.writers import JobWriters, Stage, shows_first_mapped_write
from p2p.transfer.tree import Entry

Borrowed = Mapping[bytes, tuple[int, int]]  # size and modification time, by path


@dataclass(slots=True)
class Period:
    """A time during which the files were settled and did not change, apart from logs, streams and status files."""

    since: float
    until: float
    is_open: bool = True


class FileActivity:
    """The changes to one attempt's files, as successive scans find them.

    `borrowed` are the files that a gang member got from the other members. They count as its own once it changes them.
    `is_adopted` means that the node has restarted since the attempt started, and has forgotten what it had seen.
    """

    def __init__(
        self,
        places: SnapshotPlaces,
        writers: JobWriters,
        *,
        started: float,
        borrowed: Borrowed,
        is_adopted: bool = False,
        clock: Callable[[], float] = time.monotonic,
        wall_clock: Callable[[], float] = time.time,
    ) -> None:
        self.places, self._writers, self._borrowed = places, writers, borrowed
        self._clock, self._wall_clock = clock, wall_clock
        self.rhythm = SaveRhythm(started, is_followed=bool(places.job.spec.followed))
        self.growth, self.is_adopted = Growth(places), is_adopted
        self._earlier = EarlierState(places, self.growth)
        # The folders that a job follows cannot be turned back with the rest.
        self._may_leave_out_drafts = places.is_whole_job and not places.job.spec.follows
        self._steady: set[bytes] = set()  # the sequences whose files had the same size in two successive snapshots
        self.listing: Listing = {}
        self._tops: Listing = {}
        self.at_start: Listing = {}  # before the job started; unknown if it `is_adopted`
        self._base: Listing = {}  # of the last snapshot
        self.looked = started  # when the last scan started
        self.changed_at = -math.inf  # when a scan last found changes other than in logs
        self.has_minor_changes = False  # since the last snapshot: in logs, metrics or mapped files
        self.period = Period(started, started)
        self.open: dict[bytes, bool] = {}  # for writing at the last check, each with whether only for appending
        self.stages: list[Stage] = []  # that ran then
        self._checked: Listing | None = None
        self.checked_at = -math.inf  # `looked` at that check
        self.open_files = OpenFiles()
        self.mapped: set[bytes] = set()  # for writing since the last snapshot, so that their stamps prove nothing
        self.mappers: dict[bytes, set[int]] = {}  # the pids that had each file mapped at the last check
        self.hiding_maps: set[int] = set()  # the pids that may have had any written file mapped then
        self._maybe_mapped: set[bytes] = set()  # those files
        self._temporary: set[bytes] = set()
        self._stop: Stop | None = None

    def accept_present(self, restored: Mapping[bytes, Entry] = {}) -> None:
        """Lists the files without judging them: before the job starts, or when it has completed."""
        self.listing = self._base = self.list_files()
        self._earlier.remember(self.listing, restored)

    def list_files(self) -> Listing:
        listing = self.places.list()
        for path, version in self._borrowed.items():
            stamp = listing.get(path)
            if stamp is not None and (stamp.size, stamp.mtime_ns) == version:
                del listing[path]
        return listing

    def look(self, *, is_due: bool = True, latest: float = math.inf) -> None:
        """Scans for changes, which are dated no later than `latest`."""
        began, began_ns, before = self._clock(), round(self._wall_clock() * 1e9), self.listing
        self.listing = self.list_files()
        if self.listing != before:
            self._note_changes(before, min(self._clock(), latest), is_due=is_due)
        if self._may_leave_out_drafts and self._temporary <= self._base.keys():
            self._earlier.note_scan(self.listing, self._tops, began_ns)
        self.looked = began
        if self.rhythm.pending_saves(self.open_files.streams):
            self.period.is_open = False
        elif self.period.is_open:
            self.period.until = min(began, latest)

    def _note_changes(self, before: Listing, now: float, *, is_due: bool) -> None:
        self._tops = self.places.tops()
        self._earlier.note_deletions(before, self.listing)
        vanished = self._vanished(before)
        changes: list[PathChange] = self.places.job.act(list, self._changes(before, vanished, now))
        self.rhythm.note(changes, looked=self.looked, now=now, is_due=is_due)
        for path in vanished:
            self.rhythm.forget(path)
        if changes:
            self.changed_at = now
        added = filter(names.is_temporary, self.listing.keys() - before.keys())
        self._temporary.update(path for path in added if not self.places.is_spelled_out(path))
        self._temporary &= self.listing.keys()

    def _vanished(self, before: Listing) -> set[bytes]:
        """The files that have vanished before any snapshot had them, without those that seem to be earlier saves."""
        gone = before.keys() - self.listing.keys()
        renamed = set(names.beside_finished(list(filter(names.is_temporary, gone)), self.listing))
        temporary = set()
        for path in sorted(gone):  # a directory precedes its contents
            self.growth.forget(path)
            if names.is_random(path) or names.parent_of(path) in renamed:
                renamed.add(path)
            is_numbered = names.is_numbered(path) or names.parent_of(path) in gone
            is_saved = before[path].is_directory or is_weights(path) or is_numbered
            if path not in self._base and (path in renamed or not is_saved):
                temporary.add(path)
        return temporary

    def _changes(self, before: Listing, temporary: set[bytes], now: float) -> Iterator[PathChange]:
        offset = self._clock() - self._wall_clock()
        for path, stamp in self.listing.items():
            old = before.get(path)
            if old == stamp or (old and old.is_directory and stamp.is_directory and old.inode == stamp.inode):
                continue
            has_grown = stamp.is_file and self.growth.note(path, old, stamp, self.looked)
            if has_grown and self.growth.is_log(path):
                self.has_minor_changes = True
                if old is not None:
                    self.rhythm.forget(path)
                continue
            at = min(max(max(stamp.ctime_ns, stamp.mtime_ns) / 1e9 + offset, self.looked), now)
            is_rewritten = old is not None and not has_grown and old.mtime_ns != stamp.mtime_ns
            yield PathChange(path, at, stamp.is_directory, is_rewritten and self.rhythm.has_changed(path))
        for path in before.keys() - self.listing.keys() - temporary:
            yield PathChange(path, now, before[path].is_directory, self.rhythm.has_changed(path))

    def written_at(self, stamp: Stamp) -> float:
        return stamp.mtime_ns / 1e9 + self._clock() - self._wall_clock()

    def check_writers(self) -> None:
        """Finds the files of the last scan that are open or mapped for writing, once for each scan."""
        if self._checked is self.listing:
            return
        self._checked, self.checked_at = self.listing, self.looked
        writers = self._writers.at_present()
        found, self.stages = writers.open_files(self.places), writers.stages()
        mappers = writers.mapped_files(self.listing)
        self.mappers = {path: pids for path, pids in mappers.items() if self._may_be_written(path)}
        self.hiding_maps = writers.hiding_maps()
        self._maybe_mapped = self._written_files() if self.hiding_maps else set()
        self.mapped.update(self.mappers, self._maybe_mapped)
        self.open = {path: found[path] for path in found if path in self.listing and self.listing[path].is_file}
        self.open |= dict.fromkeys(self.mappers, False)
        for path, appends in self.open.items():
            if appends and not is_weights(path):
                self.growth.note_appending(path)
        now, were_saving = self._clock(), self.open_files.saving
        files = ((path, self._opened(path)) for path in self.open if not self.growth.is_log(path))
        self.open_files.note(self.places.job.act(dict[bytes, Opened], files) if self.open else {}, now)
        # Closing a file is a step of its save, though it changes no timestamp.
        closed = (were_saving.keys() - self.open.keys()) & self.listing.keys()
        self.rhythm.touch((path for path in closed if self.listing[path].size == were_saving[path]), now)

    def _written_files(self) -> set[bytes]:
        return {path for path, stamp in self.listing.items() if stamp.is_file and self.at_start.get(path) != stamp}

    def _may_be_written(self, mapped: bytes) -> bool:
        """Programs often map a large data set for writing, and only read it."""
        is_untouched = self.at_start.get(mapped) == self.listing[mapped]
        return not (is_untouched and self.places.job.act(shows_first_mapped_write, self.places.locate(mapped)))

    def forget_unmapped(self) -> None:
        """The last snapshot has what the mapped files held at the last check."""
        self.mapped = {*self.mappers, *self._maybe_mapped}

    def _opened(self, path: bytes) -> Opened:
        stays_open = formats.stays_open(self.places.locate(path))
        return Opened(self.listing[path].size, path in self.mappers, stays_open)

    def before_stop(self) -> None:
        self.look()
        self.check_writers()
        was_settled = self.rhythm.is_settled(self.looked, self.open_files.streams)
        self._stop = Stop(self.looked, was_settled, list(self.open_files.saving), self.listing.keys())

    def evidence(self, scan_seconds: float = 0.0, end: ProcessEnd | None = None) -> SaveEvidence:
        return SaveEvidence(
            now=self.looked if end is None else end.at,
            listing=self.listing,
            previous=self._base,
            tops=self._tops,
            rhythm=self.rhythm,
            growth=self.growth,
            open_files=self.open_files,
            checked_scan_at=self.checked_at,
            temporary=self._temporary,
            steady=self._steady,
            scan_seconds=scan_seconds,
            stop=self._stop,
            end=end,
            caches=self.places.caches(self.listing),
        )

    def changed_files(self) -> Listing:
        """Those that may differ from the last snapshot."""
        files = ((path, stamp) for path, stamp in self.listing.items() if stamp.is_file)
        return {path: stamp for path, stamp in files if self._base.get(path) != stamp or path in self.mapped}

    def before_drafts(self, drafts: Set[bytes]) -> StateVersion | None:
        """See `EarlierState.before`. Nothing shows whether a mapped file has changed since, but SQLite's index
        of its write-ahead log does not matter, because it is rebuilt."""
        indexes = {path for path in self.mapped if path.endswith(b"-shm") and path[:-4] + b"-wal" in self.listing}
        if not (drafts and self._may_leave_out_drafts) or not self.mapped - indexes <= drafts:
            return None
        return self._earlier.before(drafts, self.listing, self._tops)

    def forget_earlier(self) -> None:
        """The files no longer hold the state that `before_drafts` has returned."""
        self._earlier.forget()

    def taken(self, listing: Listing, *, is_doubtful: bool, entries: Mapping[bytes, Entry] | None = None) -> Period:
        """Notes that a state has become a snapshot, and returns the period in which it is current. The next scan finds
        any drafts again, so one that stays gets into a later snapshot. Only a proven state has `entries`."""
        for path in self.listing.keys() - listing.keys():
            self.rhythm.forget(path)
        self._note_steady([path for path in self.rhythm.paths() if path in listing])
        if is_doubtful:
            self.period = Period(self.looked, self.looked)
        elif not self.period.is_open:
            saves = self.rhythm.pending_saves(self.open_files.streams)
            self.period = Period(max((sequence.settles_at for sequence in saves), default=self.looked), self.looked)
        self.listing = self._base = listing
        if entries is not None:
            self._earlier.remember(listing, entries)
        self.has_minor_changes = False
        self.forget_unmapped()
        self.open_files.note_snapshot(self.rhythm.changed)
        self.rhythm.taken()
        return self.period

    def _note_steady(self, changed: Collection[bytes]) -> None:
        if changed:
            sizes = {(names.sequence_of(path), stamp.size) for path, stamp in self._base.items()}
            alike = sizes & {(names.sequence_of(path), self.listing[path].size) for path in changed}
            self._steady |= {
                sequence for sequence, size in alike if size >= formats.FEW_BYTES
            } - self.rhythm.status_files()
