"""A ring buffer with the past hour of a node's resource use. `p2p.loops.node_history` takes the samples."""

from __future__ import annotations

from collections import deque
from collections.abc import Mapping
from typing import Annotated, NamedTuple

from typing_extensions import TypedDict

from coordination.responses import says

INTERVAL_SECONDS = 10.0
SAMPLES = 360
MINUTES = int(SAMPLES * INTERVAL_SECONDS) // 60


class GpuUsageSample(NamedTuple):
    """`utilization` is in percent, or None if it cannot be measured."""

    model: str
    memory_mb: int
    utilization: float | None
    memory_used_mb: int


class UsageSample(NamedTuple):
    """`at` is in unix seconds. A figure is None if it could not be measured."""

    at: float
    cpu_percent: float | None
    memory_mb: int
    memory_used_mb: int
    disk_free_mb: int | None
    running_jobs: int
    gpus: Mapping[str, GpuUsageSample]  # by uuid


class GpuHistory(TypedDict):
    """The samples of one GPU. A value is null where the GPU was missing."""

    uuid: str
    model: str
    memory_mb: int
    utilization: Annotated[list[float | None], says("percent")]
    memory_used_mb: list[int | None]


class NodeHistory(TypedDict):
    """A node's resource usage over time. Each list has one value per sample."""

    node: str
    interval_seconds: float
    at: Annotated[list[float], says("time of each sample in unix seconds, oldest first")]
    cpu_percent: list[float | None]
    memory_used_mb: list[int]
    memory_mb: int | None
    disk_free_mb: list[int | None]
    running_jobs: list[int]
    gpus: list[GpuHistory]


class RecentUsage:
    def __init__(self) -> None:
        self._samples: deque[UsageSample] = deque(maxlen=SAMPLES)

    def add(self, sample: UsageSample) -> None:
        self._samples.append(sample)

    @property
    def newest(self) -> UsageSample | None:
        return self._samples[-1] if self._samples else None

    def page(self, node: str, minutes: int) -> NodeHistory:
        newest = self.newest
        samples = [s for s in self._samples if newest is not None and s.at > newest.at - 60 * minutes]
        known = {uuid: gpu for sample in samples for uuid, gpu in sample.gpus.items()}
        return {
            "node": node,
            "interval_seconds": INTERVAL_SECONDS,
            "at": [round(s.at, 1) for s in samples],
            "cpu_percent": [s.cpu_percent for s in samples],
            "memory_used_mb": [s.memory_used_mb for s in samples],
            "memory_mb": newest.memory_mb if newest is not None else None,
            "disk_free_mb": [s.disk_free_mb for s in samples],
            "running_jobs": [s.running_jobs for s in samples],
            "gpus": [
                {
                    "uuid": uuid,
                    "model": gpu.model,
                    "memory_mb": gpu.memory_mb,
                    "utilization": [s.gpus[uuid].utilization if uuid in s.gpus else None for s in samples],
                    "memory_used_mb": [s.gpus[uuid].memory_used_mb if uuid in s.gpus else None for s in samples],
                }
                for uuid, gpu in sorted(known.items())
            ],
        }
