"""What the state machine remembers and checks for jobs with components (docs/internals/components.md).

The queue has no table for them. A component's lane names its job, and the first component's spec lists all ids.
The first component is a single job or an array, and the job has finished exactly when that has.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Iterable
from typing import Any, NamedTuple

from coordination.causes import BY_HAND
from coordination.errors import Refused
from coordination.jobs.states import FINISHED, NOT_STARTED
from coordination.queue import specs, traits
from coordination.queue.arrays import Array, ArrayTable
from coordination.queue.commands import NewJob, NoteWaiting
from coordination.queue.dependencies import Dependencies
from coordination.queue.tables import deleted_files, job_notes

_LAST_START_OR_RETRY = (
    "SELECT state FROM history WHERE seq > ?1 AND seq <= ?1 + ?2 AND (state = 'running' OR reason = ?3) "
    "ORDER BY at_ms DESC, state LIMIT 1"
)


def spec_of(run: Callable[..., Any], id: str) -> bytes:
    """The spec of a job, or that in the template of an array. It is empty if there is neither."""
    if row := run("SELECT spec FROM jobs WHERE id = ?", (id,)).fetchone():
        return bytes(row[0])
    if row := run("SELECT template FROM arrays WHERE id = ?", (id,)).fetchone():
        return specs.job_of_template(row[0]).spec
    return b"{}"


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
            job_notes.change(self._run, seq, restarted_at=index)

    def note_waiting(self, command: NoteWaiting) -> None:
        for id in command.ids:
            for (seq,) in self._run("SELECT seq FROM jobs WHERE id = ? AND state = 'claimed'", (id,)).fetchall():
                job_notes.change(self._run, seq, waited_until=command.until)

    def others(self, job: str) -> dict[str, str]:
        """The ids of all components but the first, by name."""
        return {name: id for name, id in specs.parsed(self._spec(job))["component"]["ids"].items() if id != job}

    def has_started(self, seq: int) -> bool:
        """Whether a process of this first component has started since it was submitted or retried."""
        if seq in self._arrays:
            array = self._arrays.at(seq)
            last = self._run(_LAST_START_OR_RETRY, (seq, array.size, BY_HAND)).fetchall()
            return bool(array.counts["running"] or last == [("running",)])
        query = "SELECT state FROM history WHERE seq = ? AND (state = 'running' OR reason = ?) ORDER BY n DESC LIMIT 1"
        return bool(self._run(query, (seq, BY_HAND)).fetchall() == [("running",)])

    def failure(self, change: Change) -> tuple[str, int | None]:
        """The error and the exit code with which a failed copy ends its job."""
        error, exit_code = self._run("SELECT error, exit_code FROM jobs WHERE id = ?", (change.id,)).fetchone()
        _, dot, index = change.id.partition(".")
        return f"component {change.name}{dot}{index} failed: {error}", exit_code

    def copies_in(self, array: Array, states: Collection[str]) -> list[str]:
        """The ids of the array's existing members in these states."""
        query = "SELECT id, state FROM jobs WHERE seq > ?1 AND seq <= ?1 + ?2 ORDER BY seq"
        return [id for id, state in self._run(query, (array.seq, array.size)) if state in states]

    def finished_array(self, id: str) -> Array | None:
        """The array with this id, if it is the first component of a job that has finished."""
        array = self._arrays.by_id(id)
        if array is None or not array.state or _job_of(self._arrays.template(array).requires) != id:
            return None
        return array

    def job_restarted_by(self, id: str, lane: str) -> str | None:
        """The finished job that a retry of this copy restarts, because the copy is one of its first component."""
        job = _job_of(lane)
        return job if job == id.partition(".")[0] and self._is_over(job) else None

    def retry_refusal(self, id: str, lane: str) -> Refused | None:
        """Why this finished copy cannot be retried, or the job that would restart with it."""
        job = _job_of(lane)
        if not self._is_over(job):
            return None
        if job != id.partition(".")[0]:
            return Refused(409, f"it is a component of job {job}; retry that job", field="id")
        return self._refusal_by_others(job)

    def array_refusal(self, first: Array, states: Collection[str]) -> Refused | None:
        """Why a finished job cannot be retried with those copies of its first component that are in these states."""
        if first.state not in states:
            sentence = f"job {first.id} is {first.state}; only failed or cancelled jobs can be retried"
            return Refused(409, sentence, field="state")
        name = specs.parsed(self._spec(first.id))["component"]["name"]
        lacks_copies = len(self.copies_in(first, states)) < sum(first.counts[state] for state in states)
        return self._refusal_by(name, first.id, lacks_copies=lacks_copies) or self._refusal_by_others(first.id)

    def _refusal_by_others(self, job: str) -> Refused | None:
        for name, id in self.others(job).items():
            array = self._arrays.by_id(id)
            if refused := self._refusal_by(name, id, lacks_copies=bool(array and array.pruned)):
                return refused
        return None

    def _refusal_by(self, name: str, id: str, *, lacks_copies: bool) -> Refused | None:
        found = self._deps.find(id)
        if found is None or lacks_copies or deleted_files.lacks_inputs(self._run, self._arrays, found.seq):
            return Refused(409, f"its component {name} was deleted; submit the job again", field="id")
        if found.state not in FINISHED:
            return Refused(409, f"its component {name} is being cancelled; retry once that is over", field="state")
        if broken := self._deps.named(self._spec(id)).broken:
            sentence = f"its component {name} depends on {broken.id}, which is {broken.state}; retry that first"
            return Refused(409, sentence, field="depends_on")
        return None

    def _is_over(self, job: str) -> bool:
        first = self._deps.find(job)
        return first is None or first.state in FINISHED

    def reopen(self, array: Array) -> list[str]:
        """Lets a finished array create its remaining copies, and returns the ids of the others."""
        (indexes,) = self._run("SELECT indexes FROM arrays WHERE seq = ?", (array.seq,)).fetchone()
        self._arrays.resume(array, self._arrays.template(array), indexes)
        return [f"{array.id}.{array.indexes.at(n)}" for n in range(array.made)]

    def _spec(self, id: str) -> bytes:
        return spec_of(self._run, id)


def _job_of(lane: str) -> str:
    """The id of the job of which a lane is a component, or ""."""
    return json.loads(lane)["part_of"][0] if traits.is_component(lane) else ""
