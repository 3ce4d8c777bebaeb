"""Tracks the changes to a job's files between scans, and judges whether a save is in progress or was interrupted.

Times are monotonic seconds. The time of a change comes from the file's timestamps, so it is finer than the scan
interval.

Programs do not announce their saves, so the judgement has limits:

- A save that lacks a file of the previous one is awaited for `DOUBT_SECONDS` more, and is then taken as it is.
- In a very first save, a truncated ZIP, safetensors, pickle or JSON file is recognized, but a missing file is not.
- After a kill, a save in any other format is kept if it had settled, was seen closed, or seems to have been renamed.
- A file that is named like a best model is not expected in every save, and so is never awaited.
- A first save that is text, and is named like a log, is copied as far as it has been written.
- A file that stays open delays the first snapshot by `OPEN_SECONDS` or `WEIGHTS_OPEN_SECONDS`, and is then copied.
- The open files of another user or of a container daemon are not seen, so only the quiet time applies to them.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from p2p.worker.snapshots import half_saves, names
from p2p.worker.snapshots.drafts import Drafts
from p2p.worker.snapshots.growth import Growth
from p2p.worker.snapshots.half_saves import Sign
from p2p.worker.snapshots.names import Role, is_weights
from p2p.worker.snapshots.places import Listing, Places, user_path
from p2p.worker.snapshots.rhythm import Change, Rhythm
from p2p.worker.snapshots.writers import JobWriters

# A file that stays open this long and grows more slowly than a save, such as a memory map, is not being saved.
OPEN_SECONDS, WEIGHTS_OPEN_SECONDS, SAVE_BYTES_PER_SECOND = 30.0, 600.0, 1e6
DOUBT_SECONDS, CUT_OFF_SECONDS = 20.0, 120.0  # the wait for a save that looks incomplete, and for a truncated file
SIGNAL_SECONDS = 0.25  # within this, a signal has reached all processes of a job
Borrowed = Mapping[bytes, tuple[int, int]]  # size and modification time, by path


class End(NamedTuple):
    """How a process exited. `was_asked` means that it was signalled to stop, `was_killed` that it died of a signal, and
    `is_unsynced` that its machine restarted, so its last writes may be lost.

    `graceful_from` is when it got SIGTERM, if all its processes exited within the grace period. A shell script dies of
    that signal while the program that it started is still saving.

    `trusted_until` is when its GPU was last known to work, if the GPU has failed.

    The files of an attempt that `is_preempted` are not its job's result, and may have only seconds to leave the host.
    """

    at: float
    was_asked: bool = False
    was_killed: bool = False
    is_unsynced: bool = False
    graceful_from: float = math.inf
    trusted_until: float = math.inf
    is_preempted: bool = False


class _Open(NamedTuple):
    since: float
    size: int


class _Stop(NamedTuple):
    """The state just before the job was signalled to stop."""

    at: float
    was_settled: bool
    writing: list[bytes]


@dataclass(slots=True)
class Period:
    """A time during which the files were settled and did not change, logs and status files aside."""

    since: float
    until: float
    is_open: bool = True


class Activity:
    """`borrowed` are the files that a gang member got from the others. They count as its own once it changes them.
    `is_adopted` means that the node has restarted since the attempt started, and has forgotten what it had seen."""

    def __init__(
        self,
        places: Places,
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
        self.rhythm = Rhythm(started, is_followed=bool(places.job.spec.followed))
        self.growth, self.is_adopted = Growth(places), is_adopted
        self._drafts = Drafts(places, self.growth, is_adopted=is_adopted)
        self._steady: set[bytes] = set()  # the series whose files had the same size in two successive snapshots
        self.listing: Listing = {}
        self.at_start: Listing = {}  # before the job started; unknown if it `is_adopted`
        self._base: Listing = {}  # of the last snapshot
        self.looked = started  # when the last scan started
        self.changed_at = -math.inf  # when a scan last found changes other than in logs
        self.logs_grew = False  # since the last snapshot
        self.period = Period(started, started)
        self.open: dict[bytes, _Open] = {}  # files that were open for writing when that was last checked
        self.unfinished: set[bytes] = set()  # likewise, with the logs
        self._doubts: dict[bytes, float] = {}  # by series: since when it has looked incomplete
        self._stop: _Stop | None = None

    def accept_present(self) -> None:
        """Lists the files without judging them: before the job starts, or when it has completed."""
        self.listing = self._base = self._list()

    def _list(self) -> Listing:
        listing = self.places.list()
        for path, version in self._borrowed.items():
            stamp = listing.get(path)
            if stamp is not None and (stamp.size, stamp.mtime_ns) == version:
                del listing[path]
        return listing

    def look(self, *, is_due: bool = True, latest: float = math.inf) -> None:
        """Scans for changes, which are dated no later than `latest`."""
        began, before = self._clock(), self.listing
        self.listing = self._list()
        if self.listing != before:
            now = min(self._clock(), latest)
            temporary = self._temporary(before)
            changes: list[Change] = self.places.job.act(list, self._changes(before, temporary, now))
            self.rhythm.note(changes, looked=self.looked, now=now, is_due=is_due)
            for path in temporary:
                self.rhythm.forget(path)
            self.changed_at = now if changes else self.changed_at
            self._drafts.note(self.listing.keys(), self._base, self._wall_clock())
        self.looked = began
        if any(not series.is_chatter for series in self.rhythm.changed.values()):
            self.period.is_open = False
        elif self.period.is_open:
            self.period.until = min(began, latest)

    def _temporary(self, before: Listing) -> set[bytes]:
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

    def drafts(self, at: float) -> set[bytes]:
        """The paths of the listing that a snapshot leaves out."""
        left_open, now = set(self._left_open(unchanged=True)), at - self._clock() + self._wall_clock()
        return self._drafts.among(self.listing, now, lambda path: path in left_open or self._is_whole(path) is False)

    def _is_whole(self, path: bytes) -> bool | None:
        return self.places.job.act(half_saves.is_whole, self.places.locate(path))

    def _changes(self, before: Listing, temporary: set[bytes], now: float) -> Iterator[Change]:
        offset = self._clock() - self._wall_clock()
        for path, stamp in self.listing.items():
            old = before.get(path)
            if old == stamp or (old and old.is_directory and stamp.is_directory and old.inode == stamp.inode):
                continue
            has_grown = stamp.is_file and self.growth.note(path, old, stamp, self.looked)
            if has_grown and self.growth.is_log(path):
                self.logs_grew = True
                if old is not None:
                    self.rhythm.forget(path)
                continue
            at = min(max(max(stamp.ctime_ns, stamp.mtime_ns) / 1e9 + offset, self.looked), now)
            is_rewritten = old is not None and not has_grown and old.mtime_ns != stamp.mtime_ns
            yield Change(path, at, stamp.is_directory, is_rewritten and self.rhythm.has_changed(path))
        for path in before.keys() - self.listing.keys() - temporary:
            yield Change(path, now, before[path].is_directory, self.rhythm.has_changed(path))

    def log_tail(self, path: bytes) -> bytes | None:
        """See `Capture.copy`."""
        return self.growth.tail(path) if self.growth.is_log(path) else None

    # -- while the job runs --------------------------------------------------------------------------------------------

    def writing(self, *, ignore_drafts: bool = False) -> str:
        """Names a file that the job is writing, or has only just closed; "" if there is none."""
        now, before, self.open, self.unfinished = self._clock(), self.open, {}, set()
        for path, appends in self._writers.open_files(self.places).items():
            if (stamp := self.listing.get(path)) is None or not stamp.is_file:
                continue
            self.unfinished.add(path)
            if appends and not is_weights(path):
                self.growth.note_appending(path)
            if self.growth.is_log(path):
                continue
            known = before.get(path) or _Open(now, stamp.size)
            is_fast = stamp.size - known.size > SAVE_BYTES_PER_SECOND * max(now - known.since, 1.0)
            self.open[path] = _Open(now, stamp.size) if is_fast else known
        ignored = self.drafts(now) if ignore_drafts else ()
        awaited = [path for path in self._left_open() if path not in ignored]
        found = f"{user_path(awaited[0])} is open for writing" if awaited else ""
        # Closing a file is a step of its save, though it changes no timestamp.
        closed = [path for path in before.keys() - self.open.keys() if self._was_just_saved(path, before[path], now)]
        if closed and not ignore_drafts:
            self.rhythm.touch(closed, now)
            return found or f"{user_path(closed[0])} keeps changing"
        return found

    def _was_just_saved(self, path: bytes, opened: _Open, now: float) -> bool:
        is_same = path in self.listing and self.listing[path].size == opened.size
        return is_same and not self.growth.is_log(path) and self._is_being_saved(path, opened, now)

    def _is_being_saved(self, path: bytes, opened: _Open, now: float) -> bool:
        limit = WEIGHTS_OPEN_SECONDS if is_weights(path) or names.is_temporary(path) else OPEN_SECONDS
        return now - opened.since < limit and not self.places.job.act(half_saves.stays_open, self.places.locate(path))

    def doubt(self, drafts: Collection[bytes]) -> str:
        """Why the last save looks incomplete, or "". A program may change what it saves, so a doubt expires."""
        now = self._clock()
        has_moved_on = any(one.has_repeated and not one.is_chatter for one in self.rhythm.changed.values())
        for sign in self._signs(drafts, after_crash=False):
            # A directory is compared with its neighbour and not with the last snapshot, so each is a new doubt.
            is_directory = sign.path in self.listing and self.listing[sign.path].is_directory
            since = self._doubts.setdefault(sign.path if is_directory else names.series_of(sign.path), now)
            patience = 0.0 if has_moved_on and not is_directory else DOUBT_SECONDS
            if now - since < (CUT_OFF_SECONDS if sign.is_certain else patience):
                return sign.reason
        return ""

    def _signs(self, drafts: Collection[bytes], *, after_crash: bool) -> Iterator[Sign]:
        changed, saves = list(self.rhythm.paths()), self._without({*drafts, *filter(self.growth.is_log, self.listing)})
        signs = half_saves.signs(changed, self._incidental(changed), saves, self._base, self.places.locate)
        yield from self.places.job.act(list[Sign], signs) if self.places.job.is_restricted else signs
        if (found := self.rhythm.missing_partner(after_crash=after_crash)) is not None:
            path = min(found[0].paths)
            yield Sign(path, f"{user_path(path)} was saved without {user_path(found[1])}")

    def _incidental(self, changed: Collection[bytes]) -> set[bytes]:
        """The changed files whose size says nothing about a save: status files, logs that were started again, and
        pictures, texts and results of varying size that accompany weights."""
        found = {path for pattern in self.rhythm.status_files() for path in self.rhythm.changed[pattern].paths}
        found.update(path for path in changed if names.is_log(path) and not self.growth.is_repeated(path))
        files = [path for path in changed if path in self.listing and self.listing[path].is_file]
        if any(map(is_weights, files)):
            others = (path for path in files if not names.may_be_weights(path))
            texts = {path for path in files if names.suffix(path) in (b"txt", b"json")}
            found.update(texts, (path for path in others if names.role_of(path) <= Role.RESULT))
        return {path for path in found if names.series_of(path) not in self._steady or names.is_log(path)}

    def _without(self, drafts: Collection[bytes]) -> Listing:
        return {path: stamp for path, stamp in self.listing.items() if path not in drafts} if drafts else self.listing

    def taken(self, drafts: Collection[bytes]) -> Period:
        """Notes that the present listing has become a snapshot, and returns the period in which it is current. The
        next scan finds the drafts again, so one that stays gets into a later snapshot."""
        for path in drafts:
            self.rhythm.forget(path)
        changed = {path: self.listing[path] for path in self.rhythm.paths() if path in self.listing}
        sizes = {(names.series_of(path), stamp.size) for path, stamp in self._base.items()} if changed else set()
        alike = sizes & {(names.series_of(path), stamp.size) for path, stamp in changed.items()}
        self._steady |= {series for series, size in alike if size >= half_saves.FEW_BYTES} - self.rhythm.status_files()
        if not self.period.is_open:
            self.period = Period(self._settles_at(), self.looked)
        now = self._clock()
        self._doubts = {series: since for series, since in self._doubts.items() if now - since >= CUT_OFF_SECONDS}
        self.listing = self._base = self._without(drafts)
        self.logs_grew = False
        self._drafts.note(set(drafts), self._base, self._wall_clock())
        self.rhythm.taken()
        return self.period

    def _settles_at(self) -> float:
        saved = (series.settles_at for series in self.rhythm.changed.values() if not series.is_chatter)
        return max(saved, default=self.looked)

    # -- when it finishes ----------------------------------------------------------------------------------------------

    def before_stop(self) -> None:
        self.look()
        self.writing()
        self._stop = _Stop(self.looked, self.is_settled(self.looked), self._left_open())

    def is_settled(self, at: float) -> bool:
        status = self.rhythm.status_files()
        return all(series.settles_at <= at or pattern in status for pattern, series in self.rhythm.changed.items())

    def _left_open(self, *, unchanged: bool = False) -> list[bytes]:
        """The files that were being saved at the last check. With `unchanged`, only those that have not grown since."""
        present = ((path, opened) for path, opened in self.open.items() if path in self.listing)
        saved = (path for path, opened in present if self._is_being_saved(path, opened, self.looked))
        return [path for path in saved if not unchanged or self.listing[path].size == self.open[path].size]

    def stopped_between_saves(self, end: End) -> bool:
        """Whether the job was signalled to stop while it was not saving, so that any later save was deliberate."""
        stop = self._stop
        if end.trusted_until < math.inf:
            return False
        if stop is None or not stop.was_settled or stop.writing:
            return end.was_asked and self.is_settled(end.at)
        return not end.was_killed or end.graceful_from < math.inf or self.is_settled(end.at)

    def interruption(self, end: End, drafts: Collection[bytes]) -> str:
        """Why the remaining files are probably a partial save, or "". Call this after a final `look`."""
        if end.is_unsynced:
            return "its machine restarted"
        if late := [series for series in self.rhythm.saves() if series.last > end.trusted_until]:
            paths = [path for series in late for path in series.paths]
            return f"its GPU may have failed before it wrote {user_path(min(paths)) if paths else 'its last files'}"
        if not self.rhythm.changed:
            return ""
        if end.was_killed and (reason := self._killed_while_writing(end, drafts)):
            return reason
        is_orderly = self.stopped_between_saves(end) and (not end.was_killed or self.is_settled(end.at))
        signs = self._signs(drafts, after_crash=True)
        return next((sign.reason for sign in signs if sign.is_certain or not is_orderly), "")

    def _killed_while_writing(self, end: End, drafts: Collection[bytes]) -> str:
        stop, changed = self._stop, self.rhythm.changed.values()
        went_on = any(series.last > end.graceful_from + SIGNAL_SECONDS for series in changed)
        for path in [*(stop.writing if stop and not went_on else ()), *self._left_open(unchanged=True)]:
            if path in self.listing and path not in drafts:
                return f"{user_path(path)} was still open for writing"
        renames = half_saves.Renames(self._base, self.places.locate)
        status = self.rhythm.status_files()
        for series in changed:
            was_closed = (stop is not None and series.last <= stop.at) or series.last > end.graceful_from
            if series.settles_at > end.at and series.pattern not in status and not was_closed:
                for path in sorted(series.paths)[-half_saves.MOST_READ :]:
                    if path not in drafts and self._may_be_partial(path, renames):
                        return f"it was killed just after a write to {user_path(path)}"
        return ""

    def _may_be_partial(self, path: bytes, renames: half_saves.Renames) -> bool:
        stamp = self.listing.get(path)
        if stamp is None or not stamp.is_file or half_saves.was_moved(path, self.listing):
            return False
        is_whole = self._is_whole(path)
        return not (self.places.job.act(renames.includes, path, stamp) if is_whole is None else is_whole)
