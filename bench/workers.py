"""Measures a leader's response times with a thousand workers.

Each simulated worker uses the worker API over its own connections. It claims a job whenever a core is free, sends a
heartbeat every five seconds and reports finished jobs. The queue is never empty, so a claim's duration is the time that
the leader needs to assign a job. All workers run in this process, on the leader's machine.

Usage: python -m bench.workers [--workers N] [--cores N] [--job-seconds N] [--seconds N]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import time
from collections import defaultdict
from typing import Any

import aiohttp
import psutil

from bench.harness import node, quantile, report

HEARTBEAT_SECONDS = 5.0
BATCH = 10_000
HEADERS = {"Content-Type": "application/json"}


class Workers:
    """The simulated workers. `took` has the milliseconds of each request after `begin`, by endpoint. `full` is set once
    every core has a job. No job finishes before that, or a slow leader might never fill them all."""

    def __init__(self, session: aiohttp.ClientSession, workers: int, cores: int, job_seconds: float) -> None:
        self._session, self._cores, self._job_seconds = session, cores, job_seconds
        self.took: defaultdict[str, list[float]] = defaultdict(list)
        self.begin = float("inf")
        self.full, self._free = asyncio.Event(), workers * cores  # cores that have not had a job yet

    async def _ask(self, what: str, body: dict[str, Any]) -> Any:
        began = time.perf_counter()
        async with self._session.post(f"/worker/{what}", data=json.dumps(body), headers=HEADERS) as answer:
            told = await answer.json()
        assert answer.status == 200, told
        if began >= self.begin:
            self.took[what].append((time.perf_counter() - began) * 1000)
        return told

    async def work(self, name: str) -> None:
        """Runs one worker until cancelled."""
        draw = random.Random(name)
        await asyncio.sleep(draw.uniform(0, HEARTBEAT_SECONDS))  # staggers the workers
        whole = {"cpus": self._cores, "memory_mb": 64_000}
        running: dict[str, int] = {}
        free = asyncio.Semaphore(self._cores)

        async def run(job: dict[str, Any]) -> None:
            await self.full.wait()
            await asyncio.sleep(draw.expovariate(1 / self._job_seconds))
            await self._ask("complete", {"worker": name, "id": job["id"], "attempt": job["attempt"], "result": {}})
            del running[job["id"]]
            free.release()

        async def beat() -> None:
            while True:
                await asyncio.sleep(HEARTBEAT_SECONDS)
                jobs = [{"id": id, "attempt": attempt, "cpu_seconds": 1.0} for id, attempt in running.items()]
                await self._ask("heartbeat", {"worker": name, "jobs": jobs})

        async with asyncio.TaskGroup() as group:
            group.create_task(beat())
            while True:
                await free.acquire()
                left = {**whole, "cpus": self._cores - len(running)}
                body = {"worker": name, "resources": left, "capacity": whole, "wait_seconds": 30}
                told = await self._ask("claim", body)
                assert told["jobs"], "the queue is never empty"
                for job in told["jobs"]:
                    running[job["id"]] = job["attempt"]
                    group.create_task(run(job))
                    self._free -= 1
                if self._free == 0:
                    self.full.set()


async def measure(url: str, asked: argparse.Namespace) -> Workers:
    connector = aiohttp.TCPConnector(limit=0)
    async with aiohttp.ClientSession(url, connector=connector, timeout=aiohttp.ClientTimeout(total=120)) as session:
        body = json.dumps({"jobs": [{"command": ["true"], "requires": {"cpus": 1}} for _ in range(BATCH)]})
        jobs = asked.workers * asked.cores * (2 + asked.seconds / asked.job_seconds)
        for _ in range(int(jobs / BATCH) + 1):
            async with session.post("/jobs", data=body, headers=HEADERS) as answer:
                assert answer.status == 201, await answer.text()
        workers = Workers(session, asked.workers, asked.cores, asked.job_seconds)
        tasks = [asyncio.create_task(workers.work(f"w{number}")) for number in range(asked.workers)]
        filling = asyncio.create_task(workers.full.wait())
        await asyncio.wait([filling, *tasks], return_when=asyncio.FIRST_COMPLETED)
        workers.begin = time.perf_counter()
        done, _ = await asyncio.wait(tasks, timeout=asked.seconds, return_when=asyncio.FIRST_EXCEPTION)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for task in done:
            task.result()
        return workers


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--workers", type=int, default=1_000)
    flags.add_argument("--cores", type=int, default=4)
    flags.add_argument("--job-seconds", type=float, default=60.0, help="mean duration of a job")
    flags.add_argument("--seconds", type=float, default=60.0, help="duration of the measurement")
    asked = flags.parse_args()
    with node("--no-worker") as leader:
        workers = asyncio.run(measure(leader.url, asked))
        used = psutil.Process(leader.pid).cpu_times()
        memory = psutil.Process(leader.pid).memory_info().rss / (1 << 20)
    rows, line = [], {"bench": "workers", "workers": asked.workers}
    for what, taken in sorted(workers.took.items()):
        middle, late = quantile(taken, 0.5), quantile(taken, 0.99)
        rate = len(taken) / asked.seconds
        rows.append((what, f"{rate:,.0f} /s: median {middle:.1f} ms, p99 {late:.1f} ms, worst {max(taken):.0f} ms"))
        line[f"{what}_ms_p99"] = round(late, 1)
    rows.append(("the leader", f"{used.user + used.system:.0f} s of CPU time in all, {memory:.0f} MB"))
    report(f"{asked.workers:,} workers on one leader", rows, line)


if __name__ == "__main__":
    main()
