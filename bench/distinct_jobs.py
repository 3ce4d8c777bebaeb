"""How much CPU time does a node spend on jobs that all have a different `memory_mb`, relative to equal jobs?

The figure is the CPU time of the node's process from the first submit to the last result. Equal and distinct jobs
request the same amount of memory on average, so the same number of them run at a time. That matters more than the
requests themselves: a node that runs 8 jobs at a time writes far more journal entries per job than one that runs 256.

Usage: python -m bench.distinct_jobs [--jobs N] [--turns N] [--only NAME]
"""

from __future__ import annotations

import argparse
import asyncio
import statistics
from collections.abc import Sequence
from typing import NamedTuple

import aiohttp
import psutil

from bench.harness import BenchNode, new_folder, node, report
from bench.throughput import _completed, _post

BATCH = 1_000
MAX_JOBS = 256  # the default limit of a worker
SMALLEST_MB = 100
POLL_SECONDS = 0.5
TARGET = 3


class Case(NamedTuple):
    """`processes`: the node runs ``/bin/true``; otherwise a client claims and completes the jobs over HTTP.
    `memory_for`: the number of jobs of average size that fit into the worker's memory."""

    processes: bool
    memory_for: int


CASES = {
    "processes, 256 at a time": Case(processes=True, memory_for=1_000),
    "processes, 8 at a time": Case(processes=True, memory_for=8),
    "no processes": Case(processes=False, memory_for=1_000),
}


async def cpu_seconds(running: BenchNode, sizes: Sequence[int], client_mb: int | None) -> float:
    """Runs one job for each memory size, in MiB, and returns the CPU time that the node's process used. With
    `client_mb`, this function is the worker and offers that much memory."""
    process = psutil.Process(running.pid)
    jobs = [{"command": ["/bin/true"], "requires": {"cpus": 0.001, "memory_mb": size}} for size in sizes]
    async with aiohttp.ClientSession(running.url) as session:
        total = await _completed(session) + len(jobs)
        before = sum(process.cpu_times()[:2])
        for first in range(0, len(jobs), BATCH):
            await _post(session, "/jobs", {"jobs": jobs[first : first + BATCH]})
        if client_mb is not None:
            await _complete(session, len(jobs), client_mb)
        while await _completed(session) < total:
            await asyncio.sleep(POLL_SECONDS)
        return float(sum(process.cpu_times()[:2]) - before)


async def _complete(session: aiohttp.ClientSession, left: int, memory_mb: int) -> None:
    claim = {"worker": "w", "resources": {"cpus": 1, "memory_mb": memory_mb}, "max_jobs": MAX_JOBS, "wait_seconds": 1}
    while left:
        claimed = (await _post(session, "/worker/claim", claim))["jobs"]
        if items := [{"id": job["id"], "attempt": job["attempt"], "worker": "w"} for job in claimed]:
            await _post(session, "/worker/complete", {"items": items})
            left -= len(items)


def compare(case: Case, jobs: int, turns: int) -> tuple[float, float]:
    """The median CPU time of equal jobs and of distinct jobs."""
    average = SMALLEST_MB + jobs // 2
    memory_mb = case.memory_for * average
    resources = new_folder() / "resources.yaml"
    resources.write_text(f"memory_mb: {memory_mb}\n")
    flags, client_mb = (("--resources", str(resources)), None) if case.processes else (("--no-worker",), memory_mb)
    equal, distinct = [], []
    for _ in range(turns):
        with node(*flags) as running:  # a new process has no requirements in its caches
            asyncio.run(cpu_seconds(running, [SMALLEST_MB - 1] * (jobs // 10), client_mb))  # warm up
            equal.append(asyncio.run(cpu_seconds(running, [average] * jobs, client_mb)))
            distinct.append(asyncio.run(cpu_seconds(running, range(SMALLEST_MB, SMALLEST_MB + jobs), client_mb)))
    return statistics.median(equal), statistics.median(distinct)


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--jobs", type=int, default=6_000, help="number of equal jobs, and of distinct jobs")
    flags.add_argument("--turns", type=int, default=3, help="repetitions, of which the median is reported")
    flags.add_argument("--only", choices=list(CASES), action="append", help="case to measure; may be repeated")
    asked = flags.parse_args()
    costs = {name: compare(CASES[name], asked.jobs, asked.turns) for name in asked.only or CASES}
    report(
        f"CPU time of a node for {asked.jobs:,} jobs",
        [
            (name, f"equal {equal:.2f} s, distinct {distinct:.2f} s: {distinct / equal:.1f} times (target: {TARGET})")
            for name, (equal, distinct) in costs.items()
        ],
        {
            "bench": "distinct_jobs",
            "jobs": asked.jobs,
            "distinct_to_equal": {name: round(distinct / equal, 2) for name, (equal, distinct) in costs.items()},
        },
    )


if __name__ == "__main__":
    main()
