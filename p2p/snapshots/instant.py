"""Captures a folder as it was at one instant, for snapshots and for the editions of followed folders alike. Blocks.

**Every captured file is as it was at one and the same instant.** Files that are copied one after another from a running
program could form a state that never existed, such as new weights beside an old step counter. The program would then
resume from that state without an error, and give a wrong result.

`Instants.captured` makes one try, whose steps are the methods of `InstantReading`:

1. It lists the folder, and copies the *busy* files, which are expected to change.
2. It lists the folder again. Whatever both scans have found existed at the instant between them.
3. It reads the files, and each must prove that it is still as it was at that instant (`storing.mirror`).
4. It hashes the copies, so that the caller can put them into the store (`storing.into_store`).

The first tries leave the job alone. After them, the processes that seem to write are paused around the instant
(`pausing`). A pause only makes the files hold still. The proof is the same with and without it.

Three guesses decide whether a try succeeds and how long a pause takes, but never what is captured: which files are busy
(`Instants._is_busy`), which chunks are read first (`FileCopy.hot_chunks`), and which processes are paused
(`PauseChoice.processes`).
"""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterable, Iterator, Set
from contextlib import ExitStack, contextmanager, suppress
from enum import IntEnum
from pathlib import Path
from time import sleep, time_ns
from typing import NamedTuple, TypeVar

from p2p.filestore.storing.loans import LARGE_BYTES
from p2p.job_folder.folder_scan import UNKNOWN, Stamp
from p2p.runner.confinement.behalf import by_node
from p2p.runner.linux.processes import Stat
from p2p.snapshots import timing
from p2p.snapshots.activity import FileActivity
from p2p.snapshots.drafts import tick_ns
from p2p.snapshots.listing.places import Listing, user_path
from p2p.snapshots.pace import Budget
from p2p.snapshots.pausing import LIMIT_SECONDS, Pause
from p2p.snapshots.storing.files import ChangedSinceListing, SnapshotContents
from p2p.snapshots.storing.into_store import Capture, UncopiedFiles
from p2p.snapshots.storing.mirror import MirrorCopier
from p2p.snapshots.writers import JobWriters

PAUSE_AGAIN_SECONDS = 0.2
SLOW_SCAN_SECONDS = LIMIT_SECONDS / 4  # two such scans and their judgement would use up a pause
KEEP_SECONDS = 30.0  # the copies of a failed try take space, so they wait only this long for the next

T = TypeVar("T")
PINNED = 100  # this many of the newest files are opened at the instant, so the job can replace them during the copy

TRIES_UNPAUSED = 2  # at least
UNPAUSED_SECONDS = 2.0  # at least, from the first failed try to the last
TRIES_PAUSED = 5  # then the node has nothing better to try


class CaptureSubject(NamedTuple):
    """The decisions that a capture leaves to its caller.

    `choose` examines the last scan, and returns the files to copy. It raises Postponed if this is a bad moment.

    `may_advance` and `ignores` are called for a path that has changed between the capture's two scans, with its new
    stamp. Such a change normally makes the try fail. If a busy file `may_advance`, as a growing log may, it is captured
    with its newer content instead. A path that the caller `ignores` is not part of the captured state.
    """

    choose: Callable[[], Listing]
    may_advance: Callable[[bytes, Stamp], bool]
    ignores: Callable[[bytes, Stamp], bool]
    pieces: Pieces


class Postponed(Exception):
    """The folder should not be captured yet. The message gives the reason, such as a save in progress."""


class Instants:
    """The tries to capture one folder. Pauses take at most `pause_share` of the time."""

    def __init__(
        self,
        activity: FileActivity,
        capture: Capture,
        writers: JobWriters,
        clock: Callable[[], float],
        pause_share: float,
    ) -> None:
        self._activity = activity
        self._capture = capture
        self._writers = writers
        self._clock = clock
        self._pauses = Budget(pause_share, PAUSE_AGAIN_SECONDS)
        self._failures = CaptureFailures(writers)
        self._tried_at = -math.inf
        self._scan_seconds = 0.0

    @property
    def failures(self) -> int:
        """The tries since the last capture in which a file has changed."""
        return self._failures.count

    def start_over(self) -> None:
        """Forgets the failed tries, and deletes their copies."""
        self._failures = CaptureFailures(self._writers)
        self._capture.mirror.discard()

    def tidy(self) -> None:
        """Deletes the copies of a failed try if no other try has followed for a while. Call it after each scan."""
        if self._clock() - max(self._tried_at, self._pauses.next_at) > KEEP_SECONDS:
            self._capture.mirror.discard()

    @contextmanager
    def captured(self, subject: CaptureSubject, *, accepts_flaws: bool = False) -> Iterator[SnapshotContents]:
        """Makes one try. Within the block, call `Capture.keep`. Raises Postponed, Changed, BadTree and OSError.

        With `accepts_flaws`, files that do not fit are left out. So is the proof for those that keep changing, once
        pauses have not helped either. `SnapshotContents.flaws` then names them."""
        capture, failures = self._capture, self._failures
        listing = subject.choose()
        pauses = failures.needs_pause
        if pauses and self._clock() < self._pauses.next_at:
            raise Postponed(failures.obstacle)
        reservation = self._reserve(listing, accepts_flaws=accepts_flaws)
        with capture.of({}) as scratch, capture.of(listing) as files:
            reading = InstantReading(self._activity, capture, subject, files, reservation, self._is_busy)
            try:
                self._read(reading, scratch, pauses=pauses, must_prove=not (accepts_flaws and failures.is_exhausted))
            finally:
                self._tried_at = self._clock()
            try:
                reading.collect(failures.phrase)
                subject.pieces.add_to(files, scratch)
                yield files
            except ChangedSinceListing as error:
                failures.note(set(error.paths), self._clock())
                raise
            finally:
                capture.mirror.discard()  # the store may have linked the copies
            capture.distrust([*reading.too_recent, *files.flaws.keys() & files.entries.keys()])
        self.start_over()

    def _read(self, reading: InstantReading, scratch: SnapshotContents, *, pauses: bool, must_prove: bool) -> None:
        """Raises Changed if a file has changed that it `must_prove`."""
        failures, began = self._failures, self._clock()

        def has_failed() -> bool:
            return must_prove and bool(reading.changed)

        # The scans of a very large folder stay outside the pause, which then helps only with writes in place.
        scans_outside = pauses and self._scan_seconds > SLOW_SCAN_SECONDS
        with ExitStack() as stack:
            if pauses:
                reading.prepare_pause(scratch)
                reading.pause = stack.enter_context(self._paused(failures.changing | reading.unsteady()))
            else:
                reading.copy_first()
            if scans_outside:
                reading.advance_busy()
            elif pauses or self._clock() - began > timing.MOMENT_SECONDS:
                self._activity.look()
                reading.choose_again()
            reading.find_instant(scratch)
            if not scans_outside:
                self._scan_again(reading)
            if not has_failed():
                reading.copy_urgent(failures.changing if failures.is_thorough else set())
            if pauses:
                failures.note_pause(reading.pause, has_helped=not reading.changed)
        if scans_outside:
            self._scan_again(reading)
        if not has_failed():
            reading.copy_rest()
        if has_failed():
            if pauses:
                reading.refresh()
            if pauses and not reading.pause.pids:  # without a pause, another try soon would only cost as much again
                self._pauses.spend(began, self._clock(), timing.LONGEST_QUIET_SECONDS)
            failures.note(reading.changed, self._clock())
            raise ChangedSinceListing(failures.obstacle, reading.changed)

    def _scan_again(self, reading: InstantReading) -> None:
        began = self._clock()
        reading.scan_again()
        self._scan_seconds = self._clock() - began

    def _reserve(self, listing: Listing, *, accepts_flaws: bool) -> UncopiedFiles:
        """A mapped file that has not changed needs no new copy. None may be lent."""
        capture, mapped = self._capture, self._activity.mapped
        capture.distrust(capture.differing(mapped))
        for path in mapped - capture.saves.rewritten:
            capture.saves.note_rewritten(path)
        return capture.reserve(listing, self._is_busy, may_leave_out=accepts_flaws)

    def _is_busy(self, path: bytes) -> bool:
        activity = self._activity
        is_written = path in activity.open or path in activity.mapped or activity.growth.is_log(path)
        return is_written or path in self._failures.changing

    @contextmanager
    def _paused(self, paths: Set[bytes]) -> Iterator[Pause]:
        listing = self._activity.listing
        processes = self._failures.choice.processes({path: listing[path] for path in paths & listing.keys()})
        with self._writers.paused(processes, self._failures.choice.known) as pause:
            began = self._clock()
            try:
                yield pause
            finally:
                if pause.pids:
                    self._pauses.spend(began, min(self._clock(), began + LIMIT_SECONDS), timing.DEADLINE_SECONDS)


# -- the steps of one try, in the order in which they are called -------------------------------------------------------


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


# -- what the failed tries have shown, and what the next one therefore does --------------------------------------------


class CaptureFailures:
    """The tries that have failed since the last successful capture, and the files that changed during them."""

    def __init__(self, writers: JobWriters) -> None:
        self.choice = PauseChoice(writers)
        self.count = 0
        self.changing: set[bytes] = set()
        self.is_thorough = False  # a pause must last until the `changing` files are read completely
        self._first_at = math.inf
        self._last_at = -math.inf
        self._last_changed = b""
        self._pauses = 0
        self._why_futile = ""  # why another pause would not help

    @property
    def is_exhausted(self) -> bool:
        return self._pauses >= TRIES_PAUSED or bool(self._why_futile)

    @property
    def phrase(self) -> str:
        """The rest of a warning that starts with a file's name, such as "kept changing while it was copied"."""
        because = f" ({self._why_futile})" if self._why_futile else ""
        return f"kept changing while it was copied{because}"

    @property
    def obstacle(self) -> str:
        return f"{user_path(self._last_changed) if self._last_changed else 'a file'} {self.phrase}"

    @property
    def needs_pause(self) -> bool:
        return self.count >= TRIES_UNPAUSED and self._last_at - self._first_at >= UNPAUSED_SECONDS

    def note(self, paths: Set[bytes], now: float) -> None:
        if not self.count:
            self._first_at = now
            self.choice.start_observing()
        self.count += 1
        self._last_at = now
        self.changing |= paths
        self._last_changed = max(paths, default=b"")  # a file comes after its directory

    def note_pause(self, pause: Pause, *, has_helped: bool) -> None:
        """Call it just before the pause ends. If the try then fails, the pause was too short."""
        self._pauses += 1
        self._why_futile = ""
        if pause.obstacle and not has_helped:
            self._why_futile = f"its program could not be paused: {pause.obstacle}"
        if pause.pids and not pause.is_on():
            self._why_futile = f"a pause of {LIMIT_SECONDS:g} s is too short to copy it"
        elif has_helped:
            self.is_thorough = True
        else:
            self.choice.widen()


class WriterSuspicion(IntEnum):
    """Why a process may be changing the files, the strongest reason first."""

    HOLDS = 0
    HAS_WRITTEN = 1
    HAS_RUN = 2
    NONE = 3


class _Counters(NamedTuple):
    written: bytes  # the line of /proc/PID/io that counts what it has written to disks
    switches: list[bytes]  # the lines that count the context switches of its threads
    cpu_seconds: float


class PauseChoice:
    """Chooses the processes to pause for a capture: as few as make the files hold still.

    A pause can make a system call fail with EINTR, so it starts with the processes that have the changing files mapped,
    or have them open and have lately run. If the files change anyway, it adds those that have lately written to a disk,
    and then all that have run. A launcher that only waits for its child is in none of these groups, even if it holds a
    log.
    """

    def __init__(self, writers: JobWriters) -> None:
        self._writers = writers
        self._weakest = WriterSuspicion.HOLDS  # that still leads to a pause
        self._earlier: dict[tuple[int, int], _Counters] = {}  # by pid and start time
        self.known: list[int] = []  # the pids among which it has last chosen

    def start_observing(self) -> None:
        self._earlier = {(process.pid, process.start): self._counters(process) for process in self._writers.processes()}

    def widen(self) -> None:
        """The files have changed during the last pause."""
        self._weakest = min(WriterSuspicion(self._weakest + 1), WriterSuspicion.HAS_RUN)

    def processes(self, changing: Listing) -> list[Stat]:
        writers = self._writers.at_present()
        self.known = [process.pid for process in writers.processes()]
        mappers, holders = set[int]().union(*writers.mapped_files(changing).values()), writers.holders(changing)
        suspicions = {process: self._suspicion(process, mappers, holders) for process in writers.processes()}
        strongest = min(suspicions.values(), default=WriterSuspicion.NONE)
        weakest = min(max(self._weakest, strongest), WriterSuspicion.HAS_RUN)
        return [process for process, suspicion in suspicions.items() if suspicion <= weakest]

    def _suspicion(self, process: Stat, mappers: set[int], holders: set[int]) -> WriterSuspicion:
        """Only a pause proves that a process does not write through its map, however idle it seems."""
        if process.pid in mappers:
            return WriterSuspicion.HOLDS
        earlier, now = self._earlier.get((process.pid, process.start)), self._counters(process)
        if earlier == now:
            return WriterSuspicion.NONE
        if process.pid in holders:
            return WriterSuspicion.HOLDS
        if self._writers.may_be_foreign(process.pid):
            return WriterSuspicion.NONE
        return (
            WriterSuspicion.HAS_WRITTEN
            if earlier is None or earlier.written != now.written
            else WriterSuspicion.HAS_RUN
        )

    def _counters(self, process: Stat) -> _Counters:
        folder = Path(f"/proc/{process.pid}")
        written, switches = b"", []
        with self._writers.inspecting(process.pid):
            with suppress(OSError):
                written = b"".join(_lines(folder / "io", b"write_bytes"))
            with suppress(OSError):
                for thread in sorted((folder / "task").iterdir()):
                    switches += _lines(thread / "status", b"ctxt_switches")
        return _Counters(written, switches, process.cpu_seconds)


def _lines(file: Path, word: bytes) -> list[bytes]:
    return [line for line in file.read_bytes().splitlines() if word in line]


# -- what a caller provides --------------------------------------------------------------------------------------------


class Pieces:
    """The interface for files that belong to the captured instant, but that the caller reads and stores itself.

    Growing texts and databases in followed folders are stored in pieces, so that they need not be copied whole. A
    subclass reads them during the capture, and stages their new pieces in `scratch`. Its methods may block and raise
    OSError. This base class stands for a capture without such files, and its methods do nothing.
    """

    def prepare(self, scratch: SnapshotContents) -> None:
        """Reads ahead, so that a pause is short."""

    @contextmanager
    def reading(self, scratch: SnapshotContents) -> Iterator[None]:
        """Reads the files. The instant is inside the block."""
        yield

    def changed(self) -> set[bytes]:
        """Returns the paths whose content at the instant may differ from what was read.

        The capture calls this inside the block of `reading`, after the instant.
        """
        return set()

    def add_to(self, files: SnapshotContents, scratch: SnapshotContents) -> None:
        """Adds what was read to the rest of the capture."""
