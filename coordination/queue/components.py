"""What the state machine remembers and checks for jobs with components (docs/internals/components.md).

The queue has no table for them. A component's lane names its job, and the first component's spec lists all ids.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from coordination.causes import BY_HAND
from coordination.errors import Refused
from coordination.jobs.states import FINISHED, NOT_STARTED
from coordination.queue import specs, traits
from coordination.queue.arrays import Array, ArrayTable
from coordination.queue.commands import NewJob
from coordination.queue.dependencies import Dependencies
from coordination.queue.tables import deleted_files


class Change(NamedTuple):
    """The component or the copy with this `id` is new, or has finished. `job` is the id of the first component."""

    job: str
    name: str
    id: str


class Components:
    """On the state machine's connection. `changes` are those of the current entry."""

    def __init__(self, run: Callable[..., Any], arrays: ArrayTable, deps: Dependencies) -> None:
        self._run, self._arrays, self._deps = run, arrays, deps
        self.changes: list[Change] = []

    def note(self, id: str, lane: str) -> None:
        if traits.is_component(lane):
            job, name, _ = json.loads(lane)["part_of"]
            self.changes.append(Change(job, name, id))

    def created(self, jobs: Iterable[NewJob]) -> None:
        for job in jobs:
            self.note(job.id, job.requires)

    def moved(self, id: str, seq: int, lane: str, old: str, new: str, index: int) -> None:
        """Takes note of a copy's transition in the entry `index`. Those that need it restart with its only copy."""
        array = self._arrays.of(seq)
        if new == "failed" or (new in FINISHED and array is None):
            self.note(id, lane)
        elif old == "running" and new in NOT_STARTED and (array is None or array.size == 1):
            spec = specs.changed(self._spec(id), {"restarted_at": index})
            self._run("UPDATE jobs SET spec = ? WHERE seq = ?", (spec, seq))

    def others(self, job: str) -> dict[str, str]:
        """The ids of all components but the first, by name."""
        return {name: id for name, id in specs.parsed(self._spec(job))["component"]["ids"].items() if id != job}

    def has_started(self, seq: int) -> bool:
        """Whether a process of this copy has started since it was submitted or retried."""
        query = "SELECT state FROM history WHERE seq = ? AND (state = 'running' OR reason = ?) ORDER BY n DESC LIMIT 1"
        return bool(self._run(query, (seq, BY_HAND)).fetchall() == [("running",)])

    def failure(self, change: Change) -> tuple[str, int | None]:
        """The error and the exit code with which a failed copy ends its job."""
        error, exit_code = self._run("SELECT error, exit_code FROM jobs WHERE id = ?", (change.id,)).fetchone()
        _, dot, index = change.id.partition(".")
        return f"component {change.name}{dot}{index} failed: {error}", exit_code

    def retry_refusal(self, id: str, lane: str) -> Refused | None:
        """Why this finished copy cannot be retried, or the job whose first component it is."""
        job = json.loads(lane)["part_of"][0]
        if id != job:
            first = self._deps.find(job)
            is_over = first is None or first.state in FINISHED
            return Refused(409, f"it is a component of job {job}; retry that job", field="id") if is_over else None
        for name, other in self.others(job).items():
            found, array = self._deps.find(other), self._arrays.by_id(other)
            if (
                found is None
                or (array and array.pruned)
                or deleted_files.lacks_inputs(self._run, self._arrays, found.seq)
            ):
                return Refused(409, f"its component {name} was deleted; submit the job again", field="id")
            if found.state not in FINISHED:
                return Refused(409, f"its component {name} is being cancelled; retry once that is over", field="state")
            if broken := self._deps.named(self._arrays.template(array).spec if array else self._spec(other)).broken:
                sentence = f"its component {name} depends on {broken.id}, which is {broken.state}; retry that first"
                return Refused(409, sentence, field="depends_on")
        return None

    def reopen(self, array: Array) -> list[str]:
        """Lets a finished array create its remaining copies, and returns the ids of the others."""
        (indexes,) = self._run("SELECT indexes FROM arrays WHERE seq = ?", (array.seq,)).fetchone()
        self._arrays.resume(array, self._arrays.template(array), indexes)
        return [f"{array.id}.{array.indexes.at(n)}" for n in range(array.made)]

    def _spec(self, id: str) -> bytes:
        spec: bytes = self._run("SELECT spec FROM jobs WHERE id = ?", (id,)).fetchone()[0]
        return spec
