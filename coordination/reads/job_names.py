"""Finds jobs, arrays and services by name, and a user's last submission.

A search reads the newest jobs in slices, so that other queries can run in between. A search for one name reads only
the jobs that an index lists under it. It skips the members of arrays, which are addressed through their array.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass, field
from heapq import merge
from operator import itemgetter
from typing import Any, NamedTuple

from coordination.jobs.compound_fields import ComponentField
from coordination.jobs.provenance import INDIRECT
from coordination.jobs.records import JobLookup, NamedJob
from coordination.jobs.states import FINISHED
from coordination.jobs.values import services
from coordination.jobs.values.indexes import PLACEHOLDER
from coordination.queue.arrays import STATES, standing
from coordination.queue.specs import of_template
from coordination.reads.owners import IS_SINGLE, Execute, indexed_field, needle_for

SLICE = 10_000  # jobs and arrays examined per query
MOST_SLICES = 25
MOST_LISTED = 6  # of the newest jobs with one name, and of the unfinished ones
MOST_NAMES = 500
_FIELDS = (
    "json_array(id, state, created_ms, "
    f"json_extract(CAST(spec AS TEXT), '$.name', '$.user', '$.component', '$.{INDIRECT}'))"
)
_JOBS = f"SELECT seq, iif(instr(spec, ?), {_FIELDS}, NULL) FROM jobs WHERE seq > ? AND seq < ? ORDER BY seq DESC"  # noqa: S608
_JOBS_NAMED = f"""
SELECT seq, {_FIELDS} FROM jobs INDEXED BY singles_by_name
WHERE {indexed_field("name")} = ?1 AND seq < ?2 AND {IS_SINGLE} AND instr(spec, '"name"')
UNION SELECT seq, {_FIELDS} FROM jobs INDEXED BY singles_by_component
WHERE {indexed_field("component.name")} = ?1 AND seq < ?2 AND {IS_SINGLE} AND instr(spec, '"component"')
ORDER BY seq DESC"""  # noqa: S608 - constants
_ARRAYS = (
    "SELECT seq, size, id, indexes, created_ms, template, state, blockers, "  # noqa: S608 - constants
    f"{', '.join(STATES)} FROM arrays WHERE seq < ?"
)
# Lists show an array's name with its indexes in place of the placeholder.
_ARRAYS_NAMED = f"{_ARRAYS} AND (instr(template, ?) OR instr(?, indexes)) ORDER BY seq DESC"

MOST_ENDED = 10  # the newest services of one name
# The range of keys repeats the condition of the partial index, so that SQLite uses it.
_ENDED = (
    "SELECT id FROM jobs WHERE unique_key = ? AND unique_key >= 'service:' AND unique_key < 'service;' "
    "AND max_attempts = ? AND finished_ms IS NOT NULL ORDER BY finished_ms DESC, seq DESC LIMIT ?"
)
_NAMED = (
    "SELECT unique_key, id FROM jobs INDEXED BY jobs_unique WHERE unique_key IS NOT NULL "
    "AND state IN ('waiting', 'pending', 'claimed', 'running') AND max_attempts = ?2 "
    "AND unique_key >= ?1 AND unique_key < ?1 || char(1114111) AND substr(unique_key, -length(?3)) = ?3"
)


class _Candidate(NamedTuple):
    job: NamedJob
    names: tuple[str | None, ...]  # an array is found by its name as submitted, and as lists show it
    is_indirect: bool


@dataclass(slots=True)
class NameSearch:
    """A search for the jobs with this `name`, for the `last` one that a person submitted, or else for the newest job of
    each recent name. Call `step` until it returns False."""

    user: str | None
    name: str | None = None
    last: bool = False
    _found: dict[str, NamedJob] = field(default_factory=dict)
    _unfinished: int = 0
    _before: int = 1 << 62
    _slices: int = 0
    _is_complete: bool = False

    @property
    def result(self) -> JobLookup:
        return {"jobs": list(self._found.values()), "complete": self._is_complete}

    def step(self, execute: Execute) -> bool:
        """Examines the next slice, on the thread of a `QueueReader`. Returns whether another one should follow."""
        self._slices += 1
        if self.name is None:
            candidates = _newest(execute, self._before, needle_for(self.user or ""))
        else:
            candidates = _newest_named(execute, self._before, self.name)
        for examined, (number, found) in enumerate(candidates, 1):
            self._before = number
            if found is not None and self.user in (None, found.job["user"]) and self._add(*found):
                self._is_complete = self.last or self.name is not None
                return False
            if examined == SLICE:
                return self._slices < MOST_SLICES and (self.last or self.name is not None)
        self._is_complete = True
        return False

    def _add(self, record: NamedJob, names: tuple[str | None, ...], is_indirect: bool) -> bool:
        """Keeps the record if it matches. Returns whether no more are needed."""
        if self.last:
            self._found = {} if is_indirect else {record["id"]: record}
            return not is_indirect
        if self.name is None:
            if record["name"] is not None:
                self._found.setdefault(record["name"], record)
            return len(self._found) == MOST_NAMES
        if self.name in names:
            is_unfinished = record["state"] not in FINISHED
            self._unfinished += is_unfinished
            if is_unfinished or len(self._found) < MOST_LISTED:
                self._found[record["id"]] = record
        return self._unfinished == MOST_LISTED


def _newest(execute: Execute, before: int, needle: bytes) -> Iterator[tuple[int, _Candidate | None]]:
    """(number, record) of the jobs and arrays below number `before`. A job whose spec lacks `needle` has no record."""
    for row in execute(f"{_ARRAYS} ORDER BY seq DESC", (before,)):
        seq, size = row[:2]
        yield from map(_job, execute(_JOBS, (needle, seq + size, before)))
        yield _array(row)
        before = seq
    yield from map(_job, execute(_JOBS, (needle, 0, before)))


def _newest_named(execute: Execute, before: int, name: str) -> Iterator[tuple[int, _Candidate | None]]:
    """As `_newest`, for those that may have this name."""
    jobs = map(_job, execute(_JOBS_NAMED, (name, before)))
    arrays = map(_array, execute(_ARRAYS_NAMED, (before, needle_for(name), name)))
    yield from merge(jobs, arrays, key=itemgetter(0), reverse=True)


def _job(row: tuple[int, str | None]) -> tuple[int, _Candidate | None]:
    seq, fields = row
    if fields is None:
        return seq, None
    id, state, created_ms, (name, user, component, is_indirect) = json.loads(fields)
    job = _named(seq, id, state, created_ms, name, user, None)
    return seq, _candidate(job, name, component, is_indirect=is_indirect)


def _array(row: tuple[Any, ...]) -> tuple[int, _Candidate | None]:
    seq, _size, id, indexes, created_ms, template, state, blockers, *counts = row
    spec = of_template(template)
    name = spec.get("name")
    state_now = standing(state, blockers, dict(zip(STATES, counts, strict=True)))
    job = _named(seq, id, state_now, created_ms, name and name.replace(PLACEHOLDER, indexes), spec.get("user"), indexes)
    return seq, _candidate(job, name, spec.get("component"), is_indirect=spec.get("indirect", False))


def _candidate(job: NamedJob, name: str | None, component: ComponentField | None, *, is_indirect: bool) -> _Candidate:
    """A component is also found by its own name. Only the first one can be the `last` job."""
    if component is None:
        return _Candidate(job, (name, job["name"]), is_indirect)
    return _Candidate(job, (name, job["name"], component["name"]), is_indirect or component["job"] != job["id"])


def _named(
    seq: int, id: str, state: str, created_ms: int, name: str | None, user: str | None, array: str | None
) -> NamedJob:
    at = created_ms / 1000
    return {"id": id, "number": seq, "name": name, "user": user, "state": state, "array": array, "created_at": at}


def services_named(execute: Execute, name: str) -> dict[str | None, str]:
    """The ids of the unfinished services with this name, by user."""
    rows = execute(_NAMED, (services.KEY_PREFIX, services.UNLIMITED, f"/{name}"))
    return {key.removeprefix(services.KEY_PREFIX).removesuffix(f"/{name}") or None: id for key, id in rows}


def ended_services(execute: Execute, key: str) -> list[str]:
    """The ids of the failed and cancelled services with this unique key, starting with the last to end."""
    return [id for (id,) in execute(_ENDED, (key, services.UNLIMITED, MOST_ENDED))]
