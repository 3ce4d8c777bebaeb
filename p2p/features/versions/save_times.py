"""Guesses when the save of a published path is complete, from the earlier saves that match the same output. Pure.

Programs do not announce their saves, and one may close its files and continue later. A save counts as complete once it
has rested for twice the longest pause that was ever seen within a save of that output. Until a save is known to have
ended, the wait is longer. If a guess is too early, the rest of the save is published as the next version, and the pause
is remembered. Times are monotonic seconds.
"""

from __future__ import annotations

from collections.abc import Set
from dataclasses import dataclass, field

from p2p.worker.snapshots import timing
from p2p.worker.snapshots.doubts.open_files import is_model

SCAN_SECONDS = 0.25
LEAST_REST_SECONDS = 1.0  # a program that fails in the middle of a save has usually exited by then


@dataclass
class Save:
    """The changes to one path since it was last published."""

    began_at: float
    busy_at: float  # when it last changed, or was seen open
    parts: set[bytes] = field(default_factory=set)  # the changed files, as `names.series_of` their paths inside it
    is_open: bool = False  # at the last scan


@dataclass
class Habits:
    """What the saves of one output have shown."""

    inner_pause: float = 0.0  # the longest
    interval: float = float("inf")  # the last rest before a path was saved again
    parts: Set[bytes] | None = None  # of the last save, once one has ended

    def note_step(self, save: Save, at: float, scanned_at: float) -> None:
        """A save has continued. After the last scan that found it at rest, it may have been open."""
        if not save.is_open:
            pause = min(at, scanned_at + SCAN_SECONDS) - save.busy_at
            self.inner_pause = min(max(self.inner_pause, pause), timing.LONGEST_QUIET_SECONDS)

    def note_repetition(self, save: Save, at: float) -> None:
        """A file of a save is written again, so the next save has begun."""
        self.interval, self.parts = at - save.busy_at, frozenset(save.parts)

    def rest_needed(self, save: Save, *, is_folder: bool, has_successor: bool) -> float:
        """`has_successor` tells whether the program has begun another path since."""
        rest = max(2 * self.inner_pause, min(LEAST_REST_SECONDS, self.interval / 2))
        if self.parts is None:
            first = timing.FOLLOWED_QUIET_SECONDS if is_folder else timing.SHORT_SAVE_SECONDS
            return rest if has_successor else max(rest, first)
        if lacking := self.parts - save.parts:
            lacks_model = any(map(is_model, lacking)) and not any(map(is_model, save.parts))
            return max(rest, timing.LONGEST_SAVE_SECONDS if lacks_model else timing.LONGEST_QUIET_SECONDS)
        return rest
