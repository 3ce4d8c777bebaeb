"""Queries about recurring work that stays undone (`coordination.queue.tables.streaks`)."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from coordination.migrations import failure_counts
from coordination.queue.tables import verdicts
from coordination.queue.tables.streaks import has_one_count, was_called_off

_STREAKS = (
    "SELECT type, name, kind, params, failures, skips, usual_skips, first_ms, failed_ms, succeeded_ms, job, worker, "
    "error FROM {table} WHERE first_ms IS NOT NULL ORDER BY type, name"
)
_SINCE = "coalesce((SELECT at_ms FROM history WHERE seq = j.seq ORDER BY n DESC LIMIT 1), j.created_ms)"
_OLDEST_OF_SERIES = (
    f"SELECT t.series, j.kind, j.id, {_SINCE}, "  # noqa: S608 - constants
    "(SELECT succeeded_ms FROM streaks WHERE type = 'series' AND name = t.series) "
    "FROM (SELECT series, min(seq) AS seq FROM tracked_jobs WHERE outcome = '' AND series <> '' GROUP BY series) t "
    "JOIN jobs j USING (seq) WHERE j.state = 'pending' AND (j.max_attempts <> 0 OR NOT EXISTS ("  # see `UNLIMITED`
    "SELECT 1 FROM tracked_jobs o CROSS JOIN jobs USING (seq) WHERE o.outcome = '' AND o.series = t.series "
    "AND state = 'running')) ORDER BY t.series"
)
_OLDEST_OF_SCHEDULES = (
    f"SELECT s.schedule, j.kind, j.id, {_SINCE}, "  # noqa: S608 - constants
    "(SELECT succeeded_ms FROM streaks WHERE type = 'schedule' AND name = s.schedule) "
    "FROM (SELECT schedule, min(seq) AS seq FROM scheduled_jobs WHERE NOT has_failed GROUP BY schedule) s "
    "JOIN jobs j USING (seq) WHERE j.state = 'pending' ORDER BY s.schedule"
)
_OLDEST_OF_LOOP = (
    f"SELECT grp, kind, id, {_SINCE}, state FROM jobs j INDEXED BY jobs_of_loops WHERE grp = ? "  # noqa: S608
    "AND grp >= 'loops/' AND grp < 'loops0' AND state IN ('pending', 'claimed', 'running') "
    "ORDER BY state = 'pending', seq LIMIT 1"
)
_FROM_RECURRING_WORK = (
    "SELECT 1 FROM version_facts WHERE name = ?1 AND definition IS NOT NULL "
    "AND version = (SELECT max(version) FROM files WHERE name = ?1)"
)


class Streak(NamedTuple):
    """What one kind, series, schedule or loop has left undone since it last succeeded."""

    type: str
    name: str
    kind: str = ""  # of a series
    params: str = "{}"  # of a series, as JSON
    # In a row, and for a kind, series or loop under its present definition.
    failures: int = 0  # includes the runs of a schedule that were missed or could not be submitted
    skips: int = 0  # runs that were due while the previous one was unfinished, or failures of earlier definitions
    usual_skips: int = 0
    first_ms: int = 0  # of the first failure or skip
    failed_ms: int | None = None  # of the last failure
    succeeded_ms: int | None = None
    job: str = ""  # of the last failure, like `worker` and `error`
    worker: str = ""
    error: str = ""

    @property
    def undone(self) -> int:
        """Unlike `failures`, this does not start again with a changed definition, which may be no fix."""
        return self.failures + self.skips

    @property
    def has_failed(self) -> bool:
        """Under any definition."""
        return self.failures > 0 or self.failed_ms is not None


class Unstarted(NamedTuple):
    """The oldest unfinished job of a series, schedule or loop, which waits for a node."""

    name: str  # the key of the series, the name of the schedule, or the group of the loop
    kind: str
    job: str
    since_ms: int  # when it last became pending
    succeeded_ms: int | None = None  # when another job of the series or schedule last completed


class StreakReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run
        self.has_one_count = partial(has_one_count, run)
        self.was_called_off = partial(was_called_off, run)
        self.verdicts = partial(verdicts.stored, run)

    def all(self) -> list[Streak]:
        """Leaves out the work whose last job has succeeded."""
        table = "streaks" if self.has_one_count() else failure_counts.STREAKS
        return [Streak(*row) for row in self._run(_STREAKS.format(table=table), ())]

    def of_type(self, type: str) -> dict[str, Streak]:
        """Like `all`, by name."""
        return {streak.name: streak for streak in self.all() if streak.type == type}

    def digests(self) -> dict[tuple[str, str], str]:
        """By type and name, as of the last `Watch`."""
        rows = self._run("SELECT type, name, digest FROM streaks WHERE digest <> ''", ())
        return {(type, name): digest for type, name, digest in rows}

    def is_from_recurring_work(self, name: str) -> bool:
        """Whether a job of the populator, a loop or a schedule has made the newest version of a name."""
        return bool(self._run(_FROM_RECURRING_WORK, (name,)).fetchall())

    def unstarted_of_series(self) -> list[Unstarted]:
        return [Unstarted(*row) for row in self._run(_OLDEST_OF_SERIES, ())]

    def unstarted_of_schedules(self) -> list[Unstarted]:
        return [Unstarted(*row) for row in self._run(_OLDEST_OF_SCHEDULES, ())]

    def unstarted_of_loop(self, group: str) -> list[Unstarted]:
        """Empty while any of its jobs runs."""
        rows = self._run(_OLDEST_OF_LOOP, (group,))
        return [Unstarted(*job) for *job, state in rows if state == "pending"]
