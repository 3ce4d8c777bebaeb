"""Tries to capture a folder, first without a pause and then with one. Blocks."""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator, Set
from contextlib import ExitStack, contextmanager

from p2p.worker.snapshots import timing
from p2p.worker.snapshots.activity import FileActivity
from p2p.worker.snapshots.instant.failures import CaptureFailures
from p2p.worker.snapshots.instant.reading import InstantReading
from p2p.worker.snapshots.instant.subject import CaptureSubject, Postponed
from p2p.worker.snapshots.pace import Budget
from p2p.worker.snapshots.pausing import LIMIT_SECONDS, Pause
from p2p.worker.snapshots.places import Listing
from p2p.worker.snapshots.storing.capture import Capture, UncopiedFiles
from p2p.worker.snapshots.storing.files import ChangedSinceListing, SnapshotContents
from p2p.worker.snapshots.writers import JobWriters

PAUSE_AGAIN_SECONDS = 0.2
SLOW_SCAN_SECONDS = LIMIT_SECONDS / 4  # two such scans and their judgement would use up a pause
KEEP_SECONDS = 30.0  # the copies of a failed try take space, so they wait only this long for the next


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
