"""Distinguishes pauses between saves from pauses within a save, by when files change. Times are in seconds.

A save is a burst of changes. It is over once each series of files (`names.series_of`) that it changed has been quiet
for half of that series' longest recent pause. Each series has its own rhythm, so a status file that is rewritten ten
times a second neither prevents snapshots nor makes a short pause between two checkpoint files look long.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from p2p.worker.snapshots import names
from p2p.worker.snapshots.timing import (
    FIRST_QUIET_SECONDS,
    FOLLOWED_QUIET_SECONDS,
    LONGEST_QUIET_SECONDS,
    LONGEST_SAVE_SECONDS,
    MOMENT_SECONDS,
    SHORT_SAVE_SECONDS,
    STATUS_SECONDS,
    TICK_SECONDS,
)

MOST_SHORTENING = 4  # of the quiet time
REWRITES = 3  # of one file in a row, whose pauses replace the earlier ones


class PathChange(NamedTuple):
    """A change to one path.

    `is_repeat` means that the path has been rewritten or deleted, and had already changed since the last snapshot.
    """

    path: bytes
    at: float
    is_directory: bool = False
    is_repeat: bool = False


@dataclass(slots=True)
class FileSequence:
    """The files that share one name pattern."""

    pattern: bytes
    is_directory: bool
    last: float  # when one of them changed
    pause: float  # the longest since the last snapshot; at first, an estimate
    longest_quiet: float = LONGEST_QUIET_SECONDS
    inner_pause: float = 0.0  # the longest since `since`
    since: float = 0.0  # the first change after the last snapshot, or when `pause` was last revised
    revisions: int = 0  # how often it has changed throughout its patience
    has_repeated: bool = False  # it has been saved more than once since the last snapshot
    rewrites: tuple[float, ...] = ()  # the pauses before the last rewrites of its only file
    snapshots: int = 0  # that found it changed
    saved_at: float = 0.0  # its last change before the last of those
    partners: frozenset[bytes] = frozenset()  # the series that all of those found changed
    paths: set[bytes] = field(default_factory=set)  # that differ from the last snapshot

    @property
    def quiet(self) -> float:
        """How long it must stay unchanged. This shrinks over time, because alternating series are never all quiet for
        half of their pauses."""
        shortening = min(max(self.revisions - 1, 1), MOST_SHORTENING)
        return max(min(self.pause / 2, self.longest_quiet) / shortening, TICK_SECONDS)

    @property
    def patience(self) -> float:
        """Changes that continue for this long are not one save, so the pauses must have become shorter."""
        least = LONGEST_QUIET_SECONDS if names.is_shard(self.pattern) and not self.has_repeated else SHORT_SAVE_SECONDS
        is_followed = self.longest_quiet <= FOLLOWED_QUIET_SECONDS and not names.is_shard(self.pattern)
        return min(max(self.pause, least), 2 * FOLLOWED_QUIET_SECONDS if is_followed else LONGEST_SAVE_SECONDS)

    @property
    def settles_at(self) -> float:
        return self.last + self.quiet

    def never_rests(self, scan_seconds: float) -> bool:
        """Whether it has no pause that a scan could hit."""
        return self.revisions > 0 and self.pause < max(MOMENT_SECONDS, scan_seconds)

    def is_next(self, path: bytes) -> bool:
        """Whether a path that changes after a long pause belongs to another save. A shard does only in a new directory,
        such as ``step-2/``."""
        if path in self.paths or not names.is_shard(self.pattern):
            return path not in self.paths
        directory = names.parent_of(path)
        return not names.is_shard(directory) and all(names.parent_of(other) != directory for other in self.paths)

    @property
    def is_rapid(self) -> bool:
        """Whether it changes all the time and holds no weights, like a status file."""
        return self.pause < STATUS_SECONDS and not names.may_be_weights(self.pattern)


class SaveRhythm:
    """The changes of one attempt since its last snapshot."""

    def __init__(self, started: float, *, is_followed: bool = False) -> None:
        self._started, self._longest_quiet = started, FOLLOWED_QUIET_SECONDS if is_followed else LONGEST_QUIET_SECONDS
        self._least_quiet = FIRST_QUIET_SECONDS if is_followed else LONGEST_QUIET_SECONDS  # see `taken`
        self._series: dict[bytes, FileSequence] = {}
        self._newcomers: dict[tuple[bytes, bytes], float] = {}  # by directory and suffix: when a series last appeared
        self.changed: dict[bytes, FileSequence] = {}
        self._changed_since = started

    def paths(self) -> Iterator[bytes]:
        """The paths that differ from the last snapshot."""
        return (path for series in self.changed.values() for path in series.paths)

    def saves(self) -> list[FileSequence]:
        """The series of files that have ever changed, without status files if there are others."""
        files = [series for series in self._series.values() if not series.is_directory]
        return [series for series in files if not series.is_rapid] or files

    def pending_saves(self, streams: Set[bytes]) -> list[FileSequence]:
        """The changed series, without those that change all the time."""
        return [series for series in self.changed.values() if not (series.is_rapid or series.pattern in streams)]

    def unsettled(self, at: float) -> list[FileSequence]:
        return [series for series in self.changed.values() if series.settles_at > at]

    def is_settled(self, at: float, streams: Set[bytes] = frozenset()) -> bool:
        ignored = self.status_files() | streams
        return all(series.pattern in ignored for series in self.unsettled(at))

    def changed_at(self, path: bytes) -> float:
        """When a file of its series last changed, if that was after the last snapshot."""
        series = self.changed.get(names.series_of(path))
        return -math.inf if series is None else series.last

    def status_files(self) -> set[bytes]:
        """The changed series that change rapidly beside a slower or rarer one, which is saved repeatedly or holds
        weights. Otherwise a file that changes rapidly is part of a rapid save."""
        files = (series for series in self._series.values() if not series.is_directory)
        saved = [series for series in files if series.snapshots > 1 or names.may_be_weights(series.pattern)]
        slowest = max((series.pause for series in saved), default=0.0)
        most_saves = max((series.snapshots for series in saved if not series.is_rapid), default=math.inf)
        rapid = (series for series in self.changed.values() if series.is_rapid)
        return {series.pattern for series in rapid if series.pause < slowest / 2 or series.snapshots > most_saves}

    def has_changed(self, path: bytes) -> bool:
        series = self.changed.get(names.series_of(path))
        return series is not None and path in series.paths

    def note(self, changes: Iterable[PathChange], *, looked: float, now: float, is_due: bool) -> None:
        """Records the changes since the scan at `looked`. `is_due` means that a snapshot is waiting."""
        grouped = defaultdict[bytes, list[PathChange]](list)
        for change in sorted(changes, key=lambda change: change.at):
            grouped[names.series_of(change.path)].append(change)
        self._changed_since = self._changed_since if self.changed else now
        for pattern, some in grouped.items():
            series = self._series.get(pattern) or self._add(pattern, some[0])
            # A file that changes in every scan may have changed many times, so only observed pauses count.
            is_measured = looked - series.last >= now - looked
            for n, change in enumerate(some):
                pause = change.at - series.last if n or is_measured else min(change.at, looked) - series.last
                self._note(series, change, max(pause, 0.0), is_measured=is_measured)
            self.changed[pattern] = series
            if not is_due:
                series.since = now
            elif now - series.since >= series.patience:
                series.pause, series.inner_pause, series.since = series.inner_pause, 0.0, now
                series.revisions, series.has_repeated = series.revisions + 1, True

    def _add(self, pattern: bytes, change: PathChange) -> FileSequence:
        """The time before a first save includes the program's start, so half of it is taken as the pause. Where new
        names keep appearing, it is the time since the previous one."""
        kind = (names.parent_of(pattern), names.suffix(pattern))
        before = self._newcomers.get(kind)
        pause = max((change.at - self._started) / 2, 2 * FIRST_QUIET_SECONDS)
        is_overdue = self._longest_quiet <= min(FOLLOWED_QUIET_SECONDS, change.at - self._changed_since)
        if before is not None and (is_overdue or change.at - self._oldest_change(change.at) >= pause):
            pause = min(pause, change.at - before)
        self._newcomers[kind] = change.at
        series = FileSequence(pattern, change.is_directory, change.at, pause, self._longest_quiet, since=change.at)
        self._series[pattern] = series
        series.paths.add(change.path)
        return series

    def _oldest_change(self, default: float) -> float:
        return next((series.last for series in self.changed.values()), default)

    @staticmethod
    def _note(series: FileSequence, change: PathChange, pause: float, *, is_measured: bool) -> None:
        if not series.paths:
            series.pause, series.inner_pause, series.since = pause, 0.0, change.at
        else:
            series.pause, series.inner_pause = max(series.pause, pause), max(series.inner_pause, pause)
            if (change.is_repeat and is_measured) or (pause > SHORT_SAVE_SECONDS and series.is_next(change.path)):
                series.pause, series.has_repeated = series.inner_pause, True
        # A status file pauses during each save of the weights. That one long pause is not its rhythm.
        is_rewrite = change.is_repeat and is_measured and len(series.paths) == 1 and change.path in series.paths
        series.rewrites = (*series.rewrites[1 - REWRITES :], pause) if is_rewrite else ()
        if len(series.rewrites) == REWRITES and not names.may_be_weights(series.pattern):
            series.pause = series.inner_pause = max(series.rewrites)
        series.last = max(series.last, change.at)
        series.paths.add(change.path)

    def forget(self, path: bytes) -> None:
        """Discards the change of a path that turned out to be a temporary file or a log."""
        pattern = names.series_of(path)
        if (series := self.changed.get(pattern)) is not None:
            series.paths.discard(path)
            if not series.paths:
                del self.changed[pattern]
                if not series.snapshots:
                    del self._series[pattern]

    def touch(self, paths: Iterable[bytes], now: float) -> None:
        """Notes a step of a save that has changed nothing."""
        for path in paths:
            if (series := self.changed.get(names.series_of(path))) is not None:
                series.last = now

    def missing_partner(
        self, streams: Set[bytes] = frozenset(), *, after_crash: bool
    ) -> tuple[FileSequence, bytes] | None:
        """A series that has changed, and one that has not although it always changed with it, like the optimizer's
        state with the model's."""
        ignored = self.status_files() | streams
        files = [series for series in self.changed.values() if not (series.is_directory or series.pattern in ignored)]
        files.sort(key=lambda series: series.last)
        for series in {(series.partners, series.pattern.count(b"best")): series for series in files}.values():
            for partner in series.partners - ignored:
                other = self.changed.get(partner)
                is_missing = other is None or other.last < series.last - series.pause / 2
                if is_missing and self._belong_together(series, partner, after_crash=after_crash):
                    return series, partner
        return None

    def _belong_together(self, series: FileSequence, partner: bytes, *, after_crash: bool) -> bool:
        """A best model has a rhythm of its own. A partner from only one snapshot must have followed closely."""
        if partner.count(b"best") != series.pattern.count(b"best"):
            return False
        is_alike = after_crash and names.suffix(partner) == names.suffix(series.pattern)
        delay = self._series[partner].saved_at - series.saved_at if partner in self._series else 0.0
        return series.snapshots > 1 or is_alike or 0 < delay < series.quiet

    def taken(self) -> None:
        """A followed job's next saves are awaited for twice the longest pause that was seen within a snapshot."""
        saves = [series for series in self.changed.values() if not series.is_rapid]
        gaps = [later - earlier for earlier, later in pairwise(sorted(series.last for series in saves))]
        self._least_quiet = max(
            [self._least_quiet, *(2 * gap for gap in (*gaps, *(save.inner_pause for save in saves)))]
        )
        together = frozenset(pattern for pattern, series in self.changed.items() if not series.is_directory)
        shared: dict[frozenset[bytes], frozenset[bytes]] = {}  # thousands of series may have the same partners
        for series in self.changed.values():
            if series.partners not in shared:
                shared[series.partners] = series.partners & together
            series.partners = shared[series.partners] if series.snapshots else together
            series.snapshots, series.saved_at = series.snapshots + 1, series.last
            series.paths, series.revisions, series.has_repeated = set(), 0, False
            series.longest_quiet = min(self._least_quiet, self._longest_quiet)
        self.changed = {}
