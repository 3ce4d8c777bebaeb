"""Responses to workers."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.jobs.records import ArrayPlace, Input, ReceivedSource, SavedTree
from coordination.jobs.stored import ClaimedFields
from coordination.responses import says

_Sources = TypedDict("_Sources", {"from": NotRequired[dict[str, ReceivedSource]]})


class _Claim(TypedDict):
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
    inputs: NotRequired[dict[str, Input]]
    recurring: NotRequired[Annotated[bool, says("only if the populator, a loop or a schedule submitted it")]]
    confined: NotRequired[Annotated[bool, says("for a worker with the feature `confine`: it must confine the job")]]
    confined_because: NotRequired[Annotated[str, says("with `confined`: any reason besides its owner's role")]]


class ClaimedJob(_Claim, ClaimedFields, _Sources):
    """A job to run."""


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
