"""Divides the work of a kind into *runs*, whose numbers are never mixed. Pure.

A run is the jobs with one submitter and one combination of `vary` that publish one name.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from coordination.reads.history.response import WorkHistory, WorkStep


class DeclaredRun(NamedTuple):
    """A run that the definition in force asks for."""

    kind: str
    by: str
    name: str | None  # of the loop or schedule
    params: Mapping[str, str]
    publishes: str  # or "". It has a placeholder for each param that varies freely, such as a seed
    may_publish: Callable[[str], bool]


class Run(NamedTuple):
    by: str
    name: str | None
    params: Mapping[str, str] | None  # None: the variants that a limit has merged
    publishes: str | None
    is_retired: bool  # recurring work that the definition no longer has
    steps: list[WorkStep]


def runs_of(rows: Sequence[WorkHistory], declared: Sequence[DeclaredRun]) -> list[Run]:
    """Both arguments are of one kind. Current runs come first, then the jobs of users, and retired runs last."""
    runs: dict[str, Run] = {}
    for row in rows:
        params, publishes = row["variant"], row["publishes"]
        submitted = [run for run in declared if (run.by, run.name) == (row["by"], row["name"])]
        current = next((run for run in submitted if _includes(run, row, rows)), None)
        if current is not None and "{" in current.publishes:
            publishes = current.publishes
        is_retired = row["by"] not in ("user", "*") and not (submitted if params is None else current)
        run = Run(row["by"], row["name"], params, publishes, is_retired, [])
        runs.setdefault(repr(run), run).steps.extend(row["steps"])
    return sorted(runs.values(), key=lambda run: (run.is_retired, run.by == "user", sorted((run.params or {}).items())))


def _includes(run: DeclaredRun, row: WorkHistory, rows: Sequence[WorkHistory]) -> bool:
    """The history lacks the names of some work, such as that of 0.6.0. It is current until a name is recorded."""
    if row["variant"] != run.params:
        return False
    if row["publishes"] is not None:
        return run.may_publish(row["publishes"])
    of_series = (other for other in rows if all(other.get(key) == row.get(key) for key in ("by", "name", "variant")))
    return not run.publishes or "{" in run.publishes or not any(other["publishes"] for other in of_series)
