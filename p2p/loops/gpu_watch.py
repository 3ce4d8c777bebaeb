"""Watches this node's GPUs: raises alerts for unhealthy ones, holds jobs to the GPU memory they were granted, and ends
processes that ended jobs left on a GPU.

`p2p.worker.gpu.sampler` takes the readings; `p2p.worker.gpu.devices` and `p2p.worker.gpu.accounting` interpret them;
this loop acts on them. It never touches other people's processes: only those that carry the mark of an attempt of this
node that has ended.
"""

from __future__ import annotations

import asyncio
import logging
import signal
from collections.abc import Callable
from typing import Literal

from coordination.alert_catalogue import GPU_ERROR, GPU_EXCESS, GPU_LEFTOVERS, GPU_UNHEALTHY, AlertName
from coordination.alerts import AlertBook
from p2p.loops.base import Loop
from p2p.loops.worker_pull import WorkerPullLoop
from p2p.runner import processes
from p2p.worker.gpu.accounting import Excess, Leftover, excesses, leftovers
from p2p.worker.gpu.devices import Reading

log = logging.getLogger(__name__)

GPU_MEMORY = "gpu_memory"  # the cause of an attempt that was ended for using too much of it
RUNNER_SECONDS = 10.0  # the runner has this long to end the leftovers of an attempt itself
GRACE_SECONDS = 10.0  # from a leftover's SIGTERM to its SIGKILL
DETAILED = 3  # processes named in one alert


class GpuWatchLoop(Loop):
    """Each turn: report free GPU memory to the leader, raise and clear alerts, apply the memory policy, end
    leftovers."""

    name = "GpuWatchLoop"

    def __init__(
        self,
        worker: WorkerPullLoop,
        reading: Callable[[], Reading],
        alerts: AlertBook,
        now_ms: Callable[[], int],
        *,
        policy: Literal["warn", "kill"],
        interval_seconds: float,
    ) -> None:
        super().__init__(interval_seconds)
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
        breaches = _unhealthy(reading) | _excessive(found) | _left(left)
        self._alerts.reconcile(GPU_ERROR.source, breaches, self._now_ms())
        await self._apply_policy(found)
        await self._end(left)

    async def _apply_policy(self, found: list[Excess]) -> None:
        if self._policy != "kill":
            return
        for excess in found:
            self.stats["memory_kills"] += 1
            log.warning("ending job %s, attempt %d: %s", *excess.key, excess)
            await self._worker.end_attempt(excess.key, GPU_MEMORY, str(excess))

    # -- leftovers ---------------------------------------------------------------------------------------------------

    def _leftovers(self, reading: Reading) -> list[Leftover]:
        """Leftovers that the runner has had time to end, since that is its task first."""
        known = self._worker.known_attempts()
        if known is None:
            return []  # until the runner has reported what runs, every process would look like a leftover
        allocations = self._worker.allocations
        found = leftovers(allocations.gpu_grants(), known, reading, allocations.folder)
        now = asyncio.get_running_loop().time()
        self._first_seen = {key: self._first_seen.get(key, now) for item in found for key in [(item.pid, item.start)]}
        return [item for item in found if now - self._first_seen[item.pid, item.start] >= RUNNER_SECONDS]

    async def _end(self, left: list[Leftover]) -> None:
        """SIGTERM, and after a while SIGKILL, once each. A process that survives both hangs in the kernel."""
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


def _unhealthy(reading: Reading) -> dict[AlertName, str]:
    """One alert for each GPU, or a single one if no GPU can be read."""
    if reading.error is not None:
        return {GPU_ERROR.name: f"no GPU of this node is offered: {reading.error}"}
    return {
        GPU_UNHEALTHY.about(gpu.uuid): f"GPU {gpu.uuid} ({gpu.model}) is not offered: {gpu.why}"
        for gpu in reading.gpus
        if not gpu.healthy
    }


def _excessive(found: list[Excess]) -> dict[AlertName, str]:
    return {GPU_EXCESS.about(f"{item.key[0]}.{item.key[1]}"): f"job {item.key[0]}: {item}" for item in found}


def _left(left: list[Leftover]) -> dict[AlertName, str]:
    if not left:
        return {}
    more = f" and {len(left) - DETAILED} more" if len(left) > DETAILED else ""
    return {GPU_LEFTOVERS.name: "; ".join(map(str, left[:DETAILED])) + more}
