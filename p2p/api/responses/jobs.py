"""Lists of stuck and failed jobs. The records of jobs are in `coordination.jobs.records`."""

from __future__ import annotations

from typing import Annotated, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.states import JobState
from coordination.responses import AsOf, At, says


class MarkedJobs(TypedDict):
    """The result of pinning jobs or of recording a fetch."""

    ids: Annotated[list[str], says("the jobs and arrays that were found")]
    unknown: Annotated[list[str], says("the ids that were not found")]
    of_others: NotRequired[Annotated[list[str], says("other users' jobs, for which the fetch was not recorded")]]


class StuckJob(TypedDict):
    """A job in progress that shows no activity, or has exceeded its lease or time limit."""

    id: str
    name: str | None
    kind: str
    worker: str
    attempt: int
    claimed_at: At
    started_at: At | None
    seconds_in_progress: float
    cause: str
    reason: Annotated[str, says("human-readable form of `cause`")]


class StuckJobs(TypedDict):
    jobs: list[StuckJob]
    as_of: AsOf


class Failure(TypedDict):
    """A job that failed permanently."""

    id: str
    name: str | None
    kind: str
    worker: str | None
    attempt: int
    error: str | None
    exit_code: int | None
    failed_at: At | None


class NodeFailures(TypedDict):
    """The failed attempts on one node."""

    node: str
    attempts: int
    jobs: Annotated[int, says("number of distinct jobs among the attempts")]
    succeeded_elsewhere: Annotated[int, says("number of these jobs that later completed on another node")]
    suspect: Annotated[bool, says("whether so many succeeded elsewhere that the node is probably at fault")]


class FailedAttempt(TypedDict):
    """A failed attempt, with the current state of its job."""

    job: str
    attempt: int
    node: str
    at: At
    cause: Annotated[str, says("human-readable cause")]
    state: JobState
    worker: Annotated[str | None, says("the job's current or last node")]


class FailedAttempts(TypedDict):
    """Failed attempts, by the node on which they ran."""

    nodes: Annotated[list[NodeFailures], says("suspect nodes first, then by number of failed attempts")]
    attempts: Annotated[list[FailedAttempt], says("newest first")]
    whole: Annotated[bool, says("false if only the newest jobs were examined")]
    as_of: AsOf


class FailureList(TypedDict):
    jobs: Annotated[list[Failure], says("newest first")]
    as_of: AsOf
