"""Lists the jobs and foreign processes ("strangers") on each of this node's GPUs, for `p2p.api.routes.gpus`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Annotated, Literal

from typing_extensions import TypedDict

from coordination.responses import At, says
from p2p.worker.attempt.local_job import LocalJob
from p2p.worker.gpu.accounting import GpuGrant, ownership
from p2p.worker.gpu.devices import MAX_HOLDERS, GpuReading, GpuRecord, NodeGpuReading
from p2p.worker.gpu.occupants import Occupant

State = Literal["allocated", "free", "stranger", "unhealthy", "unknown"]
SLIGHT_SHARE = 0.05  # a GPU is still free if foreign processes, such as a desktop, use at most this much of its memory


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


class GpuOccupant(TypedDict):
    """A process that computes on a GPU which it was not given."""

    pid: Annotated[int | None, says("null for memory whose processes the driver does not list")]
    name: Annotated[str | None, says("null if the process is not visible to the node")]
    user: str | None
    memory_mb: int | None
    job: Annotated[str | None, says("the job that started it, on this node or another one on the machine")]


class LocalGpu(TypedDict):
    index: Annotated[int, says("index on the node, as in nvidia-smi")]
    uuid: str
    model: str
    memory_mb: int
    used_mb: int | None
    utilization: Annotated[float | None, says("percent")]
    state: Annotated[
        State,
        says(
            "stranger: unallocated, but foreign processes hold memory; unhealthy: unallocated and not "
            "offered to jobs; unknown: its node did not respond"
        ),
    ]
    why: Annotated[str | None, says("why the GPU is unhealthy")]
    jobs: list[HoldingJob]
    strangers: list[Stranger]
    occupants: Annotated[list[GpuOccupant], says("while there are any, no new job gets the whole GPU")]


def gpu_rows(
    reading: NodeGpuReading,
    jobs: Sequence[LocalJob],
    grants: Sequence[GpuGrant],
    occupants: Mapping[str, Sequence[Occupant]],
) -> list[LocalGpu]:
    owner = ownership(grants)

    def row(place: int, gpu: GpuReading) -> LocalGpu:
        held = [_holding(job) for job in jobs if gpu.uuid in job.gpus]
        strangers: list[Stranger] = [
            {
                "pid": holder.pid,
                "name": holder.process.name if holder.process is not None else None,
                "memory_mb": holder.memory_mb,
            }
            for holder in gpu.holders
            if holder.memory_mb != 0 and owner(holder) is None
        ]
        return {
            "index": gpu.index if gpu.index is not None else place,
            "uuid": gpu.uuid,
            "model": gpu.model,
            "memory_mb": gpu.memory_mb,
            "used_mb": gpu.used_mb,
            "utilization": gpu.utilization,
            "state": _state(gpu, held, strangers, is_occupied=gpu.uuid in occupants),
            "why": gpu.why,
            "jobs": held,
            "strangers": strangers[:MAX_HOLDERS],
            "occupants": [_occupant(occupant) for occupant in occupants.get(gpu.uuid, ())[:MAX_HOLDERS]],
        }

    return [row(place, gpu) for place, gpu in enumerate(reading.gpus)]


def unknown_rows(gpus: Sequence[GpuRecord]) -> list[LocalGpu]:
    """Rows for the GPUs of a node that does not report their use."""
    return [
        {
            "index": place,
            "uuid": gpu["uuid"],
            "model": gpu["model"],
            "memory_mb": gpu["memory_mb"],
            "why": gpu["why"],
            "used_mb": None,
            "utilization": None,
            "state": "unknown",
            "jobs": [],
            "strangers": [],
            "occupants": [],
        }
        for place, gpu in enumerate(gpus)
    ]


def _holding(job: LocalJob) -> HoldingJob:
    return {
        "id": job.id,
        "attempt": job.attempt,
        "name": job.spec.name,
        "kind": job.spec.kind,
        "group": job.spec.group,
        "user": job.spec.user,
        "share": job.shape["gpu_share"],
        "since": job.gpus_since_ms / 1000 if job.gpus_since_ms else None,
    }


def _occupant(occupant: Occupant) -> GpuOccupant:
    holder = occupant.holder
    process = holder.process if holder is not None else None
    return {
        "pid": holder.pid if holder is not None else None,
        "name": process.name if process is not None else None,
        "user": (process.user or None) if process is not None else None,
        "memory_mb": occupant.memory_mb,
        "job": occupant.job[0] if occupant.job is not None else process.job if process is not None else None,
    }


def _state(gpu: GpuReading, held: Sequence[HoldingJob], strangers: Sequence[Stranger], *, is_occupied: bool) -> State:
    if held:
        return "allocated"
    if not gpu.healthy:
        return "unhealthy"
    theirs = sum(occupant["memory_mb"] or 0 for occupant in strangers)
    return "stranger" if is_occupied or theirs > gpu.memory_mb * SLIGHT_SHARE else "free"
