"""Lists the jobs and foreign processes ("strangers") on each of this node's GPUs, for `p2p.api.routes.gpus`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from p2p.worker.allocations import LocalJob
from p2p.worker.gpu.accounting import GpuGrant, ownership
from p2p.worker.gpu.devices import MAX_HOLDERS, Gpu, Reading

ALLOCATED, FREE, STRANGER, UNHEALTHY, UNKNOWN = STATES = ("allocated", "free", "stranger", "unhealthy", "unknown")
SLIGHT_SHARE = 0.05  # a GPU is still free if foreign processes, such as a desktop, use at most this much of its memory


def gpu_rows(reading: Reading, jobs: Sequence[LocalJob], grants: Sequence[GpuGrant]) -> list[dict[str, Any]]:
    owner = ownership(grants)

    def row(place: int, gpu: Gpu) -> dict[str, Any]:
        held = [_holding(job) for job in jobs if gpu.uuid in job.gpus]
        strangers = [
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
            "state": _state(gpu, held, strangers),
            "why": gpu.why,
            "jobs": held,
            "strangers": strangers[:MAX_HOLDERS],
        }

    return [row(place, gpu) for place, gpu in enumerate(reading.gpus)]


def unknown_rows(gpus: Sequence[dict[str, Any]]) -> list[dict[str, Any]]:
    """Rows for the GPUs of a node that does not report their use."""
    return [
        {
            "index": place,
            **{name: gpu[name] for name in ("uuid", "model", "memory_mb", "why")},
            "used_mb": None,
            "utilization": None,
            "state": UNKNOWN,
            "jobs": [],
            "strangers": [],
        }
        for place, gpu in enumerate(gpus)
    ]


def _holding(job: LocalJob) -> dict[str, Any]:
    return {
        "id": job.id,
        "attempt": job.attempt,
        "name": job.spec.name,
        "kind": job.spec.kind,
        "group": job.spec.group,
        "user": job.spec.user,
        "share": job.shape["gpu_share"],
        "since": job.since_ms / 1000 if job.since_ms else None,
    }


def _state(gpu: Gpu, held: Sequence[Any], strangers: Sequence[dict[str, Any]]) -> str:
    if held:
        return ALLOCATED
    if not gpu.healthy:
        return UNHEALTHY
    theirs = sum(one["memory_mb"] or 0 for one in strangers)
    return STRANGER if theirs > gpu.memory_mb * SLIGHT_SHARE else FREE
