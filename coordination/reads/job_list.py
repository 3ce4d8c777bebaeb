"""The job list for people, in which an array is one row. Running jobs come first, then queued, then finished ones.

Each part is sorted newest first, by finish time for finished jobs and by submission for the others. `QueueReader.jobs`
is the list for programs, and includes array members. A job with components is one row, that of its first, unless the
list is filtered by more than the user.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from heapq import merge
from itertools import chain
from operator import itemgetter
from typing import NamedTuple

from coordination.jobs.outcome import is_part
from coordination.jobs.received import as_record
from coordination.jobs.records import ArrayRow, ArraySummary, JobRecord
from coordination.queue.arrays import STATES, standing
from coordination.reads.owners import IS_SINGLE, Execute, condition, indexed_field, needle_for, owners

OVER, WAITS, RUNS = range(3)  # the parts, from the last to the first
STATES_OF = {RUNS: ("running", "claimed"), WAITS: ("pending", "waiting"), OVER: ("completed", "failed", "cancelled")}
PART_OF = {state: part for part, states in STATES_OF.items() for state in states}
SCAN_LIMIT = 20_000  # jobs examined per state and page
PAGE_BYTES = 2 << 20  # of specs and results per page
CURSOR = r"^[0-2]\.[0-9]{1,16}\.[0-9]{1,16}$"
LAST = 10**16 - 1  # greater than every time and number

Row = JobRecord | ArrayRow


class RowSortKey(NamedTuple):
    """A row's sort key, in descending order. `at_ms` is the finish time, or 0 for an unfinished job."""

    part: int
    at_ms: int
    seq: int

    def __str__(self) -> str:
        return f"{self.part}.{self.at_ms}.{self.seq}"


FIRST = RowSortKey(RUNS, LAST, LAST)


def place_of(cursor: str) -> RowSortKey:
    """Parses a cursor. Raises ValueError with a message for the user."""
    if not re.fullmatch(CURSOR, cursor, re.ASCII):
        raise ValueError("must be the `cursor` of the previous page")
    return RowSortKey(*map(int, cursor.split(".")))


class _Array(NamedTuple):
    """The fields of an array that sorting and filtering need."""

    seq: int
    id: str
    kind: str
    group: str
    state: str
    finished_ms: int | None
    counts: Mapping[str, int]
    to_come: int


class JobListQuery:
    """Queries through `execute`, on the thread of its `QueueReader`."""

    def __init__(
        self, execute: Execute, job: Callable[[str], JobRecord | None], array: Callable[[str], ArraySummary | None]
    ) -> None:
        self._execute, self._job, self._array = execute, job, array

    def page(
        self, filters: Mapping[str, str], limit: int, after: RowSortKey = FIRST
    ) -> tuple[list[Row], RowSortKey | None]:
        """Up to `limit` records of jobs and arrays, and the cursor of the next page, or None at the end. `filters` maps
        state, kind, grp or user to a value. An array matches the state of any of its members. A page examines at most
        SCAN_LIMIT jobs per state, so it may be short or empty and still have a cursor."""
        found: list[Row] = []
        size, last = 0, after
        for place, array_id in self._rows(filters, after):
            if array_id is None:
                return found, place
            if len(found) == limit or size >= PAGE_BYTES:
                return found, last
            last = place
            record: Row | None
            if array_id:
                record, weight = (summary := self._array(array_id)), 1_000
                if summary is not None:
                    summary.pop("grid", None)  # it may have thousands of rows
            else:
                query = "SELECT id, length(spec) + coalesce(length(result), 0) FROM jobs WHERE seq = ?"
                id, weight = self._execute(query, (place.seq,)).fetchone()
                record = self._job(id)
            if record is not None and (filters.keys() - {"user"} or not is_part(as_record(record))):
                found.append(record)
                size += weight
        return found, None

    def _rows(self, filters: Mapping[str, str], after: RowSortKey) -> Iterator[tuple[RowSortKey, str | None]]:
        """Yields (place, id) for the rows after `after`. The id is that of an array, "" for a job, or None when the
        scan limit is reached at this place."""
        wanted, user = filters.get("state"), filters.get("user")
        unfinished = list(self._arrays("finished_ms IS NULL", user))
        for part in range(after.part, -1, -1):
            states = [state for state in STATES_OF[part] if wanted in (None, state)]
            if not states:
                continue
            begin = after if part == after.part else RowSortKey(part, LAST, LAST)
            singles = self._finished_singles if part == OVER else self._unfinished_singles
            rows = [singles(state, begin, filters) for state in states]
            arrays: Iterable[tuple[RowSortKey, str]] = sorted(_chosen(unfinished, begin, filters), reverse=True)
            if part == OVER:
                finished = self._arrays("finished_ms IS NOT NULL ORDER BY finished_ms DESC, seq DESC", user)
                arrays = chain(arrays, _chosen(finished, begin, filters))
            chosen = (row for row in arrays if self._is_owned(row[1], user))
            yield from merge(chosen, *rows, key=itemgetter(0), reverse=True)

    def _is_owned(self, array: str, user: str | None) -> bool:
        return user is None or owners(self._execute, [array])[array] == user

    def _finished_singles(
        self, state: str, after: RowSortKey, filters: Mapping[str, str]
    ) -> Iterator[tuple[RowSortKey, str | None]]:
        """The jobs in one final state that are not array members."""
        index, is_of_user = "singles_done", "1"
        if "user" in filters:
            index, is_of_user = "singles_done_of_user", f"{indexed_field('user')} = :user"
        scan = (
            f"SELECT finished_ms, seq, {condition(filters)} FROM jobs INDEXED BY {index} "  # noqa: S608
            f"WHERE {is_of_user} AND state = :state AND {IS_SINGLE} "
            "AND finished_ms <= :at_ms AND (finished_ms, seq) < (:at_ms, :seq) "
            "ORDER BY finished_ms DESC, seq DESC"
        )
        values = {**filters, "state": state, "at_ms": after.at_ms, "seq": after.seq}
        for examined, (at_ms, seq, hit) in enumerate(self._execute(scan, values), 1):
            if hit:
                yield RowSortKey(OVER, at_ms, seq), ""
            if examined == SCAN_LIMIT:
                yield RowSortKey(OVER, at_ms, seq), None
                return

    def _unfinished_singles(
        self, state: str, after: RowSortKey, filters: Mapping[str, str]
    ) -> Iterator[tuple[RowSortKey, str | None]]:
        """The jobs in one other state that are not array members."""
        scan = (
            f"SELECT seq, {IS_SINGLE}, {condition(filters)} FROM jobs INDEXED BY jobs_by_state "  # noqa: S608
            "WHERE state = :state AND seq < :seq ORDER BY seq DESC"
        )
        values = {**filters, "state": state, "seq": after.seq}
        rows = self._execute(scan, values)
        for examined in range(1, SCAN_LIMIT + 1):
            if (row := next(rows, None)) is None:
                return
            seq, is_single, hit = row
            if not is_single:  # skip the rest of its array
                (seq,) = self._execute("SELECT max(seq) FROM arrays WHERE seq < ?", (seq,)).fetchone()
                rows = self._execute(scan, values | {"seq": seq})
            elif hit:
                yield RowSortKey(after.part, 0, seq), ""
            if examined == SCAN_LIMIT:
                yield RowSortKey(after.part, 0, row[0]), None

    def _arrays(self, selection: str, user: str | None) -> Iterator[_Array]:
        """The arrays that this SQL selects. With `user`, most of the other users' arrays are left out."""
        query = (
            "SELECT seq, size, id, kind, grp, state, finished_ms, blockers, closed, made, "  # noqa: S608 - constants
            f"{', '.join(STATES)} FROM arrays WHERE (?1 IS NULL OR instr(template, ?1)) AND {selection}"
        )
        rows = self._execute(query, (None if user is None else needle_for(user),))
        for seq, size, id, kind, group, state, finished, blockers, closed, made, *counted in rows:
            counts = dict(zip(STATES, counted, strict=True))
            to_come = 0 if closed or state else size - made
            counts["cancelled"] += size - made - to_come
            yield _Array(seq, id, kind, group, standing(state, blockers, counts), finished, counts, to_come)


def _chosen(
    arrays: Iterable[_Array], after: RowSortKey, filters: Mapping[str, str]
) -> Iterator[tuple[RowSortKey, str]]:
    """The arrays in one part of the list that pass the filters."""
    wanted = filters.get("state")
    for array in arrays:
        if filters.get("kind", array.kind) != array.kind or filters.get("grp", array.group) != array.group:
            continue
        if wanted and not (array.counts[wanted] or (wanted == "waiting" and array.to_come)):
            continue
        part = PART_OF[wanted or array.state]
        # An unfinished array sorts first among finished jobs.
        place = RowSortKey(part, (array.finished_ms or LAST) if part == OVER else 0, array.seq)
        if part == after.part and place < after:
            yield place, array.id
