"""Responses with the metrics that jobs report."""

from __future__ import annotations

from typing import Annotated

from typing_extensions import TypedDict

from coordination.jobs.states import JobState
from coordination.responses import AsOf, At, says


class DrawnJob(TypedDict):
    id: str
    name: str | None
    state: JobState


class DrawnLine(TypedDict):
    jobs: Annotated[list[str], says("the job that the line belongs to, or several jobs with one point each")]
    points: Annotated[list[list[float]], says("[x, y] pairs, sorted by x")]


class DrawnNumber(TypedDict):
    """The chart of one metric, across all jobs that reported it."""

    name: Annotated[str, says("path of the metric in the JSON report, such as train.loss")]
    over: Annotated[
        str, says("the x axis: another metric, `time` (seconds since the job started), `index` or `job` (in order)")
    ]
    lines: list[DrawnLine]


class MissingAttempt(TypedDict):
    job: str
    attempt: int
    node: str
    why: str


class Curves(TypedDict):
    """One chart for each metric that the jobs reported."""

    jobs: list[DrawnJob]
    charts: Annotated[list[DrawnNumber], says("most informative first")]
    missing: Annotated[list[MissingAttempt], says("attempts whose reports are unavailable")]
    warnings: Annotated[list[str], says("reported data that is not drawn, such as metrics beyond the first 100")]
    as_of: AsOf


class Report(TypedDict):
    """The metrics that a job reported at one time."""

    at: At
    attempt: int
    numbers: Annotated[dict[str, float], says("values by their path in the JSON report, such as train.loss")]


class Reports(TypedDict):
    """A job's progress reports, oldest first."""

    job: str
    state: JobState
    reports: list[Report]
    more: Annotated[bool, says("whether more reports follow")]
    missing: Annotated[list[MissingAttempt], says("attempts whose reports are unavailable")]
    warnings: Annotated[list[str], says("attempts that are read from a stored copy which may lack their last reports")]
