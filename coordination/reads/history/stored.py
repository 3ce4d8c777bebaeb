"""Fetches the rows of the history. `report` decodes them on another thread, because other reads wait for this one."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from coordination.queue.commands import Trouble
from coordination.queue.history import incidents
from coordination.queue.history.intervals import TIERS
from coordination.queue.history.subjects import Subject

_STEPS = (
    "SELECT subject, at_ms, body FROM history_subjects CROSS JOIN history_steps ON subject = id "
    "WHERE tier = ? AND at_ms >= ? ORDER BY id, at_ms"
)
_MOMENTS = "SELECT type, at_ms, fields, omitted FROM history_moments WHERE at_ms >= ? ORDER BY at_ms, n"
_INCIDENTS = (
    "SELECT type, subject, node, severity, cause, started_ms, ended_ms, lasted_ms, times FROM history_incidents "
    "WHERE ended_ms IS NULL OR ended_ms >= ? ORDER BY started_ms, n"
)
_GPU_JOBS_WAIT = (
    "SELECT 1 FROM shape_counts JOIN shapes USING (shape) WHERE n > 0 AND requires ->> '$.gpus' > 0 LIMIT 1"
)


class StoredPeriod(NamedTuple):
    """The rows of one period."""

    started_ms: int | None
    dropped_until_ms: int  # the end of the newest incident that a limit has dropped
    subjects: dict[int, Subject]
    steps: list[tuple[int, int, bytes]]  # each subject's are oldest first
    moments: list[tuple[str, int, str, int]]
    incidents: list[tuple[Any, ...]]


class HistoryReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def since(self, since_ms: int) -> StoredPeriod:
        run = self._run
        start = run("SELECT at_ms, dropped_until_ms FROM history_start", ()).fetchall() or [(None, 0)]
        subjects = run("SELECT id, type, name, variant, submitter FROM history_subjects", ()).fetchall()
        return StoredPeriod(
            started_ms=start[0][0],
            dropped_until_ms=start[0][1],
            subjects={id: Subject(*columns) for id, *columns in subjects},
            steps=[row for tier in reversed(range(len(TIERS))) for row in run(_STEPS, (tier, since_ms))],
            moments=run(_MOMENTS, (since_ms,)).fetchall(),
            incidents=run(_INCIDENTS, (since_ms,)).fetchall(),
        )

    def gone(self, versions: Iterable[tuple[str, int]]) -> set[tuple[str, int]]:
        """Those of these names and versions that are withdrawn or were dropped."""
        query = "SELECT 1 FROM dropped_versions WHERE name = ? AND version = ?"
        return {version for version in versions if self._run(query, version).fetchall()}

    def is_recorded(self) -> bool:
        return bool(self._run("SELECT 1 FROM history_start", ()).fetchall())

    def ongoing(self) -> list[Trouble]:
        """The open incidents."""
        return [Trouble(*row) for row in self._run(incidents.ONGOING, ())]

    def has_pending_gpu_jobs(self) -> bool:
        return bool(self._run(_GPU_JOBS_WAIT, ()).fetchall())
