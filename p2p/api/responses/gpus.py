"""Responses about GPU allocation and usage."""

from __future__ import annotations

from typing import Annotated, Literal

from typing_extensions import TypedDict

from coordination.responses import At, says


class HoldingJob(TypedDict):
    """A job to which a GPU is allocated."""

    id: str
    attempt: int
    name: str | None
    kind: str | None
    group: str | None
    user: Annotated[str | None, says("the job's submitter")]
    share: Annotated[float, says("allocated fraction of the GPU, up to 1")]
    since: Annotated[At | None, says("when the GPU was allocated; null if unknown")]


class Stranger(TypedDict):
    """A foreign process, which holds GPU memory but belongs to no running job."""

    pid: int
    name: Annotated[str | None, says("null if the process is not visible to the node")]
    memory_mb: int | None


class HeldGpu(TypedDict):
    """A GPU, with the jobs and foreign processes that use it."""

    node: str
    index: Annotated[int, says("index on the node, as in nvidia-smi")]
    uuid: str
    model: str
    memory_mb: int
    used_mb: int | None
    utilization: Annotated[float | None, says("percent")]
    state: Annotated[
        Literal["allocated", "free", "stranger", "unhealthy", "unknown"],
        says(
            "stranger: unallocated, but foreign processes hold memory; unhealthy: unallocated and not "
            "offered to jobs; unknown: its node did not respond"
        ),
    ]
    why: Annotated[str | None, says("why the GPU is unhealthy")]
    jobs: list[HoldingJob]
    strangers: list[Stranger]


class GpuTotals(TypedDict):
    """The number of GPUs in each state."""

    all: int
    allocated: int
    free: int
    stranger: int
    unhealthy: int
    unknown: int


class Gpus(TypedDict):
    gpus: Annotated[list[HeldGpu], says("sorted by node and index")]
    totals: GpuTotals
    unreachable: Annotated[list[str], says("GPU nodes that are dead or did not respond")]


class GpuBar(TypedDict):
    """A job's use of a GPU. Short jobs may be merged, and then only their common fields are set."""

    job: Annotated[str | None, says("null: several")]
    attempt: int
    jobs: Annotated[int, says("number of jobs merged into this bar")]
    name: str | None
    kind: str | None
    group: str | None
    user: str | None
    began: At
    ended: Annotated[float, says("unix seconds; for a running job, the time of the last record")]
    hours: Annotated[float, says("GPU hours; half a GPU for an hour is 0.5")]
    busy: Annotated[float | None, says("mean utilization, in percent of the allocated share; null if unknown")]


class GpuPast(TypedDict):
    """The allocation history of a GPU."""

    node: str
    index: int
    uuid: str
    present: Annotated[list[list[float]], says("periods in which the node monitored the GPU, as pairs of unix seconds")]
    bars: Annotated[list[GpuBar], says("in chronological order; the GPU was idle between them")]


class GpuTimeline(TypedDict):
    since: At
    until: At
    gpus: Annotated[list[GpuPast], says("sorted by node and index")]
    unreachable: Annotated[list[str], says("GPU nodes that are dead or did not respond")]


class HoursOf(TypedDict):
    """The GPU hours of one group, kind or user."""

    of: Annotated[str | None, says("the group, kind or user; null if unknown")]
    allocated_hours: float
    busy_hours: Annotated[float, says("GPU hours of actual utilization, within `measured_hours`")]
    measured_hours: Annotated[float, says("allocated hours for which the utilization is known")]


class GpuHours(TypedDict):
    since: At
    until: At
    by: Literal["group", "kind", "user"]
    present_hours: Annotated[float, says("total available GPU hours, allocated or not")]
    rows: Annotated[list[HoursOf], says("most allocated hours first")]
    unreachable: Annotated[list[str], says("GPU nodes that are dead or did not respond")]
