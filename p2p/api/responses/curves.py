"""The numbers that jobs report, as charts."""

from __future__ import annotations

from typing import Annotated

from typing_extensions import TypedDict

from coordination.jobs.job import JobState
from p2p.api.responses import AsOf, At, says


class DrawnJob(TypedDict):
    id: str
    name: str | None
    state: JobState


class DrawnLine(TypedDict):
    jobs: Annotated[list[str], says("one: the line is that job's; several: each has a point")]
    points: Annotated[list[list[float]], says("[x, y], by x")]


class DrawnNumber(TypedDict):
    """One number of all jobs that have reported it."""

    name: Annotated[str, says("its place in the JSON value, such as train.loss")]
    over: Annotated[
        str, says("what x is: another number; or time: seconds since the job began; index; or job: in order")
    ]
    lines: list[DrawnLine]


class MissingAttempt(TypedDict):
    job: str
    attempt: int
    node: str
    why: str


class Curves(TypedDict):
    """What jobs have reported: a chart for each number."""

    jobs: list[DrawnJob]
    charts: Annotated[list[DrawnNumber], says("those that say most first")]
    missing: Annotated[list[MissingAttempt], says("attempts of which nothing is known now")]
    warnings: Annotated[list[str], says("what was reported but is not drawn, such as numbers beyond the first 100")]
    as_of: AsOf


class Report(TypedDict):
    """The numbers that a job has reported at one time."""

    at: At
    attempt: int
    numbers: Annotated[dict[str, float], says("by their place in the JSON value, such as train.loss")]


class Reports(TypedDict):
    """What a job has reported, the first first."""

    job: str
    state: JobState
    reports: list[Report]
    more: Annotated[bool, says("there are more behind these")]
    missing: Annotated[list[MissingAttempt], says("attempts of which nothing is known now")]
    warnings: Annotated[list[str], says("attempts that are read from a stored copy which may lack their last reports")]
