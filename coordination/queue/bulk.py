"""Bulk statements for new jobs, claims and completions. One statement per job would cost three times as much, and would
contend for the GIL in between.

`state_machine` chooses the jobs and maintains the counters.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import cache
from itertools import chain
from operator import attrgetter
from typing import Any, NamedTuple

import apsw

from config import fast_json
from coordination.queue.commands import NewJob, Pick, is_plain

ROWS = (100, 10, 1)  # rows per INSERT; SQLite caches one compiled statement for each size
_AMONG = "IN (SELECT value FROM json_each(?))"
_SHARED = attrgetter(*(name for name in NewJob._fields if name not in ("id", "spec")))


class Claims(NamedTuple):
    """The claimed jobs by column (``claimable``), in the order of their picks."""

    seq: Sequence[int]
    id: Sequence[str]
    kind: Sequence[str]
    group: Sequence[str]
    shape: Sequence[int]
    attempt: Sequence[int]
    timeout_ms: Sequence[int]
    moves: Sequence[int]
    spec: Sequence[bytes]
    priority: Sequence[int]
    checkpoint: Sequence[bytes | None]
    waited_ms: Sequence[int]
    made_way: Sequence[int]
    needs_gpu_indexes: Sequence[int]
    failures: Sequence[int]
    max_attempts: Sequence[int]
    backoff_ms: Sequence[int]
    ready_ms: Sequence[int]
    gpus: Sequence[str | None]


class Bulk:
    """Writes on the connection of the state machine."""

    def __init__(self, run: Callable[..., apsw.Cursor], statements: Mapping[str, str]) -> None:
        self._run, self._q = run, statements

    def insert(self, rows: Sequence[tuple[Any, ...]]) -> None:
        """Inserts new jobs (``insert_job``) with their first history rows. No other job may have a number between those
        of the first and the last."""
        self._insert("insert_job", (), rows)

    def insert_alike(self, first: int, jobs: Sequence[NewJob], shape: int, now_ms: int) -> None:
        """The same for pending jobs that `are_alike`, numbered from `first` on."""
        job = jobs[0]
        limits = (job.max_attempts, job.backoff_ms, job.timeout_ms, job.no_retry)
        own = [(seq, new_job.id, new_job.spec) for seq, new_job in enumerate(jobs, first)]
        self._insert("insert_alike", (job.kind, job.group, shape, job.priority, *limits, now_ms), own)

    def _insert(self, statement: str, shared: tuple[Any, ...], rows: Sequence[tuple[Any, ...]]) -> None:
        at = 0
        for many in ROWS:
            while len(rows) - at >= many:
                self._run(_for_many(self._q[statement], many), (*shared, *chain.from_iterable(rows[at : at + many])))
                at += many
        self._run(self._q["insert_first_history"], (rows[0][0], rows[-1][0]))

    def claim(self, token: int, worker: str, picks: Sequence[Pick], now_ms: int) -> Claims | None:
        """Starts an attempt of each pick that is still pending. Returns None if there is none."""
        pending = self._run(self._q["claimable"], (_json([seq for seq, _ in picks]), now_ms)).fetchall()
        found = {row[0]: row for row in pending}
        taken = [(*found.pop(seq), gpus) for seq, gpus in picks if seq in found]
        if not taken:
            return None
        claims = Claims(*zip(*taken, strict=True))
        alike: defaultdict[str | None, list[int]] = defaultdict(list)
        for seq, gpus in zip(claims.seq, claims.gpus, strict=True):
            alike[gpus].append(seq)
        for gpus, numbers in alike.items():
            self._run_for(numbers, "claim_jobs", token, worker, gpus, now_ms)
        self._run_for(claims.seq, "insert_moves", 0, now_ms, "claimed")
        return claims

    def complete(self, ends: Iterable[tuple[int, bool, int | None, int, bytes | None]], now_ms: int) -> None:
        """Completes jobs. Each item is (number, whether its start is also new, exit code, start time if new, result as
        ASCII JSON)."""
        alike: defaultdict[tuple[bool, int | None], dict[int, tuple[int, str | None]]] = defaultdict(dict)
        for seq, begins, exit_code, started_ms, result in ends:
            alike[begins, exit_code][seq] = (started_ms, None if result is None else result.decode())
        for (begins, exit_code), jobs in alike.items():
            self._run(self._q["complete_jobs"], (now_ms, exit_code, 1 + begins, _json(jobs)))
            if begins:
                self._run_for(jobs, "insert_moves", 1, now_ms, "running")
            self._run_for(jobs, "insert_moves", 0, now_ms, "completed")

    def _run_for(self, numbers: Collection[int], statement: str, *values: Any) -> None:
        """Runs a statement that ends with `_AMONG`. Consecutive numbers, the common case, use a range scan."""
        first, last = min(numbers), max(numbers)
        if last - first + 1 == len(numbers):
            self._run(self._q[statement].removesuffix(_AMONG) + "BETWEEN ? AND ?", (*values, first, last))
        else:
            self._run(self._q[statement], (*values, _json(list(numbers))))


def are_alike(jobs: Sequence[NewJob]) -> bool:
    """Whether these are several plain jobs (`is_plain`) that differ only in their ids and specs."""
    return len(jobs) > 1 and is_plain(jobs[0]) and not jobs[0].files and len({*map(_SHARED, jobs)}) == 1


@cache
def _for_many(statement: str, rows: int) -> str:
    """Repeats the VALUES row of a statement `rows` times."""
    before, values, rest = statement.partition("VALUES ")
    row, end, after = rest.partition(")")
    return before + values + ", ".join([row + end] * rows) + after


def _json(value: Any) -> str:
    return fast_json.dumps(value).decode()
