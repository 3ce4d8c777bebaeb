"""Finds jobs, arrays and services by name, and a user's last submission.

Only a service's name has an index, because one for all jobs would slow down every submission. A search reads the
newest jobs in slices, so that other queries can run in between. It skips the members of arrays, which are addressed
through their array.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.jobs.compound_fields import ComponentField
from coordination.jobs.provenance import INDIRECT
from coordination.jobs.records import JobLookup, NamedJob
from coordination.jobs.states import FINISHED
from coordination.jobs.values import services
from coordination.jobs.values.indexes import PLACEHOLDER
from coordination.queue.arrays import STATES, standing
from coordination.queue.specs import of_template
from coordination.reads.owners import Execute

SLICE = 10_000  # jobs and arrays examined per query
MOST_SLICES = 25
MOST_LISTED = 6  # of the newest jobs with one name, and of the unfinished ones
MOST_NAMES = 500
_AS_STORED = re.compile(r"[!#-\[\]-~]+")  # characters that JSON never escapes
_JOBS = (
    "SELECT seq, iif(instr(spec, ?1), json_array(id, state, created_ms, "
    "json_extract(CAST(spec AS TEXT), '$.name', '$.user', '$.component', ?2)), NULL) "
    "FROM jobs WHERE seq > ?3 AND seq < ?4 ORDER BY seq DESC"
)
_ARRAYS = (
    "SELECT seq, size, id, indexes, created_ms, template, state, blockers, "  # noqa: S608 - constants
    f"{', '.join(STATES)} FROM arrays WHERE seq < ? ORDER BY seq DESC"
)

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
        needle = max(_AS_STORED.findall(self.name or self.user or ""), key=len, default='"').encode()
        for examined, (number, found) in enumerate(_newest(execute, self._before, needle), 1):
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
    for seq, size, id, indexes, created_ms, template, state, blockers, *counts in execute(_ARRAYS, (before,)):
        yield from _jobs(execute, seq + size, before, needle)
        spec = of_template(template)
        state_now, name = standing(state, blockers, dict(zip(STATES, counts, strict=True))), spec.get("name")
        shown = name and name.replace(PLACEHOLDER, indexes)
        job = _named(seq, id, state_now, created_ms, shown, spec.get("user"), indexes)
        yield seq, _candidate(job, name, spec.get("component"), is_indirect=spec.get("indirect", False))
        before = seq
    yield from _jobs(execute, 0, before, needle)


def _jobs(execute: Execute, after: int, before: int, needle: bytes) -> Iterator[tuple[int, _Candidate | None]]:
    for seq, fields in execute(_JOBS, (needle, f"$.{INDIRECT}", after, before)):
        if fields:
            id, state, created_ms, (name, user, component, is_indirect) = json.loads(fields)
            job = _named(seq, id, state, created_ms, name, user, None)
            yield seq, _candidate(job, name, component, is_indirect=is_indirect)
        else:
            yield seq, None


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
