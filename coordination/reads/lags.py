"""Queries about how far the jobs of a series lag behind the models that they read."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from typing import Annotated, Any

from typing_extensions import TypedDict

from coordination.jobs.values import choices
from coordination.queue.versions import choosing
from coordination.responses import says

_OF_RUNNING_JOBS = (
    "SELECT DISTINCT coalesce(ancestors, '{}') FROM tracked_jobs t CROSS JOIN jobs j USING (seq) "
    "LEFT JOIN job_descent USING (seq) WHERE t.outcome = '' AND t.series = ? AND j.state IN ('claimed', 'running')"
)
_OF_NEWEST_VERSION = (
    "SELECT ancestors FROM version_facts WHERE name = ?2 "
    "AND version = (SELECT max(version) FROM lineage WHERE series = ?1 AND name = ?2)"
)
_DROPPED = "SELECT count(*) FROM dropped_versions WHERE name = ? AND version > ? AND version <= ?"


class Lag(TypedDict):
    """How many versions of a model are newer than those that the running players and their newest output have used.
    Withdrawn and dropped versions do not count."""

    name: Annotated[str, says("of the model")]
    version: Annotated[int, says("the one that a job would get now")]
    least: int
    most: int


class LagReads:
    """On the connection of a `QueueReader`. `run` executes a statement there."""

    def __init__(self, run: Callable[..., Any]) -> None:
        self._run = run

    def of_series(self, key: str, publishes: str, forms: Mapping[str, str]) -> list[Lag]:
        """`forms` has the form in which the series reads each model, such as ``latest``."""
        run = self._run
        if not forms or not run("SELECT 1 FROM meta WHERE key = 'descent'", ()).fetchall():
            return []  # 0.6.0 records no ancestors
        rows = [*run(_OF_RUNNING_JOBS, (key,)), *run(_OF_NEWEST_VERSION, (key, publishes))]
        used = [json.loads(ancestors) for (ancestors,) in rows]
        lags: list[Lag] = []
        for name, form in forms.items() if used else ():
            for version in choosing.select(run, name, form if form and choices.is_tag(form) else choices.LATEST, 0):
                behind = [self._between(name, highest.get(name, 0), version) for highest in used]
                lags.append({"name": name, "version": version, "least": min(behind), "most": max(behind)})
        return lags

    def _between(self, name: str, used: int, newest: int) -> int:
        """Counts by numbers, because `keep` may have deleted the versions."""
        dropped: int = self._run(_DROPPED, (name, used, newest)).fetchall()[0][0]
        return max(newest - used - dropped, 0)
