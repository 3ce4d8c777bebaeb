"""Samples this machine's resource use every ten seconds and keeps the past hour in memory."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable
from pathlib import Path

import psutil

from p2p.loops.base import Loop
from p2p.system import disk_space
from p2p.worker.gpu.devices import NodeGpuReading
from p2p.worker.machine import cgroups
from p2p.worker.machine.recent_usage import INTERVAL_SECONDS, GpuUsageSample, RecentUsage, UsageSample

MIB = 1 << 20


class NodeHistoryLoop(Loop):
    """Measures in a thread, because that may block. GPU figures come from the sampler, which alone calls the driver."""

    name = "NodeHistoryLoop"

    def __init__(
        self,
        history: RecentUsage,
        data_dir: Path,
        *,
        running_jobs: Callable[[], int],
        gpus: Callable[[], NodeGpuReading],
    ) -> None:
        super().__init__(INTERVAL_SECONDS)
        self._history, self._data_dir = history, data_dir
        self._running_jobs, self._gpus = running_jobs, gpus
        self._busy: tuple[float, float] | None = None  # (busy, total) CPU seconds at the last iteration

    async def turn(self) -> None:
        gpus = {
            gpu.uuid: GpuUsageSample(gpu.model, gpu.memory_mb, gpu.utilization, gpu.used_mb)
            for gpu in self._gpus().gpus
        }
        self._history.add(await asyncio.to_thread(self._measure, self._running_jobs(), gpus))

    def _measure(self, running_jobs: int, gpus: dict[str, GpuUsageSample]) -> UsageSample:
        try:
            disk = disk_space.usage(self._data_dir).free // MIB
        except OSError:
            disk = None  # the file system is gone, which other parts of the node report
        memory = psutil.virtual_memory()
        total, used = memory.total, memory.total - memory.available
        group = cgroups.memory()
        if group is not None and group.limit_bytes < total:
            total, used = group
        return UsageSample(time.time(), self._cpu_percent(), total // MIB, used // MIB, disk, running_jobs, gpus)

    def _cpu_percent(self) -> float | None:
        """CPU utilization since the last iteration, or None on the first."""
        times = psutil.cpu_times()
        idle = times.idle + getattr(times, "iowait", 0.0)
        # Guest time is already included in user and nice (man 5 proc).
        total = sum(times) - getattr(times, "guest", 0.0) - getattr(times, "guest_nice", 0.0)
        before, self._busy = self._busy, (total - idle, total)
        if before is None or total <= before[1]:
            return None
        return round(min(max(100 * (total - idle - before[0]) / (total - before[1]), 0.0), 100.0), 1)
