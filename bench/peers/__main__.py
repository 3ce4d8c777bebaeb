"""Runs our node and the other queues alternately for several rounds, and prints the medians.

Usage: python -m bench.peers [--rounds N] [NAME…]

Needs PyPI, ``redis-server`` for Celery and saq, and ``ip`` and user namespaces for HyperQueue.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

from bench.harness import BenchNode, node, quantile, report
from bench.latency import submit_to_start
from bench.peers import measured
from bench.peers.programs import PEERS, environment_of, figures_of
from bench.ray_head import ray_head
from bench.throughput import bare_spawn, kernel_alone, noop, real
from tests.support.ports import free_port

OURS, LEAN = "ours, fsynced", "ours, without folders"
BARE, KERNEL = "bare asyncio spawn loop", "folders, logs and no queue"
BATCH = 1_000
STRONGEST = {"work": {"max_jobs": 1_000}}  # our fastest settings for short processes
Measures = dict[str, float | None]


def ours() -> Measures:
    with node("--no-worker") as quiet:
        asyncio.run(noop(quiet.url, 2 * BATCH, BATCH))
        empty = asyncio.run(noop(quiet.url, 5 * measured.EMPTY, BATCH))
    with node(settings=STRONGEST) as working:
        processes = _processes(working, folder=True)
        starts = submit_to_start(working.port, measured.STARTS)
    return {"empty": empty, "processes": processes, "start_ms": quantile(starts, 0.5)}


def lean() -> Measures:
    """Measures jobs without a directory or logs, like the other queues' tasks."""
    with node(settings=STRONGEST) as working:
        return {"empty": None, "processes": _processes(working, folder=False), "start_ms": None}


def _processes(working: BenchNode, *, folder: bool) -> float:
    asyncio.run(real(working.url, BATCH, BATCH, folder=folder))
    return asyncio.run(real(working.url, measured.PROCESSES, BATCH, folder=folder))


def bare() -> Measures:
    return {"empty": None, "processes": asyncio.run(bare_spawn(measured.PROCESSES)), "start_ms": None}


def kernel() -> Measures:
    return {"empty": None, "processes": kernel_alone(measured.PROCESSES), "start_ms": None}


def peer(name: str, python: Path) -> Measures:
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        told = {}
        if PEERS[name].redis:
            told["REDIS"] = stack.enter_context(_redis())
        if name == "Ray":
            told |= stack.enter_context(ray_head([str(python)]))
        measures = figures_of(name, python, f"with_{name.lower()}.py", Path(folder), told)
    return measures or dict.fromkeys(("empty", "processes", "start_ms"))


@contextmanager
def _redis() -> Iterator[str]:
    """Starts Redis without persistence, and yields its URL."""
    port = free_port()
    options = ["--port", str(port), "--bind", "127.0.0.1", "--save", "", "--appendonly", "no", "--loglevel", "warning"]
    with subprocess.Popen(["redis-server", *options], stdout=subprocess.DEVNULL) as running:
        try:
            yield f"redis://127.0.0.1:{port}/0"
        finally:
            running.terminate()


def _row(measures: Measures, best: Measures) -> str:
    def cell(name: str, unit: str, digits: int = 0) -> str:
        value, ours = measures[name], best[name]
        if value is None or ours is None:
            return f"{'-':>20}"
        ratio = value / ours
        return f"{value:>9,.{digits}f}{unit} {f'({ratio:.2f})':>7}"

    return f"{cell('empty', ' /s')}  {cell('processes', ' /s')}  {cell('start_ms', ' ms', 1)}"


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--rounds", type=int, default=3)
    flags.add_argument("names", nargs="*", metavar="NAME", help=f"only these: {', '.join(PEERS)}")
    asked = flags.parse_args()
    names = asked.names or [name for name in PEERS if not PEERS[name].redis or shutil.which("redis-server")]
    measures: dict[str, Callable[[], Measures]] = {BARE: bare, KERNEL: kernel, OURS: ours, LEAN: lean}
    with tempfile.TemporaryDirectory() as folder:
        for name in names:
            python = environment_of(name, Path(folder))
            measures[name] = lambda name=name, python=python: peer(name, python)  # type: ignore[misc]
        taken: dict[str, list[Measures]] = {name: [] for name in measures}
        for _ in range(asked.rounds):
            for name, measure in measures.items():
                taken[name].append(measure())
                print(name, taken[name][-1], file=sys.stderr, flush=True)
    middle = {name: _middle(rounds) for name, rounds in taken.items()}
    report(
        "No-op tasks; /bin/true tasks; submit to start on an idle machine (in brackets: ratio to ours)",
        [(name, _row(figures, middle[OURS])) for name, figures in middle.items()],
        {"bench": "peers", **middle},
    )


def _middle(rounds: list[Measures]) -> Measures:
    def of(name: str) -> float | None:
        values = [value for measured_round in rounds if (value := measured_round[name]) is not None]
        return round(median(values), 2) if values else None

    return {name: of(name) for name in ("empty", "processes", "start_ms")}


if __name__ == "__main__":
    main()
