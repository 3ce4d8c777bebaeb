"""Guesses when the save of a published path is complete, from the earlier saves that match the same output. Pure.

Programs do not announce their saves, and one may close its files and continue later. A save counts as complete once it
has rested for twice the longest pause that was seen within the recent saves of that output. Until a save is known to
have ended, the wait is longer. If a guess is too early, the rest of the save is published as the next version, and the
pause is remembered. Times are monotonic seconds.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Set
from dataclasses import dataclass, field

from p2p.snapshots import names, timing
from p2p.snapshots.doubts.open_files import is_model

SCAN_SECONDS = 0.25
LEAST_REST_SECONDS = 1.0  # a program that fails in the middle of a save has usually exited by then
RECENT_SAVES = 5


@dataclass
class Save:
    """The changes to one path since it was last published. Its files are named relative to that path."""

    began_at: float
    busy_at: float  # when it last changed, or was seen open
    files: set[bytes] = field(default_factory=set)
    open: Set[bytes] = frozenset()  # at the last scan

    @property
    def parts(self) -> Counter[bytes]:
        """What the next save probably has too. Numbered files count as one, unless they are shards."""
        counts = Counter(map(names.sequence_of, self.files))
        return Counter({sequence: count if names.is_shard(sequence) else 1 for sequence, count in counts.items()})


@dataclass
class Habits:
    """What the saves of one output have shown."""

    pauses: deque[float] = field(default_factory=lambda: deque([0.0], RECENT_SAVES + 1))  # the longest within each
    interval: float = float("inf")  # the last rest between two saves
    parts: Counter[bytes] | None = None  # of the last save, once one has ended

    @property
    def inner_pause(self) -> float:
        return max(self.pauses)

    def note_start(self) -> None:
        self.pauses.append(0.0)

    def note_step(self, save: Save, at: float, scanned_at: float) -> None:
        """A save has continued. After the last scan that found it at rest, it may have been open."""
        if not save.open:
            pause = min(at, scanned_at + SCAN_SECONDS) - save.busy_at
            self.pauses[-1] = min(max(self.pauses[-1], pause), timing.LONGEST_QUIET_SECONDS)

    def note_replacement(self, save: Save, at: float) -> None:
        """The next save has begun at this time, and has overwritten or deleted this one."""
        self.interval, self.parts = max(at - save.busy_at, 0.0), save.parts

    def rest_needed(self, save: Save, *, is_folder: bool, has_successor: bool) -> float:
        """`has_successor` tells whether the program has begun another path since."""
        rest = max(2 * self.inner_pause, min(LEAST_REST_SECONDS, self.interval / 2))
        if self.parts is None:
            first = timing.FOLLOWED_QUIET_SECONDS if is_folder else timing.SHORT_SAVE_SECONDS
            return rest if has_successor else max(rest, first)
        if lacking := self.lacking(save):
            has_model = any(map(is_model, save.files)) and not any(map(names.is_shard, lacking))
            lacks_model = any(map(is_model, lacking)) and not has_model
            return max(rest, timing.LONGEST_SAVE_SECONDS if lacks_model else timing.LONGEST_QUIET_SECONDS)
        return rest

    def lacking(self, save: Save) -> Counter[bytes]:
        return (self.parts or Counter()) - save.parts
