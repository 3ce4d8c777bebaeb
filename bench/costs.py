"""Measures ``GET /costs`` for many jobs on many machines, and how long other reads of the queue take meanwhile.

A busy week is taken to be 20,000 jobs on 500 machines, and the defaults are ten times that. Scripted workers with the
machines' names complete the jobs. The records of the machines are then written directly into the node's queue.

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
from coordination.pools.records import Machine, State
from p2p.pools.store import PAST_MACHINE

LIMIT_SECONDS = 10.0  # the dashboard waits for twelve
USERS, POOLS, JOBS_AT_ONCE = 20, 4, 20


def work(connection: Connection, number: int, jobs: int) -> Machine:
    """Runs jobs as the node of one machine, and returns the machine's record."""
    pool = f"pool{number % POOLS}"
    name, start_ms = machine_name(pool, label_of("bench"), number), int(time.time() * 1000)
    job = {"command": ["train"], "name": "train", "user": f"user{number % USERS}", "requires": {"cpus": 1}}
    connection.post("/jobs", {"jobs": [job] * jobs})
    claim = {"worker": name, "resources": {"cpus": JOBS_AT_ONCE}, "max_jobs": JOBS_AT_ONCE}
    while jobs:
        claimed = connection.post("/worker/claim", claim)["jobs"]
        if items := [{"id": job["id"], "attempt": job["attempt"], "worker": name} for job in claimed]:
            connection.post("/worker/complete", {"items": items})
        jobs -= len(items)
    times: dict[str, Any] = {"requested_ms": start_ms, "started_ms": start_ms, "released_ms": int(time.time() * 1000)}
    return Machine(name=name, pool=pool, state=State.RELEASED, price_per_hour=3_600, gpus=1, **times)


def record(running: BenchNode, machines: list[Machine]) -> None:
    [path] = running.folder.rglob("state.db")
    with closing(apsw.Connection(str(path))) as queue:
        queue.set_busy_timeout(10_000)
        with queue:
            rows = [(PAST_MACHINE, machine.name, json.dumps(asdict(machine))) for machine in machines]
            queue.executemany("INSERT INTO access VALUES (?, ?, ?)", rows)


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
    with node("--no-worker", settings={"queue": {"keep_finished": options.jobs}}) as running:
        connection, each = Connection(resolve(running.url)), options.jobs // options.machines
        machines = [work(connection, number, each) for number in range(1, options.machines + 1)]
        record(running, machines)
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
