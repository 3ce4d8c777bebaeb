"""Raises alerts for unhealthy GPUs, kills the attempts on failed ones, enforces GPU memory limits, and kills processes
that finished jobs left on a GPU.

This loop acts on the readings of `p2p.worker.gpu.sampler`. It signals only processes that carry the mark of a finished
attempt of this node.
"""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Callable
from typing import Literal

from coordination.alert_catalogue import (
    GPU_CUDA,
    GPU_ERROR,
    GPU_EXCESS,
    GPU_LEFTOVERS,
    GPU_UNHEALTHY,
    alert_finding,
    as_alerts,
)
from coordination.alerts import AlertBook
from coordination.causes import GPU_FAILED
from coordination.findings.finding import Finding
from coordination.wording import few
from p2p.loops.base import Loop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.runner.linux import processes
from p2p.worker.attempt.gpu_faults import note_fault
from p2p.worker.gpu.accounting import Excess, Leftover, excesses, leftovers
from p2p.worker.gpu.devices import NodeGpuReading

log = logging.getLogger(__name__)

GPU_MEMORY = "gpu_memory"  # the reason of an attempt that was killed for using too much GPU memory
RUNNER_SECONDS = 10.0  # how long the runner has to kill the leftovers of an attempt itself
GRACE_SECONDS = 10.0  # from a leftover's SIGTERM to its SIGKILL
DETAILED = 3  # processes named in one alert


class GpuWatchLoop(Loop):
    name = "GpuWatchLoop"

    def __init__(
        self,
        worker: WorkerPullLoop,
        reading: Callable[[], NodeGpuReading],
        alerts: AlertBook,
        now_ms: Callable[[], int],
        *,
        policy: Literal["warn", "kill"],
        interval_seconds: float,
        sampled: asyncio.Event | None = None,
    ) -> None:
        super().__init__(interval_seconds, wake=sampled)
        self._worker, self._reading, self._alerts, self._now_ms = worker, reading, alerts, now_ms
        self._policy = policy
        self._first_seen: dict[tuple[int, int], float] = {}  # leftovers by (pid, start) -> loop time
        # Of each leftover: when its first signal was sent, and which one was sent last.
        self._signals: dict[tuple[int, int], tuple[float, signal.Signals]] = {}
        self.stats.update(leftovers_ended=0, memory_kills=0)

    async def turn(self) -> None:
        reading = self._reading()
        if not reading.sampled and reading.error is None:
            return
        self._worker.gpus_sampled()
        found = excesses(self._worker.allocations.gpu_grants(), reading)
        left = self._leftovers(reading)
        breaches = as_alerts(_unhealthy(reading) + _cuda_warning(reading) + _excessive(found) + _left(left))
        self._alerts.reconcile(GPU_ERROR.source, breaches, self._now_ms())
        await self._release_jobs(reading)
        await self._apply_policy(found)
        await self._end(left)

    async def _release_jobs(self, reading: NodeGpuReading) -> None:
        """There is no grace period, because a program would save garbage in it. An interactive job cannot continue
        elsewhere, so it only gets a warning."""
        for job in list(self._worker.allocations.jobs.values()) if reading.faults else ():
            fault = reading.fault_of(job.gpus)
            if fault is None or not fault.is_fatal or job.ended:
                continue
            if job.gpu_use.fault is None:
                log.warning("job %s, attempt %d: %s", *job.key, fault.message)
                note_fault(job, fault)
            if not (job.spec.interactive and job.is_running):
                await self._worker.kill_attempt(job, GPU_FAILED, fault.message)

    async def _apply_policy(self, found: list[Excess]) -> None:
        if self._policy != "kill":
            return
        for excess in found:
            self.stats["memory_kills"] += 1
            log.warning("killing job %s, attempt %d: %s", *excess.key, excess)
            await self._worker.end_attempt(excess.key, GPU_MEMORY, str(excess))

    # -- leftovers ---------------------------------------------------------------------------------------------------

    def _leftovers(self, reading: NodeGpuReading) -> list[Leftover]:
        """The leftover processes that the runner has had time to kill."""
        known = self._worker.known_attempts()
        if known is None:
            return []  # until the runner has reported what runs, every process would look like a leftover
        allocations = self._worker.allocations
        found = leftovers(allocations.gpu_grants(), known, reading, allocations.folder)
        now = asyncio.get_running_loop().time()
        self._first_seen = {key: self._first_seen.get(key, now) for item in found for key in [(item.pid, item.start)]}
        return [item for item in found if now - self._first_seen[item.pid, item.start] >= RUNNER_SECONDS]

    async def _end(self, left: list[Leftover]) -> None:
        """Sends SIGTERM and later SIGKILL, once each. A process that survives both is stuck in the kernel."""
        now = asyncio.get_running_loop().time()
        present = {(item.pid, item.start): item for item in left}
        self._signals = {key: entry for key, entry in self._signals.items() if key in present}
        for key, item in present.items():
            at, last_signal = self._signals.get(key, (now, None))
            next_signal = signal.SIGKILL if now - at >= GRACE_SECONDS else signal.SIGTERM
            if next_signal is last_signal:
                continue
            self._signals[key] = at, next_signal
            log.warning("%s, which has ended: sending it %s", item, next_signal.name)
            if await asyncio.to_thread(processes.signal_exactly, *key, next_signal):
                self.stats["leftovers_ended"] += last_signal is None


def _unhealthy(reading: NodeGpuReading) -> list[Finding]:
    """One alert per GPU, or a single alert if no GPU can be read."""
    if reading.error is not None:
        return [alert_finding(GPU_ERROR.name, f"no GPU of this node is offered: {reading.error}")]
    return [
        alert_finding(GPU_UNHEALTHY.about(gpu.uuid), f"GPU {gpu.uuid} ({gpu.model}) is not offered: {gpu.why}")
        for gpu in reading.gpus
        if not gpu.healthy
    ]


def _cuda_warning(reading: NodeGpuReading) -> list[Finding]:
    if reading.cuda_warning is None or reading.error is not None:
        return []
    says = f"this node offers its GPUs, but jobs without their own CUDA libraries may fail: {reading.cuda_warning}"
    return [alert_finding(GPU_CUDA.name, says)]


def _excessive(found: list[Excess]) -> list[Finding]:
    return [
        alert_finding(GPU_EXCESS.about(f"{item.key[0]}.{item.key[1]}"), f"job {item.key[0]}: {item}") for item in found
    ]


def _left(left: list[Leftover]) -> list[Finding]:
    return [alert_finding(GPU_LEFTOVERS.name, few(left, DETAILED, separator="; "))] if left else []
