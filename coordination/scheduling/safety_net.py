"""Detects jobs that fit on a node but are not placed, which means that an index of the planner is faulty. Pure.

The planner normally considers only the lanes and nodes that its indexes (`shelves`, `candidates`) return. About once a
second, after such a round has placed everything it could, this module has some lanes checked against the nodes
directly. If the first job of a lane still fits after `OVERDUE_MS`, the planner places it without the indexes: the *slow
path*. That path follows the usual order and respects reservations. Its use is reported as an alert
(`coordination.leader.monitoring.work_alerts`).
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection
from typing import NamedTuple

OVERDUE_MS = 30_000
REPORTED_MS = 3_600_000  # how long the alert stays active after the last slow placement
MAX_CHECKS = 1_000  # pairs of a lane and a node in one round; the next round continues with the next lanes


class SlowPlacements(NamedTuple):
    """How many jobs the slow path has placed, and the last of them. `at_ms` is monotonic time."""

    jobs: int
    job: str
    node: str
    at_ms: int


class SafetyNet:
    """Remembers since when the first job of a lane has fitted without being placed."""

    def __init__(self) -> None:
        self._unchecked: deque[int] = deque()
        self._fitting: dict[int, tuple[int, int]] = {}  # lane -> its first job, and since when that job fits
        self._placed: SlowPlacements | None = None

    def check(self, lanes: Collection[int], nodes: int, fitting: Callable[[int, bool], int | None], now: int) -> None:
        """Checks the next lanes. `fitting(lane, suspected)` returns the number of the lane's first job if that job
        fits. `suspected` means that a job of the lane did fit at the previous check."""
        if not self._unchecked:
            self._unchecked.extend(lanes)
        for _ in range(min(len(self._unchecked), max(MAX_CHECKS // nodes, 1))):
            lane = self._unchecked.popleft()
            known = self._fitting.get(lane)
            job = fitting(lane, known is not None) if lane in lanes else None
            if job is None:
                self.forget(lane)
            elif known is None or known[0] != job:
                self._fitting[lane] = (job, now)

    def overdue(self, now: int) -> list[int]:
        """The lanes that need the slow path."""
        return [lane for lane, (_, since) in self._fitting.items() if now - since >= OVERDUE_MS]

    def forget(self, lane: int) -> None:
        """The lane is gone, or its first job was placed."""
        self._fitting.pop(lane, None)

    def record(self, job: str, node: str, now: int) -> None:
        """A decision of the slow path was committed."""
        before = self.recent(now)
        self._placed = SlowPlacements(before.jobs + 1 if before else 1, job, node, now)

    def recent(self, now: int) -> SlowPlacements | None:
        """The slow placements to report, or None if there was none within `REPORTED_MS`."""
        return self._placed if self._placed is not None and now - self._placed.at_ms < REPORTED_MS else None
