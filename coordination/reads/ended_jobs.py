"""Lists finished jobs in the order in which they finished, for programs that wait for results.

A reader that continues from an `EndedJobCursor` misses no job, because the queue's time does not decrease. Another job
may still finish within the mark's millisecond. `EndedJobCursor.given` detects that and the millisecond is read again,
so a job may be listed twice.

The queue's time does step back when a leader's clock is corrected by more than a minute. A client that has waited for a
long time should therefore also check its jobs directly.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from heapq import merge
from typing import NamedTuple

from coordination.jobs.records import JobRecord
from coordination.reads.owners import Execute, condition

STATES = ("completed", "failed", "cancelled")
SCAN_LIMIT = 20_000  # jobs examined per page
PAGE_BYTES = 2 << 20  # of specs and results per page
MARK = r"^([0-9]{1,11}(\.[0-9]{1,9})?|[0-9]{1,16}-[0-9]{1,16}-[0-9]{1,19})$"


class EndedJobCursor(NamedTuple):
    """A cursor after job `seq` of this millisecond. `given` is the sum of the job numbers read in it."""

    at_ms: int = 0
    seq: int = 0
    given: int = 0

    def __str__(self) -> str:
        return f"{self.at_ms}-{self.seq}-{self.given}"


def mark_of(text: str) -> EndedJobCursor:
    """Parses a mark or a time in unix seconds. Raises ValueError with a message for the user."""
    if not re.fullmatch(MARK, text, re.ASCII):
        raise ValueError("must be unix seconds, or the `cursor` of the previous page")
    if "-" in text:
        return EndedJobCursor(*map(int, text.split("-")))
    return EndedJobCursor(int(float(text) * 1000))


class EndedJobs:
    """Queries through `execute`, on the thread of its `QueueReader`. `job` builds a job's record."""

    def __init__(self, execute: Execute, job: Callable[[str], JobRecord | None]) -> None:
        self._execute, self._job = execute, job

    def page(
        self,
        after: EndedJobCursor,
        limit: int,
        *,
        filters: Mapping[str, str] | None = None,
        spans: Sequence[tuple[int, int]] | None = None,
    ) -> tuple[list[JobRecord], EndedJobCursor]:
        """Up to `limit` records, and the next mark. `filters` maps kind, grp, state, worker or user to a value. `spans`
        are sorted (first, last) ranges of job numbers. A page examines at most SCAN_LIMIT jobs, so it may be empty
        although the mark has advanced."""
        filters = filters or {}
        states = [state for state in STATES if filters.get("state") in (None, state)]
        if spans:  # nothing can follow once all these jobs are found
            limit = min(limit, sum(last - first + 1 for first, last in spans))
        found: list[JobRecord] = []
        last, size = self._checked(after, states), 0
        for looked_at, (at_ms, seq, id, hit, weight) in enumerate(self._rows(last, states, filters)):
            if looked_at == SCAN_LIMIT or len(found) == limit or size >= PAGE_BYTES:
                break
            last = EndedJobCursor(at_ms, seq, (last.given if last.at_ms == at_ms else 0) + seq)
            record = self._job(id) if hit and (spans is None or _is_within(seq, spans)) else None
            if record is not None:
                found.append(record)
                size += weight
        return found, last

    def _checked(self, mark: EndedJobCursor, states: Sequence[str]) -> EndedJobCursor:
        """The mark, or the start of its millisecond if another job has since finished in it."""
        total = sum(
            self._execute(
                "SELECT coalesce(sum(seq), 0) FROM jobs INDEXED BY jobs_done WHERE state = ? "
                "AND state IN ('completed', 'failed', 'cancelled') AND finished_ms = ? AND seq <= ?",
                (state, mark.at_ms, mark.seq),
            ).fetchone()[0]
            for state in states
        )
        return mark if total == mark.given else EndedJobCursor(mark.at_ms)

    def _rows(
        self, after: EndedJobCursor, states: Sequence[str], filters: Mapping[str, str]
    ) -> Iterator[tuple[int, int, str, int, int]]:
        """Yields (finish time, number, id, whether it passes the filters, size) for the jobs after the mark."""
        fits = condition(filters)
        scan = (
            f"SELECT finished_ms, seq, id, {fits}, length(spec) + coalesce(length(result), 0) "  # noqa: S608
            "FROM jobs INDEXED BY jobs_done WHERE state = :ended AND state IN ('completed', 'failed', 'cancelled') "
            "AND finished_ms >= :at_ms AND (finished_ms, seq) > (:at_ms, :seq) ORDER BY finished_ms, seq"
        )
        values = {**filters, "at_ms": after.at_ms, "seq": after.seq}
        yield from merge(*(self._execute(scan, {**values, "ended": state}) for state in states))


def _is_within(seq: int, spans: Sequence[tuple[int, int]]) -> bool:
    at = bisect_right(spans, (seq, 1 << 62)) - 1
    return at >= 0 and seq <= spans[at][1]
