"""How often one attempt's files are scanned, copied and paused, so that watching a job costs it little."""

from __future__ import annotations

import math
from collections.abc import Callable

from p2p.snapshots.activity import FileActivity

# Between scans:
IDLE_SECONDS = 1.0
BUSY_SECONDS = 0.05
SHORTEST_SECONDS = 0.01
# The CPU budget for scans, as a fraction of one core:
IDLE_SHARE = 0.005
FOLLOWED_SHARE = 0.02  # replaces `IDLE_SHARE` if other components wait for the saves
BUSY_SHARE = 0.05
LEAD_SECONDS = 2.0  # before a snapshot is due, the rhythm of the changes is measured


class Budget:
    """Spaces out a repeated piece of work, so that it takes no more than a `share` of the time.

    The wait never exceeds the deadline that `spend` is given, even if the work then takes more than its share.
    """

    def __init__(self, share: float, least_seconds: float) -> None:
        self._share, self._least_seconds = share, least_seconds
        self.next_at = -math.inf

    def spend(self, began: float, ended: float, deadline_seconds: float) -> None:
        interval = max((ended - began) / self._share, self._least_seconds)
        self.next_at = min(began + interval, ended + deadline_seconds)


class ScanPace:
    """Decides how long to wait before the next scan of an attempt's files. Its methods return seconds."""

    def __init__(self, activity: FileActivity, clock: Callable[[], float]) -> None:
        self._activity, self._clock = activity, clock
        self._costs = (0.0, 0.0)  # CPU seconds of the last two scans
        self._watch_until = -math.inf

    def note_scan(self, cpu_seconds: float) -> None:
        self._costs = (self._costs[1], cpu_seconds)

    def correct_scan(self, cpu_seconds: float) -> None:
        """The last scan has cost this much, together with its judgement."""
        self._costs = (self._costs[0], cpu_seconds)

    def note_gang_snapshot(self) -> None:
        """If saves are frequent, the other members need to know exactly how long this state lasts."""
        if any(sequence.quiet < IDLE_SECONDS for sequence in self._activity.rhythm.changed.values()):
            self._watch_until = self._clock() + LEAD_SECONDS

    def least(self, share: float = BUSY_SHARE) -> float:
        """Goes by the usual cost of a scan. One that finds many new files costs more."""
        return min(self._costs) / share

    def idle(self, at_most: float = math.inf) -> float:
        if self._activity.period.is_open and self._clock() < self._watch_until:
            return max(2 * SHORTEST_SECONDS, self.least())
        if self._activity.rhythm.changed:
            return max(min(IDLE_SECONDS, at_most), self.least())
        return max(IDLE_SECONDS, self.least(FOLLOWED_SHARE if self._activity.places.job.spec.followed else IDLE_SHARE))

    def waiting(self, due_in: float = 0.0) -> float:
        """While files wait for a snapshot: short enough to measure the pauses, and to hit one."""
        if due_in > LEAD_SECONDS:
            return self.idle(due_in - LEAD_SECONDS)
        rhythm, now = self._activity.rhythm, self._clock()
        delay = min((sequence.quiet / 4 for sequence in rhythm.changed.values()), default=IDLE_SECONDS)
        pause = now - self._activity.changed_at  # a longer one needs less precision
        delay = min(delay, max(BUSY_SECONDS, pause / 4) if pause < IDLE_SECONDS else IDLE_SECONDS)
        if unsettled := rhythm.unsettled(now):
            delay = min(delay, max(sequence.settles_at for sequence in unsettled) - now)
        return max(delay, SHORTEST_SECONDS, self.least())
