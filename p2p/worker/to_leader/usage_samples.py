"""Measures the node's free disk space and each attempt's use of resources, before a heartbeat reports them."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable

from p2p.runner.client import ActivitySample, RunnerClient
from p2p.worker.attempt.allocations import Allocations
from p2p.worker.attempt.local_job import Key

log = logging.getLogger(__name__)

SAMPLE_SECONDS = 2.0
DISK_FULL = "the disk is full, and this node takes no jobs until space is freed"


class UsageSampler:
    """`on_disk_change` is called when the disk has become full, or has free space again."""

    def __init__(
        self, allocations: Allocations, runner: RunnerClient, stats: Counter[str], on_disk_change: Callable[[], None]
    ) -> None:
        self._allocations, self._runner, self._stats, self._on_disk_change = allocations, runner, stats, on_disk_change
        self._was_disk_full = False
        self._over_memory: set[Key] = set()  # the attempts whose excess has been logged

    async def sample(self) -> dict[Key, ActivitySample]:
        """Returns {} if the runner is slow, so that leases are renewed in time."""
        allocations = self._allocations
        allocations.disk_free_mb = await asyncio.to_thread(allocations.measure_disk)
        if allocations.disk_full != self._was_disk_full:
            self._was_disk_full = allocations.disk_full
            log.warning("%s", DISK_FULL if allocations.disk_full else "the disk has free space again")
            self._on_disk_change()
        self._over_memory &= allocations.jobs.keys()
        try:
            async with asyncio.timeout(SAMPLE_SECONDS):
                samples = {(sample.job, sample.attempt): sample for sample in await self._runner.sample()}
        except TimeoutError:
            self._stats["samples_missed"] += 1
            return {}
        for key, sample in samples.items():
            job = allocations.jobs.get(key)
            if sample.over_memory_mb and job is not None and key not in self._over_memory:
                self._over_memory.add(key)
                used, asked = sample.over_memory_mb, job.shape["memory_mb"]
                log.warning("job %s, attempt %d uses %.0f MB of memory; it requested %s MB", *key, used, asked)
        return samples
