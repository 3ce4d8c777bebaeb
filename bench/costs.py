"""Measures ``GET /costs`` for many jobs on many machines, and how long other reads of the queue take meanwhile.

A busy week is taken to be 20,000 jobs on 500 machines, and the defaults are ten times that. The state machine runs
the jobs outside the node, which is much faster than through the API, and its rows are copied into the node's queue.

Usage: python -m bench.costs [--jobs N] [--machines N] [--requests N]
"""

from __future__ import annotations

import argparse
import json
import statistics
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from dataclasses import asdict
from typing import Any

import apsw

from bench.harness import BenchNode, node, report
from coordination.http.connection import Connection
from coordination.http.target import resolve
from coordination.pools.names import label_of, machine_name
from coordination.pools.records import MachineState, RentedMachine
from coordination.queue import commands as c
from p2p.features.pools.store import PAST_MACHINE
from tests.unit.coordination.drive import Queue, new_job

LIMIT_SECONDS = 10.0  # the dashboard waits for twelve
USERS, POOLS, JOBS_AT_ONCE = 20, 4, 20
JOB_MS = 10_000


def work(queue: Queue, number: int, jobs: int) -> RentedMachine:
    """Runs jobs on one machine, and returns the machine's record."""
    pool, first, start_ms = f"pool{number % POOLS}", (number - 1) * jobs + 1, queue.now
    name = machine_name(pool, label_of("bench"), number)
    spec = json.dumps({"command": ["train"], "name": "train", "user": f"user{number % USERS}"}).encode()
    queue.submit(*(new_job(f"j{seq}", spec=spec) for seq in range(first, first + jobs)))
    for start in range(first, first + jobs, JOBS_AT_ONCE):
        numbers = range(start, min(start + JOBS_AT_ONCE, first + jobs))
        queue.apply(c.Claim(queue.now, name, tuple(c.Pick(seq, None) for seq in numbers)))
        queue.apply(c.Begin(queue.now, name, tuple(c.Began(f"j{seq}", 1, queue.now) for seq in numbers)))
        queue.now += JOB_MS
        results = (c.AttemptDone(f"j{seq}", 1, name, True, None, None, 0, True, 0, "exit") for seq in numbers)
        queue.apply(c.Finish(queue.now, tuple(results)))
    queue.events.clear()
    times: dict[str, Any] = {"requested_ms": start_ms, "started_ms": start_ms, "released_ms": queue.now + JOB_MS}
    return RentedMachine(name=name, pool=pool, state=MachineState.RELEASED, price_per_hour=2, gpus=1, **times)


def fill(running: BenchNode, jobs: int, machines: int) -> list[RentedMachine]:
    """Writes the history into the node's queue."""
    queue = Queue(str(source := running.folder / "history.db"))
    queue.now = int(time.time() * 1000) - (jobs // JOBS_AT_ONCE + machines + 1) * JOB_MS
    records = [work(queue, number, jobs // machines) for number in range(1, machines + 1)]
    queue.state.close()
    [path] = running.folder.rglob("state.db")
    with closing(apsw.Connection(str(path))) as target:
        target.set_busy_timeout(10_000)
        target.execute("ATTACH ? AS source", (str(source),))
        with target:
            for table in ("shapes", "jobs", "history", "workers"):
                target.execute(f"INSERT INTO main.{table} SELECT * FROM source.{table}")
            rows = [(PAST_MACHINE, machine.name, json.dumps(asdict(machine))) for machine in records]
            target.executemany("INSERT INTO main.access VALUES (?, ?, ?)", rows)
    return records


def measure(url: str, by: str, expected: float) -> tuple[float, float]:
    """The seconds of one request, and of the slowest listing of a job meanwhile."""
    slow, other, slowest = Connection(resolve(url)), Connection(resolve(url)), 0.0
    with ThreadPoolExecutor(1) as thread:
        start, response = time.monotonic(), thread.submit(slow.get, f"/costs?by={by}")
        while not response.done():
            before = time.monotonic()
            other.get("/jobs?limit=1")
            slowest = max(slowest, time.monotonic() - before)
            time.sleep(0.02)
    costs = response.result()
    if abs(costs["total"]["cost"] - expected) > 0.01 or not costs["rows"] or costs["warnings"]:
        raise SystemExit(f"the total should be {expected:.2f}: {costs['total']} {costs['warnings']}")
    return time.monotonic() - start, slowest


def main() -> None:
    flags = argparse.ArgumentParser()
    flags.add_argument("--jobs", type=int, default=200_000)
    flags.add_argument("--machines", type=int, default=5_000)
    flags.add_argument("--requests", type=int, default=3)
    options = flags.parse_args()
    with node("--no-worker") as running:
        machines = fill(running, options.jobs, options.machines)
        expected = sum(machine.cost(0) for machine in machines)
        taken = {
            by: [measure(running.url, by, expected) for _ in range(options.requests)] for by in ("pool", "user", "job")
        }
    medians = {by: statistics.median(seconds for seconds, _ in runs) for by, runs in taken.items()}
    slowest = max(other for runs in taken.values() for _, other in runs)
    rows = [(f"by {by}", f"{seconds:.2f} s") for by, seconds in medians.items()]
    figures = {f"{by}_seconds": round(seconds, 3) for by, seconds in medians.items()}
    title = f"costs of {options.jobs:,} jobs on {options.machines:,} machines: median of {options.requests} requests"
    rows.append(("slowest other read", f"{slowest:.2f} s"))
    report(title, rows, vars(options) | figures | {"other_read_seconds": round(slowest, 3)})
    if max(medians.values()) >= LIMIT_SECONDS:
        raise SystemExit(f"slower than {LIMIT_SECONDS:g} s")


if __name__ == "__main__":
    main()
