"""The response with one row for each run of an experiment."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.states import JobState
from coordination.responses import AsOf, says


class RunMetric(TypedDict):
    """The values of one metric in one run. A value that is not a finite number is null."""

    last: float | None
    min: float | None
    max: float | None
    step: Annotated[float | None, says("the step of the last value")]
    incomplete: NotRequired[Annotated[str, says("why some values are missing")]]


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
    attempts: int
    params: dict[str, Any]
    metrics: dict[str, RunMetric]
    duration_seconds: Annotated[float | None, says("run time of all attempts; null if none has started")]
    gpu_hours: Annotated[float, says("time for which GPUs were allocated, over all attempts, GPUs and nodes")]


class ResultMetric(TypedDict):
    """A metric that at least one run has."""

    name: str
    included: Annotated[bool, says("whether `runs` has its values; see `metrics` and `most_metrics`")]
    changes: Annotated[bool, says("whether it is included, and a run has reported different values")]
    higher_is_better: Annotated[bool, says("a guess from the name, as for `accuracy`")]
    best: Annotated[Literal["min", "max"], says("the value to show as the best: as in `sort`, or else as guessed")]


class ResultOrder(TypedDict):
    """The meaning of the request's `sort`."""

    kind: Literal["metric", "param", "field"]
    name: str
    value: Annotated[Literal["min", "max", "last"] | None, says("which value of a metric counts")]
    descending: bool
    rises: Annotated[bool, says("whether the curves of the metric suggest that higher is better")]


class Results(TypedDict):
    """A table of runs. All fields except `runs` ignore `limit` and `offset`."""

    runs: list[Run]
    total: Annotated[int, says("number of runs, without the deleted ones")]
    counts: Annotated[dict[str, int], says("number of runs by state")]
    stopped_early: Annotated[int, says("number of completed runs that were stopped early")]
    deleted: Annotated[int, says("number of array members whose records were deleted, and that have no row")]
    gpu_hours: float
    params: Annotated[list[str], says("names of all parameters")]
    common_params: Annotated[dict[str, Any], says("parameters with the same value in all runs, if there are several")]
    metrics: Annotated[list[ResultMetric], says("all metrics: the one to sort by, then validation metrics and losses")]
    sort: ResultOrder | None
    best: Annotated[Run | None, says("the best completed run, if `sort` is a metric")]
    best_note: Annotated[str | None, says("which run is the best by its last value, if that is another")]
    passed_over: Annotated[int, says("number of diverged or stopped runs that `best` ignores; see `warnings`")]
    warnings: Annotated[list[str], says("ties, incomplete values and other doubts about the table and `best`")]
    as_of: AsOf
