"""Measures the cost of a ``/metrics`` scrape on a node with 100,000 jobs and 1,000 members.

The jobs are pending, and one kind occurs only among the newest, which is the worst case for finding the oldest job of
each kind. The members come from `bench.status`. The HTTP response time is reported with the node's CPU time, which is
more reliable on a busy machine.

Usage: python -m bench.scrape [--jobs N] [--members N] [--requests N]
"""

from __future__ import annotations

import argparse
import asyncio
import json
import statistics
import urllib.request
from typing import Any

import psutil

from bench.harness import node, quantile, report
from bench.status import crowd

BATCH = 10_000


def scrape(url: str) -> bytes:
    with urllib.request.urlopen(f"{url}/metrics", timeout=10) as answer:
        body = answer.read()
        assert isinstance(body, bytes)
        return body


def fill(url: str, jobs: int) -> None:
    """Submits jobs that fit no node. Only the newest has the kind "tournament"."""
    body: dict[str, Any] = {"command": ["true"], "requires": {"cpus": 4_000}}
    for first in range(0, jobs, BATCH):
        batch = [{**body, "priority": n % 100} for n in range(first, min(first + BATCH, jobs))]
        _post(f"{url}/jobs", {"jobs": batch})
    _post(f"{url}/jobs", {**body, "kind": "tournament"})


def _post(url: str, body: Any) -> None:
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request, timeout=60) as answer:
        assert answer.status == 201


def main() -> None:
    flags = argparse.ArgumentParser()
    flags.add_argument("--jobs", type=int, default=100_000)
    flags.add_argument("--members", type=int, default=1_000)
    flags.add_argument("--requests", type=int, default=100)
    told = flags.parse_args()
    with node("--no-worker") as running:
        fill(running.url, told.jobs)
        process = psutil.Process(running.pid)
        cpu: list[float] = []

        def ask(url: str) -> None:
            before = sum(process.cpu_times()[:2])
            scrape(url)
            cpu.append(sum(process.cpu_times()[:2]) - before)

        taken = asyncio.run(crowd(running.url, told.members, told.requests, ask))
        body = scrape(running.url).decode()
    figures = {
        "jobs": told.jobs,
        "members": told.members,
        "scrape_median_ms": round(statistics.median(taken) * 1000, 1),
        "scrape_p99_ms": round(quantile(taken, 0.99) * 1000, 1),
        "scrape_cpu_ms": round(statistics.mean(cpu) * 1000, 1),
        "page_kib": round(len(body) / 1024, 1),
        "samples": sum(not line.startswith("#") for line in body.splitlines()),
        "scrape_errors": sum(
            float(line.rpartition(" ")[2]) for line in body.splitlines() if line.startswith("p2p_scrape_errors_total{")
        ),
    }
    report("scrape", [(name, str(value)) for name, value in figures.items()], figures)


if __name__ == "__main__":
    main()
