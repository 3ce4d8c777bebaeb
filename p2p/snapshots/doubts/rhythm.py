"""Distinguishes pauses between saves from pauses within a save, by when files change. Times are in seconds.

A save is a burst of changes. It is over once each sequence of files (`names.sequence_of`) that it changed has been
quiet for half of that sequence's longest recent pause. Each sequence has its own rhythm, so a status file that is
rewritten ten times a second neither prevents snapshots nor makes a short pause between two checkpoint files look long.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Set
from dataclasses import dataclass, field
from itertools import pairwise
from typing import NamedTuple

from p2p.snapshots import names
from p2p.snapshots.timing import (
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
    partners: frozenset[bytes] = frozenset()  # the sequences that all of those found changed
    paths: set[bytes] = field(default_factory=set)  # that differ from the last snapshot

    @property
    def quiet(self) -> float:
        """How long it must stay unchanged. This shrinks over time, because alternating sequences are never all quiet
        for half of their pauses."""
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
        self._sequences: dict[bytes, FileSequence] = {}
        self._newcomers: dict[tuple[bytes, bytes], float] = {}  # by directory and suffix: when a sequence last appeared
        self.changed: dict[bytes, FileSequence] = {}
        self._changed_since = started

    def paths(self) -> Iterator[bytes]:
        """The paths that differ from the last snapshot."""
        return (path for sequence in self.changed.values() for path in sequence.paths)

    def saves(self) -> list[FileSequence]:
        """The sequences of files that have ever changed, without status files if there are others."""
        files = [sequence for sequence in self._sequences.values() if not sequence.is_directory]
        return [sequence for sequence in files if not sequence.is_rapid] or files

    def pending_saves(self, streams: Set[bytes]) -> list[FileSequence]:
        """The changed sequences, without those that change all the time."""
        return [
            sequence for sequence in self.changed.values() if not (sequence.is_rapid or sequence.pattern in streams)
        ]

    def unsettled(self, at: float) -> list[FileSequence]:
        return [sequence for sequence in self.changed.values() if sequence.settles_at > at]

    def is_settled(self, at: float, streams: Set[bytes] = frozenset()) -> bool:
        ignored = self.status_files() | streams
        return all(sequence.pattern in ignored for sequence in self.unsettled(at))

    def changed_at(self, path: bytes) -> float:
        """When a file of its sequence last changed, if that was after the last snapshot."""
        sequence = self.changed.get(names.sequence_of(path))
        return -math.inf if sequence is None else sequence.last

    def status_files(self) -> set[bytes]:
        """The changed sequences that change rapidly beside a slower or rarer one, which is saved repeatedly or holds
        weights. Otherwise a file that changes rapidly is part of a rapid save."""
        files = (sequence for sequence in self._sequences.values() if not sequence.is_directory)
        saved = [sequence for sequence in files if sequence.snapshots > 1 or names.may_be_weights(sequence.pattern)]
        slowest = max((sequence.pause for sequence in saved), default=0.0)
        most_saves = max((sequence.snapshots for sequence in saved if not sequence.is_rapid), default=math.inf)
        rapid = (sequence for sequence in self.changed.values() if sequence.is_rapid)
        return {
            sequence.pattern for sequence in rapid if sequence.pause < slowest / 2 or sequence.snapshots > most_saves
        }

    def has_changed(self, path: bytes) -> bool:
        sequence = self.changed.get(names.sequence_of(path))
        return sequence is not None and path in sequence.paths

    def note(self, changes: Iterable[PathChange], *, looked: float, now: float, is_due: bool) -> None:
        """Records the changes since the scan at `looked`. `is_due` means that a snapshot is waiting."""
        grouped = defaultdict[bytes, list[PathChange]](list)
        for change in sorted(changes, key=lambda change: change.at):
            grouped[names.sequence_of(change.path)].append(change)
        self._changed_since = self._changed_since if self.changed else now
        for pattern, some in grouped.items():
            sequence = self._sequences.get(pattern) or self._add(pattern, some[0])
            # A file that changes in every scan may have changed many times, so only observed pauses count.
            is_measured = looked - sequence.last >= now - looked
            for n, change in enumerate(some):
                pause = change.at - sequence.last if n or is_measured else min(change.at, looked) - sequence.last
                self._note(sequence, change, max(pause, 0.0), is_measured=is_measured)
            self.changed[pattern] = sequence
            if not is_due:
                sequence.since = now
            elif now - sequence.since >= sequence.patience:
                sequence.pause, sequence.inner_pause, sequence.since = sequence.inner_pause, 0.0, now
                sequence.revisions, sequence.has_repeated = sequence.revisions + 1, True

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
        sequence = FileSequence(pattern, change.is_directory, change.at, pause, self._longest_quiet, since=change.at)
        self._sequences[pattern] = sequence
        sequence.paths.add(change.path)
        return sequence

    def _oldest_change(self, default: float) -> float:
        return next((sequence.last for sequence in self.changed.values()), default)

    @staticmethod
    def _note(sequence: FileSequence, change: PathChange, pause: float, *, is_measured: bool) -> None:
        if not sequence.paths:
            sequence.pause, sequence.inner_pause, sequence.since = pause, 0.0, change.at
        else:
            sequence.pause, sequence.inner_pause = max(sequence.pause, pause), max(sequence.inner_pause, pause)
            if (change.is_repeat and is_measured) or (pause > SHORT_SAVE_SECONDS and sequence.is_next(change.path)):
                sequence.pause, sequence.has_repeated = sequence.inner_pause, True
        # A status file pauses during each save of the weights. That one long pause is not its rhythm.
        is_rewrite = change.is_repeat and is_measured and len(sequence.paths) == 1 and change.path in sequence.paths
        sequence.rewrites = (*sequence.rewrites[1 - REWRITES :], pause) if is_rewrite else ()
        if len(sequence.rewrites) == REWRITES and not names.may_be_weights(sequence.pattern):
            sequence.pause = sequence.inner_pause = max(sequence.rewrites)
        sequence.last = max(sequence.last, change.at)
        sequence.paths.add(change.path)

    def forget(self, path: bytes) -> None:
        """Discards the change of a path that turned out to be a temporary file or a log."""
        pattern = names.sequence_of(path)
        if (sequence := self.changed.get(pattern)) is not None:
            sequence.paths.discard(path)
            if not sequence.paths:
                del self.changed[pattern]
                if not sequence.snapshots:
                    del self._sequences[pattern]

    def touch(self, paths: Iterable[bytes], now: float) -> None:
        """Notes a step of a save that has changed nothing."""
        for path in paths:
            if (sequence := self.changed.get(names.sequence_of(path))) is not None:
                sequence.last = now

    def missing_partner(
        self, streams: Set[bytes] = frozenset(), *, after_crash: bool
    ) -> tuple[FileSequence, bytes] | None:
        """A sequence that has changed, and one that has not although it always changed with it, like the optimizer's
        state with the model's."""
        ignored = self.status_files() | streams
        files = [
            sequence for sequence in self.changed.values() if not (sequence.is_directory or sequence.pattern in ignored)
        ]
        files.sort(key=lambda sequence: sequence.last)
        for sequence in {(sequence.partners, sequence.pattern.count(b"best")): sequence for sequence in files}.values():
            for partner in sequence.partners - ignored:
                other = self.changed.get(partner)
                is_missing = other is None or other.last < sequence.last - sequence.pause / 2
                if is_missing and self._belong_together(sequence, partner, after_crash=after_crash):
                    return sequence, partner
        return None

    def _belong_together(self, sequence: FileSequence, partner: bytes, *, after_crash: bool) -> bool:
        """A best model has a rhythm of its own. A partner from only one snapshot must have followed closely."""
        if partner.count(b"best") != sequence.pattern.count(b"best"):
            return False
        is_alike = after_crash and names.suffix(partner) == names.suffix(sequence.pattern)
        delay = self._sequences[partner].saved_at - sequence.saved_at if partner in self._sequences else 0.0
        return sequence.snapshots > 1 or is_alike or 0 < delay < sequence.quiet

    def taken(self) -> None:
        """A followed job's next saves are awaited for twice the longest pause that was seen within a snapshot."""
        saves = [sequence for sequence in self.changed.values() if not sequence.is_rapid]
        gaps = [later - earlier for earlier, later in pairwise(sorted(sequence.last for sequence in saves))]
        self._least_quiet = max(
            [self._least_quiet, *(2 * gap for gap in (*gaps, *(save.inner_pause for save in saves)))]
        )
        together = frozenset(pattern for pattern, sequence in self.changed.items() if not sequence.is_directory)
        shared: dict[frozenset[bytes], frozenset[bytes]] = {}  # thousands of sequences may have the same partners
        for sequence in self.changed.values():
            if sequence.partners not in shared:
                shared[sequence.partners] = sequence.partners & together
            sequence.partners = shared[sequence.partners] if sequence.snapshots else together
            sequence.snapshots, sequence.saved_at = sequence.snapshots + 1, sequence.last
            sequence.paths, sequence.revisions, sequence.has_repeated = set(), 0, False
            sequence.longest_quiet = min(self._least_quiet, self._longest_quiet)
        self.changed = {}
