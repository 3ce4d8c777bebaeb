"""Reads jobs as the runs of an experiment: their parameters, metrics, outputs, duration and GPU hours.

A request is divided into `JobNumberSpan`s of job numbers, and each span is one query. Other reads can then run in
between. `coordination.reads.experiments.results` combines the runs into a table.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Annotated, Any, Literal, NamedTuple, NotRequired

from typing_extensions import TypedDict

from config import json_text
from coordination import job_warnings
from coordination.job_warnings import JobWarning, Trait
from coordination.jobs import grids, lost_gates
from coordination.jobs.experiments.metric_summary import RunMetric, Summary
from coordination.jobs.records import ArraySummary
from coordination.jobs.states import JobState
from coordination.jobs.values.indexes import PLACEHOLDER, parse
from coordination.queue.tables import resume_checks as resume_check_table
from coordination.queue.tables import warnings as warning_table
from coordination.reads.experiments.metrics import summaries_between
from coordination.reads.masking import masked_texts
from coordination.reads.numbers import JobNumbers
from coordination.responses import says

SPAN = 1_000  # jobs per query
MAX_DIGITS = 18
_HELD = ("claimed", "running")
_JOBS = """
SELECT j.seq, id, state, attempt, claimed_ms, started_ms, finished_ms, requires,
       json_extract(CAST(spec AS TEXT), '$.name', '$.params', '$.recurring'),
       state = 'completed' AND reason IS NOT NULL, error,
       CASE WHEN EXISTS (SELECT 1 FROM outputs o WHERE o.seq = j.seq AND o.attempt = j.attempt AND files) THEN 'stored'
            WHEN EXISTS (SELECT 1 FROM deleted_files d WHERE d.seq = j.seq) THEN 'deleted' ELSE 'none' END
FROM jobs j JOIN shapes USING (shape) WHERE j.seq BETWEEN ? AND ?"""
# The row of a job has the times of its only attempt, unless the job was requeued or cancelled.
_HISTORIES = """
SELECT h.seq, n, at_ms, h.state, h.attempt FROM jobs j CROSS JOIN history h ON h.seq = j.seq
WHERE j.seq BETWEEN ? AND ? AND (j.attempt > 1 OR (j.attempt = 1 AND j.state IN ('waiting', 'pending', 'cancelled')))
ORDER BY h.seq, n"""


class Run(TypedDict):
    """A job, or a member of an array. The member need not have been created yet."""

    id: str
    number: int
    name: str | None
    state: JobState
    stopped_early: bool
    restarted: Annotated[bool, says("whether an attempt started again instead of resuming from its checkpoint")]
    outputs: Annotated[
        Literal["stored", "partial", "deleted", "none"],
        says("the files of its newest attempt; `partial` if the job has a warning about them"),
    ]
    warning_codes: NotRequired[Annotated[list[str], says("only if its attempts left warnings: their codes")]]
    attempts: int
    params: dict[str, Any]
    metrics: dict[str, RunMetric]
    duration_seconds: Annotated[float | None, says("run time of all attempts; null if none has started")]
    gpu_hours: Annotated[float, says("time for which GPUs were allocated, over all attempts, GPUs and nodes")]


class JobNumberSpan(NamedTuple):
    """The jobs with the numbers `first` to `last`. If they are members, `array` is the record of their array."""

    first: int
    last: int
    array: ArraySummary | None


class StoredSpan(NamedTuple):
    """What the queue has of a span. `to_come` are the numbers of members that have not been created, and `to_come_as`
    is their state. `cut_short` counts the runs whose history has lost some attempts."""

    runs: list[Run]
    to_come: range
    to_come_as: JobState
    deleted: int
    cut_short: int


class AttemptTimes(NamedTuple):
    """When an attempt got its resources, started and ended, in unix milliseconds."""

    claimed: int
    started: int | None
    ended: int


class RunReads:
    """Runs on the thread of its `QueueReader`."""

    def __init__(self, execute: Callable[[str, Any], Any], array: Callable[[str], ArraySummary | None]) -> None:
        self._execute, self._array, self._numbers = execute, array, JobNumbers(execute)

    def spans(self, ids: Iterable[str]) -> list[JobNumberSpan]:
        """The spans of these jobs, arrays and members, without duplicates. Each is given by its id or its number.
        Raises KeyError."""
        found = dict(self._span(text) for text in ids)
        spans = [span for id, span in found.items() if "." not in id or id.partition(".")[0] not in found]
        return [
            JobNumberSpan(start, min(start + SPAN - 1, last), array)
            for first, last, array in spans
            for start in range(first, last + 1, SPAN)
        ]

    def _span(self, text: str) -> tuple[str, JobNumberSpan]:
        id = (self._numbers.id_of(int(text)) or "") if _is_number(text) else text
        parent, dot, index = id.partition(".")
        array = self._array(parent)
        if array is None and (number := self._numbers.of(id)) is not None:
            return id, JobNumberSpan(number, number, None)
        if array is not None and not dot:
            return id, JobNumberSpan(array["number"] + 1, array["number"] + array["count"], array)
        if array is not None and _is_number(index) and (at := parse(array["array"]).position(int(index))) is not None:
            return f"{parent}.{int(index)}", JobNumberSpan(array["number"] + 1 + at, array["number"] + 1 + at, array)
        raise KeyError(text)

    def stored(self, span: JobNumberSpan, now_ms: int, live: Mapping[int, bytes]) -> StoredSpan:
        """`live` has the summaries of the attempts that were running at `now_ms`. Some may have finished since."""
        bounds = span.first, span.last
        histories = defaultdict(list)
        for seq, *step in self._execute(_HISTORIES, bounds):
            histories[seq].append(step)
        runs, rows = [], self._execute(_JOBS, bounds).fetchall()
        running = {seq: live[seq] for seq, _, state, *_ in rows if state in _HELD and seq in live}
        summaries = summaries_between(self._execute, *bounds, running)
        restarted = set(resume_check_table.failed_members(self._execute, span.first - 1, span.last + 1))
        for row in rows:
            seq, id, state, attempt, claimed, started, finished, requires, described, is_stopped, error, outputs = row
            if seq in histories:
                attempts = _attempts(histories[seq], now_ms, newest=attempt, started=started)
            else:
                attempts = [AttemptTimes(claimed, started, finished or now_ms)] if claimed else []
            name, params, is_recurring = json_text.read(described)
            run = _run(id, seq, state, name, params)
            run |= {"stopped_early": bool(is_stopped), "attempts": attempt, "metrics": summaries.get(seq, {})}
            run |= {"outputs": outputs, "restarted": seq in restarted}
            warnings = warning_table.of_job(self._execute, seq, error, completed=state == "completed")
            _add_warnings(run, lost_gates.split(warnings).warnings if is_recurring else warnings)
            run["duration_seconds"], run["gpu_hours"] = _cost(attempts, _gpus(requires))
            runs.append(run)
        to_come, to_come_as = self._to_come(span)
        deleted = span.last - span.first + 1 - len(runs) - len(to_come)
        return StoredSpan(
            runs, to_come, to_come_as, deleted, sum(steps[-1][0] > len(steps) for steps in histories.values())
        )

    def members(self, array: str) -> list[Run]:
        """The runs of a finished array that have a record."""
        return [run for span in self.spans([array]) for run in self.stored(span, 0, {}).runs]

    def _to_come(self, span: JobNumberSpan) -> tuple[range, JobState]:
        query = "SELECT seq + made + 1, closed OR state <> '' FROM arrays WHERE seq = ?"
        for first, is_closed in self._execute(query, (span.array["number"],)).fetchall() if span.array else ():
            return range(max(first, span.first), span.last + 1), JobState.CANCELLED if is_closed else JobState.WAITING
        return range(0), JobState.WAITING


def runs_to_come(array: ArraySummary, numbers: range, state: JobState) -> Iterator[Run]:
    """The runs of members that have not been created. Drawing many samples of a grid is slow."""
    indexes = parse(array["array"])
    grid = grids.Grid(array["grid"], array.get("samples"), array.get("seed")) if array.get("grid") else None
    labels = grids.labels_of(array)
    for number in numbers:
        index = indexes.at(number - array["number"] - 1)
        name = array["name"] and array["name"].replace(PLACEHOLDER, str(index))
        row = grid.row(index) if grid else {}
        name = grids.member_name(name, row, labels) if grid else name
        yield _run(f"{array['id']}.{index}", number, state, name, {**array["params"], **row})


def _run(id: str, number: int, state: JobState, name: str | None, params: dict[str, Any] | None) -> Run:
    return {
        "id": id,
        "number": number,
        "name": name,
        "state": state,
        "stopped_early": False,
        "restarted": False,
        "outputs": "none",
        "attempts": 0,
        "params": masked_texts(params) if params else {},
        "metrics": {},
        "duration_seconds": None,
        "gpu_hours": 0.0,
    }


def _add_warnings(run: Run, warnings: Sequence[JobWarning]) -> None:
    """Adds what the warnings of a job say about its metrics and its outputs."""
    for warning in warnings:
        run.setdefault("warning_codes", []).append(warning["code"])
        run["restarted"] |= job_warnings.CHECKPOINT_LOST.matches(warning) or job_warnings.NOT_RESUMED.matches(warning)
        if run["outputs"] == "stored" and job_warnings.has(warning, Trait.PARTIAL_OUTPUTS):
            run["outputs"] = "partial"
        if job_warnings.METRICS.matches(warning) and "incomplete" in warning["fields"]:
            _mark_incomplete(run["metrics"], str(warning["fields"]["incomplete"]))


def _mark_incomplete(metrics: Summary, why: str) -> None:
    for summary in metrics.values():
        if summary["step"] is not None:  # otherwise it is from the job's result
            summary.setdefault("incomplete", why)


def _is_number(text: str) -> bool:
    return text.isascii() and text.isdigit() and len(text) <= MAX_DIGITS


def _attempts(steps: Sequence[Sequence[Any]], now_ms: int, *, newest: int, started: int | None) -> list[AttemptTimes]:
    """The attempts in a history. The journal learns of a start with a delay, and only the newest attempt has its exact
    time in `started`. Earlier attempts count from their claim."""
    found: dict[int, AttemptTimes] = {}
    for (n, at, state, attempt), following in zip(steps, [*steps[1:], None], strict=True):
        if state in _HELD and (following is None or following[0] == n + 1):
            claimed, has_started, _ = found.get(attempt, (at, None, 0))
            start = started if attempt == newest and started else claimed if state == "running" else has_started
            found[attempt] = AttemptTimes(claimed, start, following[1] if following else now_ms)
    return list(found.values())


def _cost(attempts: Sequence[AttemptTimes], gpus: float) -> tuple[float | None, float]:
    """The duration in seconds, and the GPU hours. A start is on the worker's clock and an end on the leader's, so a
    difference may be negative."""
    ran = [max(ended - started, 0) for _, started, ended in attempts if started]
    held = sum(max(ended - claimed, 0) for claimed, _, ended in attempts) if gpus else 0
    return sum(ran) / 1000 if ran else None, round(held * gpus / 3_600_000, 6)


@lru_cache(maxsize=256)
def _gpus(requires: str) -> float:
    """The GPUs of all nodes of a job. A shared GPU counts with the job's share."""
    lane = json_text.read(requires)
    return float(lane.get("gpus", 0) * lane.get("gpu_share", 1) * lane.get("nodes", 1))
