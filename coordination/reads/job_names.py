"""Finds jobs and arrays by name, and a user's last submission.

Names have no index, because it would slow down every submission. A search reads the newest jobs in slices, so that
other queries can run in between. It skips the members of arrays, which are addressed through their array.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

import msgpack

from coordination.jobs.provenance import INDIRECT
from coordination.queue.arrays import STATES, standing
from coordination.queue.commands import NewJob

SLICE = 10_000  # jobs and arrays examined per query
MOST_SLICES = 25
MOST_LISTED = 6  # of the newest jobs with one name, and of the unfinished ones
MOST_NAMES = 500
FINISHED = ("completed", "failed", "cancelled")
_AS_STORED = re.compile(r"[!#-\[\]-~]+")  # characters that JSON never escapes
_PLACEHOLDER = "{array_index}"
_JOBS = (
    "SELECT seq, iif(instr(spec, ?1), json_array(id, state, created_ms, "
    "json_extract(CAST(spec AS TEXT), '$.name', '$.user', ?2)), NULL) "
    "FROM jobs WHERE seq > ?3 AND seq < ?4 ORDER BY seq DESC"
)
_ARRAYS = (
    "SELECT seq, size, id, indexes, created_ms, template, state, blockers, "  # noqa: S608 - constants
    f"{', '.join(STATES)} FROM arrays WHERE seq < ? ORDER BY seq DESC"
)

Execute = Callable[[str, Any], Any]
Record = dict[str, Any]


@dataclass(slots=True)
class NameSearch:
    """A search for the jobs with this `name`, for the `last` one that a person submitted, or else for the newest job of
    each recent name. Call `step` until it returns False."""

    user: str | None
    name: str | None = None
    last: bool = False
    _found: dict[Any, Record] = field(default_factory=dict)
    _unfinished: int = 0
    _before: int = 1 << 62
    _slices: int = 0
    _is_complete: bool = False

    @property
    def result(self) -> Record:
        return {"jobs": list(self._found.values()), "complete": self._is_complete}

    def step(self, execute: Execute) -> bool:
        """Examines the next slice, on the thread of a `QueueReader`. Returns whether another one should follow."""
        self._slices += 1
        needle = max(_AS_STORED.findall(self.name or self.user or ""), key=len, default='"').encode()
        for examined, (number, record) in enumerate(_newest(execute, self._before, needle), 1):
            self._before = number
            if record is not None and self.user in (None, record["user"]) and self._add(record):
                self._is_complete = self.last or self.name is not None
                return False
            if examined == SLICE:
                return self._slices < MOST_SLICES and (self.last or self.name is not None)
        self._is_complete = True
        return False

    def _add(self, record: Record) -> bool:
        """Keeps the record if it matches. Returns whether no more are needed."""
        is_indirect, names = record.pop(INDIRECT), record.pop("names")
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


def _newest(execute: Execute, before: int, needle: bytes) -> Iterator[tuple[int, Record | None]]:
    """(number, record) of the jobs and arrays below number `before`. A job whose spec lacks `needle` has no record."""
    for seq, size, id, indexes, created_ms, template, state, blockers, *counts in execute(_ARRAYS, (before,)):
        yield from _jobs(execute, seq + size, before, needle)
        spec = json.loads(NewJob(*msgpack.unpackb(template, use_list=False)).spec)
        state_now = standing(state, blockers, dict(zip(STATES, counts, strict=True)))
        record = _record(seq, id, state_now, created_ms, [spec.get(key) for key in ("name", "user", INDIRECT)])
        shown = record["name"] and record["name"].replace(_PLACEHOLDER, indexes)  # as lists show it
        yield seq, record | {"array": indexes, "name": shown, "names": (record["name"], shown)}
        before = seq
    yield from _jobs(execute, 0, before, needle)


def _jobs(execute: Execute, after: int, before: int, needle: bytes) -> Iterator[tuple[int, Record | None]]:
    for seq, fields in execute(_JOBS, (needle, f"$.{INDIRECT}", after, before)):
        yield seq, _record(seq, *json.loads(fields)) if fields else None


def _record(seq: int, id: str, state: str, created_ms: int, of_spec: list[Any]) -> Record:
    name, user, is_indirect = of_spec
    shown = {"id": id, "number": seq, "name": name, "user": user, "state": state, "array": None}
    return shown | {"created_at": created_ms / 1000, "names": (name,), INDIRECT: is_indirect}
