"""Responses to workers."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.fields import ALWAYS_SENT, SENT
from coordination.responses import says
from p2p.api.responses import with_job_fields
from p2p.api.responses.jobs import ArrayPlace, Input, SavedTree


@with_job_fields(SENT, defaults=ALWAYS_SENT)
class ClaimedJob(TypedDict):
    """A job to run."""

    id: str
    number: int
    attempt: int
    token: int
    kind: str
    group: str
    command: list[str]
    slurm: NotRequired[Annotated[dict[str, Any], says("a Slurm batch script, with all the fields of `SlurmBatch`")]]
    params: dict[str, Any]
    requires: dict[str, Any]
    gpus: Annotated[list[str], says("uuids of the GPUs that the job may use")]
    timeout_seconds: float | None
    checkpoint: Any
    checkpoints: NotRequired[Annotated[list[SavedTree], says("saved checkpoint files, newest first")]]
    array: ArrayPlace | None
    folder: NotRequired[Annotated[bool, says("false if the job needs no folder and no logs")]]
    working_dir: NotRequired[Annotated[str, says("root of the uploaded tree; the job runs in a copy of it")]]
    links: NotRequired[Annotated[dict[str, str], says("symbolic links to create in `working_dir`: targets by path")]]
    not_sent: NotRequired[Annotated[dict[str, list[str]], says("paths that were left out of `working_dir`, by rule")]]
    inputs: NotRequired[dict[str, Input]]
    output_paths: NotRequired[Annotated[list[str], says("files and directories to keep, relative to where it runs")]]


class Order(TypedDict):
    """An attempt that the worker must terminate."""

    id: str
    attempt: int
    reason: str


class Claimed(TypedDict):
    jobs: list[ClaimedJob]
    cancel: list[Order]


class Heard(TypedDict):
    """The response to a heartbeat, which lists the jobs that the worker must terminate."""

    cancel: Annotated[list[str], says("jobs that were cancelled")]
    stale: Annotated[list[str], says("jobs whose attempt is no longer the newest")]
    attempts: NotRequired[
        Annotated[list[Order], says("`cancel` and `stale` by attempt, as a worker may have two of one job")]
    ]
    make_way: NotRequired[
        Annotated[
            list[Order], says("preempted attempts: send SIGTERM, then report a failure with the reason as `cause`")
        ]
    ]


class Finished(TypedDict):
    id: str
    attempt: int
    status: Literal[200]


class FinishedOne(TypedDict):
    id: str
    status: Annotated[int, says("the HTTP status that a separate request for this item would get")]
    detail: NotRequired[str]


class FinishedMany(TypedDict):
    results: Annotated[list[FinishedOne], says("in the order of the items")]
