"""Measures the day of warning with the monotonic clock, so that a step of the system clock does not change it.

The queue stores when a warning began. A leader converts that time once, when it first sees the warning.
"""

from __future__ import annotations

from collections.abc import Iterable

from coordination.leader.core import LeaderCore
from coordination.queue.tables.kept_jobs import FinishedJob


class WarningAges:
    """For one term, because another leader may start a warning again."""

    def __init__(self, leader: LeaderCore) -> None:
        self._leader = leader
        self._began_at: dict[str, int] = {}  # monotonic ms, by job

    def keep_only(self, warned: Iterable[FinishedJob]) -> None:
        """Takes all jobs that have a warning, or get one now."""
        self._began_at = {job.id: self._beginning(job) for job in warned}

    def corrected(self, job: FinishedJob) -> FinishedJob:
        """The job, with the start of its warning as the present clock would have shown it."""
        if job.warned_ms is None:
            return job
        return job._replace(warned_ms=self._leader.now_ms() - (self._leader.mono_ms() - self._beginning(job)))

    def _beginning(self, job: FinishedJob) -> int:
        leader = self._leader
        if job.warned_ms is None:
            return leader.mono_ms()
        age_ms = min(leader.now_ms(), leader.steady_ms()) - job.warned_ms
        return self._began_at.setdefault(job.id, leader.mono_ms() - max(age_ms, 0))
