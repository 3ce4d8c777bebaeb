"""Measures ``p2pctl results`` of a large sweep, from the start of the process to its exit.

A scripted worker completes the runs of a grid with three parameters. The commands alternate, so that other load on the
machine affects them equally. The CPU time is that of the command and the node together.

Usage: python -m bench.results [--runs N] [--metrics N] [--starts N]
"""

from __future__ import annotations

import argparse
import os
import random
import statistics
import sys

import psutil

from bench.cli import start
from bench.harness import BenchNode, node, report
from coordination.http.connection import Connection
from coordination.http.target import resolve

LIMIT_SECONDS = 2.0
CLAIM_JOBS = 500
GRID = {"lr": "loguniform(1e-5,1e-2)", "bs": [32, 64, 128], "model": ["resnet18", "resnet50", "vit"]}
FORMATS = {"table": (), "csv": ("--csv",), "json": ("--json",)}


def sweep(url: str, runs: int, metrics: int) -> str:
    """Submits and completes a sweep, and returns its id."""
    connection, draw = Connection(resolve(url)), random.Random(1).random
    job = {"command": ["train", "{lr}", "{bs}", "{model}"], "grid": GRID, "samples": runs, "seed": 1}
    id: str = connection.post("/jobs", {**job, "requires": {"cpus": 0}})["id"]
    names = ["val", *(f"metric_{n}" for n in range(1, metrics))]
    claim = {"worker": "w", "resources": {"cpus": 1}, "max_jobs": CLAIM_JOBS, "wait_seconds": 1}
    while runs:
        items = [
            {"id": job["id"], "attempt": job["attempt"], "worker": "w", "result": {name: draw() for name in names}}
            for job in connection.post("/worker/claim", claim)["jobs"]
        ]
        if items:
            connection.post("/worker/complete", {"items": items})
        runs -= len(items)
    return id


def measure(running: BenchNode, id: str, starts: int) -> dict[str, list[tuple[float, float]]]:
    """The wall and CPU seconds of each start, by format."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}
    command = [sys.executable, "-m", "p2p", "--url", running.url, "results", id, "--sort", "val"]
    process = psutil.Process(running.pid)
    taken: dict[str, list[tuple[float, float]]] = {name: [] for name in FORMATS}
    for _ in range(starts):
        for name, options in FORMATS.items():
            before = sum(process.cpu_times()[:2])
            seconds, cpu = start([*command, *options], environment)
            taken[name].append((seconds, cpu + sum(process.cpu_times()[:2]) - before))
    return taken


def main() -> None:
    flags = argparse.ArgumentParser()
    flags.add_argument("--runs", type=int, default=10_000)
    flags.add_argument("--metrics", type=int, default=6)
    flags.add_argument("--starts", type=int, default=5)
    options = flags.parse_args()
    with node("--no-worker") as running:
        taken = measure(running, sweep(running.url, options.runs, options.metrics), options.starts)
    medians = {
        name: [statistics.median(column) for column in zip(*samples, strict=True)] for name, samples in taken.items()
    }
    rows = [(name, f"{seconds:.2f} s   CPU {cpu:.2f} s") for name, (seconds, cpu) in medians.items()]
    figures = {f"{name}_seconds": round(seconds, 3) for name, (seconds, _) in medians.items()}
    figures |= {f"{name}_cpu_seconds": round(cpu, 3) for name, (_, cpu) in medians.items()}
    title = f"results of {options.runs:,} runs with {options.metrics} metrics: median of {options.starts} starts"
    report(title, rows, vars(options) | figures)
    if max(seconds for seconds, _ in medians.values()) >= LIMIT_SECONDS:
        raise SystemExit(f"slower than {LIMIT_SECONDS:g} s")


if __name__ == "__main__":
    main()
