"""Decides when gossip announces a new number of running jobs. Pure.

Each announcement costs every node several requests. On a node that runs short jobs, the number differs at every sample,
and is outdated before it arrives.
"""

from __future__ import annotations

import math

BUSY_SECONDS = 10.0  # between announcements while jobs keep starting


class AnnouncedJobCount:
    def __init__(self) -> None:
        self._announced = 0
        self._announced_at = -math.inf
        self._claimed = 0

    def sample(self, running: int, claimed: int, now: float) -> int:
        """The number to announce. `claimed` counts all jobs that the node has received. A node that runs jobs never
        appears idle, and the number is exact from the first sample without a new job."""
        has_new_jobs = claimed != self._claimed
        self._claimed = claimed
        if has_new_jobs and not running:  # between two short jobs
            return self._announced
        is_due = not has_new_jobs or not self._announced or now - self._announced_at >= BUSY_SECONDS
        if is_due and running != self._announced:
            self._announced = running
            self._announced_at = now
        return self._announced
