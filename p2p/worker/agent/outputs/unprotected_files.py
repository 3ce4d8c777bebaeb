"""Warns, in its progress, about a running job that writes large files which no snapshot covers."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterable

from p2p.worker.agent.outputs.undeclared import UndeclaredFiles
from p2p.worker.allocations import Allocations
from p2p.worker.local_job import LocalJob

CHECK_SECONDS = 15.0  # the shortest interval, and the age at which a job is first checked
CPU_SHARE = 0.0025  # of one core, for all jobs of the node: large directories lengthen the interval


async def watch(undeclared: UndeclaredFiles, allocations: Allocations) -> None:
    pause = CHECK_SECONDS
    while True:
        await asyncio.sleep(pause)
        jobs = [job for job in allocations.jobs.values() if job.spec.has_work_folder]
        pause = await asyncio.to_thread(check, undeclared, jobs) if jobs else CHECK_SECONDS


def check(undeclared: UndeclaredFiles, jobs: Iterable[LocalJob]) -> float:
    """Updates the warning of each job, and returns the seconds until the next check. Blocks."""
    cpu_before, started_by_ms = time.thread_time(), (time.time() - CHECK_SECONDS) * 1000
    for job in jobs:
        if job.started_ms is not None and job.started_ms <= started_by_ms and not job.ended:
            job.heartbeat.unprotected_warning = undeclared.unprotected(job)
    return max(CHECK_SECONDS, (time.thread_time() - cpu_before) / CPU_SHARE)
