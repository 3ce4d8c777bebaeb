"""Is this build still as fast as the first release, or as another commit? Ends with 1 if it is not.

Usage: python -m bench.guard [COMMIT]

Both run at the same time, and take turns at the same work, so that the machine and what else it does are the same for
both. The ratio of their medians must be at least `LEAST`. If it is not, they are measured again, up to `TRIES` times: a
slow moment passes, a slow build does not.
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import sys
import tempfile
import time
from collections.abc import Callable
from itertools import product
from pathlib import Path
from statistics import median

import psutil

from bench.harness import ROOT, BenchNode, node
from bench.latency import submit_to_start
from bench.throughput import noop, real
from tests.support.builds import unpacked

RELEASE, LEAST = "0afae84", 0.9
ROUNDS, TRIES = 3, 5
BATCH = 1_000
STARTS, START_ROUNDS = 10, 60  # short turns: the speed of a shared machine changes within a second
REST_SECONDS = 10
PACKAGES = ("p2p", "coordination", "config")


def noops(one: BenchNode) -> float:
    return asyncio.run(noop(one.url, 5 * BATCH, BATCH))


def processes(one: BenchNode) -> float:
    return asyncio.run(real(one.url, BATCH, BATCH))


def starts(one: BenchNode) -> float:
    """How many single jobs would start in a second, one after the other."""
    return 1_000 / median(submit_to_start(one.port, STARTS))


def _pids(one: BenchNode) -> list[int]:
    return [pid for pid in (one.pid, one.runner_pid()) if pid is not None]


def rest(one: BenchNode) -> float:
    """How many nodes that do nothing one core would do for, with their runners."""
    clocks = [~pid << 3 | 2 for pid in _pids(one)]  # of a process's own time (clock_getcpuclockid(3))
    before = sum(map(time.clock_gettime, clocks))
    time.sleep(REST_SECONDS)
    return REST_SECONDS / (sum(map(time.clock_gettime, clocks)) - before)


def resident_mb(tree: Path) -> float:
    """Of a node and its runner, after a few jobs."""
    with node(tree=tree) as one:
        submit_to_start(one.port, 10 * STARTS)
        return sum(psutil.Process(pid).memory_info().rss for pid in _pids(one)) / (1 << 20)


# What is measured, the flags of the nodes, and how many turns each has.
MEASURES: dict[str, tuple[Callable[[BenchNode], float], tuple[str, ...], int]] = {
    "jobs that start nothing": (noops, ("--no-worker",), ROUNDS),
    "jobs that run /bin/true": (processes, (), ROUNDS),
    "the start of a single job": (starts, (), START_ROUNDS),
    "nodes at rest, by processor time": (rest, (), ROUNDS),
}


def ratio(measure: Callable[[BenchNode], float], flags: tuple[str, ...], rounds: int, other: Path) -> float:
    """How many times as fast this build is."""
    with node(*flags) as ours, node(*flags, tree=other) as theirs:
        for one in (ours, theirs):
            measure(one)  # warm up
        found = 0.0
        for _ in range(TRIES):
            rates = [[measure(one) for one in (ours, theirs)] for _ in range(rounds)]
            mine, its = (median(column) for column in zip(*rates, strict=True))
            found = max(found, mine / its)
            if found >= LEAST:
                break
        return found


def main() -> int:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("commit", nargs="?", default=RELEASE)
    commit = flags.parse_args().commit
    with tempfile.TemporaryDirectory() as folder:
        if not unpacked(commit, Path(folder)):
            print(f"this clone does not have {commit}, so there is nothing to compare with")
            return 0
        for tree, package in product((ROOT, Path(folder)), PACKAGES):
            compileall.compile_dir(tree / package, quiet=2)  # who compiles at its start keeps 15 MB more
        mine, its = resident_mb(ROOT), resident_mb(Path(folder))
        found = {name: ratio(*measure, Path(folder)) for name, measure in MEASURES.items()}
    for name, times in found.items():
        print(f"{name}: {times:.2f} times as fast as {commit}; at least {LEAST} is asked for")
    print(f"a node with its runner takes {mine:.1f} MB of memory, that of {commit} {its:.1f} MB")
    return int(min(found.values()) < LEAST)


if __name__ == "__main__":
    sys.exit(main())
