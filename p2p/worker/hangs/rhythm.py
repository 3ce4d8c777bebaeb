"""Learns how long a job is silent between two signs of progress. Pure. Times are monotonic seconds."""

from __future__ import annotations

import math
from dataclasses import dataclass

LEAST_SECONDS = 60.0  # a shorter silence is never suspicious
TIMES_LONGEST = 4  # a silence is suspicious if it is this many times as long as any earlier one


@dataclass(slots=True)
class Rhythm:
    """The start-up before the first progress is not learned, because it says nothing about the work that follows."""

    silent_since: float
    least_seconds: float = LEAST_SECONDS
    longest_seconds: float = 0.0
    progress_at: float = -math.inf
    _looked_at: float = -math.inf

    @property
    def limit_seconds(self) -> float:
        """The length from which a silence is suspicious."""
        return max(self.least_seconds, TIMES_LONGEST * self.longest_seconds)

    def note(self, progress_at: float, now: float) -> None:
        """Takes the time of the newest progress. Earlier progress since the previous call is unknown, so a silence is
        learned only as far as it was seen."""
        if progress_at > self.progress_at:
            if self.progress_at > -math.inf:
                seen_seconds = min(self._looked_at, progress_at) - self.silent_since
                self.longest_seconds = max(self.longest_seconds, seen_seconds)
            self.progress_at, self.silent_since = progress_at, max(self.silent_since, progress_at)
        self._looked_at = now

    def excuse(self, now: float) -> None:
        """Restarts the silence without learning it: the job could not run, or could not be observed."""
        self.silent_since = now
