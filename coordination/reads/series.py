"""Queries about the series of kinds (`coordination.jobs.series`), by which the populator decides."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, NamedTuple

from coordination.jobs.kinds import Kind
from coordination.jobs.series import KEY_PREFIX, JobSeries
from coordination.queue.versions import keeping, replacing
from coordination.queue.versions.series import count_unused, last_used, stored_former_names
from coordination.reads import keep_changes

_ROWS = (
    "SELECT key, populated_ms, stale_starts, "
    "EXISTS (SELECT 1 FROM tracked_jobs WHERE outcome = '' AND series = s.key) "
    "FROM series s WHERE kind = ?"
)
_TRIGGERED = (
    "SELECT s.key, s.axes, j.id FROM jobs j INDEXED BY jobs_unique JOIN tracked_jobs t USING (seq) "
    "JOIN series s ON s.key = t.series WHERE j.unique_key > ?1 || '/' AND j.unique_key < ?1 || '0' "
    "AND j.unique_key IS NOT NULL AND j.state IN ('waiting', 'pending', 'claimed', 'running') AND j.kind = ?2"
)
_UNFINISHED = (
    "SELECT t.series, j.state, count(*) FROM tracked_jobs t JOIN jobs j USING (seq) "
    "WHERE t.outcome = '' AND t.series <> '' GROUP BY 1, 2"
)
# The run of a schedule may be an array, which has no row among the jobs.
_UNFINISHED_OF_SCHEDULES = (
    "SELECT s.schedule, coalesce(j.state, 'running'), count(*) FROM scheduled_jobs s LEFT JOIN jobs j USING (seq) "
    "WHERE NOT s.has_failed GROUP BY 1, 2"
)
_RECURRING = (
    "SELECT count(*) FROM (SELECT seq FROM tracked_jobs WHERE outcome = '' AND series <> '' "
    "UNION SELECT seq FROM scheduled_jobs JOIN jobs USING (seq) WHERE NOT has_failed)"
)


class SeriesRow(NamedTuple):
    populated_ms: int | None = None  # when the populator last submitted a job
    stale_starts: int = 0  # of its jobs, in a row
    has_unfinished: bool = False


class Triggered(NamedTuple):
    """An unfinished job that a trigger has submitted."""

    kind: str
    series: str
    axes: str
    id: str


class SeriesReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run
        self.last_used = partial(last_used, run)
        self.rules = partial(keeping.stored_rules, run)
        self.of_kind = partial(keeping.series_of_kind, run)
        self.surplus = partial(keeping.surplus, run)
        self.old_jobs = partial(keeping.old_jobs, run)
        self.slowest_reader = partial(keeping.slowest_reader, run)
        self.expired = partial(keeping.expired, run)
        self.losses = partial(keep_changes.losses, run)
        self.notices = partial(keep_changes.notices, run)
        self.made_since = partial(keep_changes.made_since, run)
        self.recent_gaps = partial(keeping.recently_missed, run)
        self.populated_jobs = partial(replacing.unfinished_jobs, run)
        self.may_replace = partial(replacing.may_replace, run)

    def schedules_of_users(self) -> list[str]:
        """The bodies of those that are not part of the definition."""
        return [body for (body,) in self._run("SELECT body FROM schedules WHERE origin <> 'file'", ())]

    def totals(self) -> Counter[tuple[str, str]]:
        """The queue's totals. Those of a renamed kind include its former names, so its `total` and its seeds go on."""
        heirs = {name: kind for kind, names in stored_former_names(self._run).items() for name in names}
        totals = Counter[tuple[str, str]]()
        for kind, what, jobs in self._run("SELECT kind, what, n FROM totals", ()):
            totals[heirs.get(kind, kind), what] += jobs
        return totals

    def keys(self, kind: str) -> list[str]:
        """Includes the series of earlier definitions."""
        return [key for (key,) in self._run("SELECT key FROM series WHERE kind = ? ORDER BY key", (kind,))]

    def rows(self, kind: str) -> dict[str, SeriesRow]:
        return {key: SeriesRow(*row) for key, *row in self._run(_ROWS, (kind,))}

    def populated_ms(self, kind: str, until_ms: int) -> int | None:
        """When the populator last submitted a job of this kind, ignoring later times than `until_ms`."""
        query = "SELECT max(populated_ms) FROM series WHERE kind = ? AND populated_ms <= ?"
        at_ms: int | None = self._run(query, (kind, until_ms)).fetchall()[0][0]
        return at_ms

    def triggered(self, kind: str) -> list[Triggered]:
        """Includes the jobs of its former names."""
        names = (kind, *stored_former_names(self._run).get(kind, ()))
        return [Triggered(name, *row) for name in names for row in self._run(_TRIGGERED, (KEY_PREFIX + name, name))]

    def unfinished(self) -> dict[tuple[str, str], int]:
        """The number of unfinished jobs, by series and state."""
        return {(key, state): jobs for key, state, jobs in self._run(_UNFINISHED, ())}

    def unfinished_of_schedules(self) -> dict[tuple[str, str], int]:
        """The number of unfinished runs, by schedule and state."""
        return {(name, state): runs for name, state, runs in self._run(_UNFINISHED_OF_SCHEDULES, ())}

    def count_recurring(self) -> int:
        """The number of unfinished jobs that belong to a series or a schedule."""
        jobs: int = self._run(_RECURRING, ()).fetchall()[0][0]
        return jobs

    def unused(self, kind: Kind, series: JobSeries, trigger: Mapping[str, int]) -> dict[str, int]:
        """The number of unused versions of each name, counted no further than the trigger needs."""
        windows = kind.windows_of(series)
        return {
            name: count_unused(self._run, name, self.last_used(series, name), most, in_window=name in windows)
            for name, most in trigger.items()
        }
