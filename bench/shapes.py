"""Measures the cost of jobs with slightly different requirements, relative to identical jobs.

Ten thousand jobs are submitted to a dispatcher, and a few workers claim and finish them one slot at a time. After every
hundred completions, a reader requests the queue's status, a page of jobs, one job with its pending reason, and all
reasons. The output is the CPU time per job (including the workers and the reads) and the longest read. The journal is a
thread that applies entries immediately, without disk or network.

Usage: python -m bench.shapes [--jobs N] [--workers N] [--only NAME] [--profile FILE]
"""

from __future__ import annotations

import argparse
import asyncio
import cProfile
import gc
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from bench.claims import Applier
from bench.harness import quantile, report
from config.settings import HealthSettings
from coordination.alerts import AlertBook
from coordination.clock import SystemClock
from coordination.daemon_manager import DaemonSupervisor
from coordination.events import EventBus
from coordination.jobs.kinds import Kinds
from coordination.leader.auto_submit.schedules import Scheduler
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring.queue_stats import QueueStats
from coordination.leader.rounds import WorkerCapacity
from coordination.operations import Operations
from coordination.queue import commands as c
from coordination.queue.state_machine import QueueState
from coordination.reads.reader import QueueReader
from coordination.scheduling.fit import GpuOffer, Offer, take, with_defaults
from coordination.unified_queue_populator import Populator

BATCH = 1_000
PLACES = 8  # concurrent jobs per worker
READ_EVERY = 100  # completions
PLAIN = {"command": ["true"]}

# The fields of the n-th job in each case, apart from its command.
DIFFERENT: dict[str, Callable[[int], dict[str, Any]]] = {
    "equal": lambda n: {"requires": {"memory_mb": 1_000}},
    "memory_mb": lambda n: {"requires": {"memory_mb": 1 + n}},
    "cpus": lambda n: {"requires": {"cpus": (1 + n) / 10_000}},
    "gpu_memory_mb": lambda n: {"requires": {"gpus": 1, "gpu_share": 0.1, "gpu_memory_mb": 1 + n}},
    "equal, on GPUs": lambda n: {"requires": {"gpus": 1, "gpu_share": 0.1, "gpu_memory_mb": 1_000}},
    "timeout_seconds": lambda n: {"timeout_seconds": 60 + n},
    "group": lambda n: {"group": f"g{n}"},
    "group, two jobs of each": lambda n: {"group": f"g{n // 2}"},
    "label": lambda n: {"requires": {"not_labels": {"rack": f"r{n}"}}},
    "memory_mb, too much": lambda n: {"requires": {"memory_mb": 1 + n if n % 2 else 1_000_000 + n}},
}


class Cost(NamedTuple):
    """One run's CPU milliseconds per job, its duration, and the milliseconds of each read."""

    cpu_ms: float
    took_s: float
    reads: list[float]


class Bench:
    """A dispatcher with an empty queue, and workers."""

    def __init__(self, folder: Path, workers: int) -> None:
        bus, path = EventBus(), str(folder / "state.db")
        self.state, self.reader = QueueState(path), QueueReader(path)
        self.applier, self.asking = Applier(self.state, self.reader, bus), Applier(self.state, self.reader, bus)
        clock = SystemClock()
        self.dispatcher = Dispatcher(
            journal=self.applier, state=self.state, read=self.asking.read, kinds=Kinds({}, {}), clock=clock, bus=bus
        )
        self.operations = Operations(
            self.dispatcher,
            Populator(self.dispatcher, enabled=False, totals={}),
            DaemonSupervisor(clock, bus),
            AlertBook(bus),
            HealthSettings(),
            self._no_status,
            Scheduler(self.dispatcher),
            queue_stats=QueueStats(lambda: 0, clock.now_ms),
        )
        self.offers = [_offer(f"n{n}") for n in range(workers)]
        self.left = 0
        self.look = asyncio.Event()  # it is time for the next reads
        self.ids: list[str] = []

    @staticmethod
    async def _no_status() -> dict[str, Any]:
        return {}

    async def work(self, total: Offer) -> None:
        """Claims jobs until none is left, and finishes its oldest job whenever its slots are full."""
        mine: dict[str, dict[str, Any]] = {}
        while self.left > 0:
            free = total
            for job in mine.values():
                free = take(free, with_defaults(job["requires"]), job["gpus"])
            self.dispatcher.placement.update_capacity(WorkerCapacity(free, total, PLACES - len(mine)))
            jobs, _ = await self.dispatcher.placement.claim(total.node, wait_seconds=0 if mine else 0.05)
            mine.update((job["id"], job) for job in jobs)
            if mine and (len(mine) == PLACES or not jobs):
                job = mine.pop(next(iter(mine)))
                done = c.AttemptDone(job["id"], job["attempt"], total.node, True, None, None, 0, True, 0, "exit")
                await self.dispatcher.results.finish((done,))
                self.left -= 1
                if self.left % READ_EVERY == 0:
                    self.look.set()

    async def read(self, taken: list[float]) -> None:
        """Times the common read requests whenever `look` is set."""
        asked = self.operations
        while await self.look.wait():
            self.look.clear()
            for question in (
                asked.queue_status,
                lambda: asked.jobs(filters={"state": "pending"}, limit=50, before=None),
                lambda: asked.job(self.ids[-1]),
                asked.reasons,
            ):
                began = time.perf_counter()
                await question()
                taken.append(1000 * (time.perf_counter() - began))

    async def tick(self) -> None:
        while True:
            await asyncio.sleep(1)
            await self.dispatcher.placement.tick()

    async def run(self, jobs: int, told: Callable[[int], dict[str, Any]], ends: int) -> Cost:
        """Submits the jobs, and runs until `ends` of them have finished."""
        await self.dispatcher.begin_term()
        gc.collect()
        reads: list[float] = []
        began, cpu = time.perf_counter(), time.process_time()
        for first in range(0, jobs, BATCH):
            bodies = [{**PLAIN, **told(n)} for n in range(first, min(first + BATCH, jobs))]
            answer = await self.dispatcher.submitter.submit(bodies, batch=True, key="", digest="")
            self.ids += answer["ids"]
        self.left = ends
        beside = [asyncio.ensure_future(self.tick()), asyncio.ensure_future(self.read(reads))]
        await asyncio.gather(*map(self.work, self.offers))
        taken = Cost(1000 * (time.process_time() - cpu) / ends, time.perf_counter() - began, reads)
        for task in beside:
            task.cancel()
        await asyncio.gather(*beside, return_exceptions=True)
        self.dispatcher.end_term()
        return taken

    def close(self) -> None:
        for applier in (self.applier, self.asking):
            applier.close()
        self.reader.close()
        self.state.close()


def _offer(name: str) -> Offer:
    gpus = tuple(
        GpuOffer(
            uuid=f"{name}-{n}", model="NVIDIA A40", memory_mb=46_068, memory_free_mb=46_068, compute_capability="8.6"
        )
        for n in range(4)
    )
    return Offer(node=name, cpus=32, memory_mb=256_000, disk_mb=999_999, gpus=gpus)


def measure(name: str, jobs: int, workers: int, ends: int) -> Cost:
    """One run over a queue of its own."""
    with tempfile.TemporaryDirectory() as folder:
        bench = Bench(Path(folder), workers)
        try:
            return asyncio.run(bench.run(jobs, DIFFERENT[name], min(ends, jobs // 2) if "too much" in name else ends))
        finally:
            bench.close()


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--jobs", type=int, default=10_000)
    flags.add_argument("--workers", type=int, default=4)
    flags.add_argument(
        "--only", choices=list(DIFFERENT), action="append", help="case to compare with equal jobs; may be repeated"
    )
    flags.add_argument("--profile", help="file for the cProfile statistics of the event loop")
    flags.add_argument("--ends", type=int, help="number of completions after which to stop (default: all)")
    asked = flags.parse_args()
    ends = asked.ends or asked.jobs
    names = ["equal", *(asked.only or [name for name in DIFFERENT if name != "equal"])]
    if asked.profile:
        profile = cProfile.Profile()
        profile.runcall(measure, names[-1], asked.jobs, asked.workers, ends)
        profile.dump_stats(asked.profile)
        return
    costs = {name: measure(name, asked.jobs, asked.workers, ends) for name in names}
    equal = costs["equal"].cpu_ms
    report(
        f"{asked.jobs:,} jobs and {asked.workers} workers: what differs, processor time of a job, reads beside it",
        [
            (
                name,
                f"{cost.cpu_ms:6.2f} ms, {cost.cpu_ms / equal:5.2f} times; read, median / longest "
                f"{quantile(cost.reads, 0.5):.0f} / {max(cost.reads):.0f} ms; {cost.took_s:.0f} s",
            )
            for name, cost in costs.items()
        ],
        {
            "bench": "shapes",
            "jobs": asked.jobs,
            "cpu_ms": {name: round(cost.cpu_ms, 2) for name, cost in costs.items()},
            "longest_read_ms": {name: round(max(cost.reads)) for name, cost in costs.items()},
        },
    )


if __name__ == "__main__":
    main()
