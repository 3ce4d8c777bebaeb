"""Compare this build's speed with the latest release, or with another commit. Exits with 1 if this build is too slow.

Usage: python -m bench.guard [COMMIT]

Both builds run side by side and take turns at the same work, so that other load on the machine affects both alike.
The ratio of the medians must be at least `NOISE_MARGIN`. A measure that fails is repeated, up to `TRIES` times in all,
because noise passes and a slow build stays slow. Run this before a release and after a change to a hot path.

The cost of authentication is measured the same way: this build with tokens against itself without. That
comparison has an allowance in addition to the margin. It leaves confinement off, which `bench.confinement` measures.
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

from bench.harness import ROOT, BenchNode, node, team_node
from bench.latency import submit_to_start
from bench.throughput import noop, real
from tests.support.platforms.builds import LATEST_RELEASE, unpacked

NOISE_MARGIN = 0.9
ROUNDS, TRIES = 3, 5
BATCH = 1_000
STARTS, START_ROUNDS = 10, 30  # short turns: the speed of a shared machine changes within a second
REST_SECONDS = 10
PACKAGES = ("p2p", "coordination", "config")


def noops(one: BenchNode) -> float:
    return asyncio.run(noop(one.url, 5 * BATCH, BATCH, one.cluster_token))  # a member cannot claim jobs


def processes(one: BenchNode) -> float:
    return asyncio.run(real(one.url, BATCH, BATCH, one.member_token))


def starts(one: BenchNode) -> float:
    """Starts per second of single jobs that are submitted one after another."""
    return 1_000 / median(submit_to_start(one.port, STARTS, one.member_token))


def _pids(one: BenchNode) -> list[int]:
    return [pid for pid in (one.pid, one.runner_pid()) if pid is not None]


def rest(one: BenchNode) -> float:
    """The number of idle nodes, with their runners, that one core could run."""
    clocks = [~pid << 3 | 2 for pid in _pids(one)]  # CPU-time clocks (clock_getcpuclockid(3))
    before = sum(map(time.clock_gettime, clocks))
    time.sleep(REST_SECONDS)
    return REST_SECONDS / (sum(map(time.clock_gettime, clocks)) - before)


def resident_mb(tree: Path) -> float:
    """Resident memory of a node and its runner, after a few jobs."""
    with node(tree=tree) as one:
        submit_to_start(one.port, 10 * STARTS)
        return sum(psutil.Process(pid).memory_info().rss for pid in _pids(one)) / (1 << 20)


class Measure(NamedTuple):
    """A rate (higher is better), the nodes' flags, the number of turns, and the allowance."""

    rate: Callable[[BenchNode], float]
    flags: tuple[str, ...] = ()
    rounds: int = ROUNDS
    allowed_fraction: float = 0.0  # of the other build's rate

    @property
    def least_ratio(self) -> float:
        """The lowest ratio to the other build's rate that passes."""
        return NOISE_MARGIN * (1 - self.allowed_fraction)


# Starts come first: ext4 creates files slowly for a while after thousands were deleted.
MEASURES = {
    "the start of a single job": Measure(starts, rounds=START_ROUNDS),
    "no-op jobs": Measure(noops, ("--no-worker",)),
    "jobs that run /bin/true": Measure(processes),
    "idle nodes, by CPU time": Measure(rest),
}
WITH_TOKENS = {
    name: measure._replace(allowed_fraction=0.05) for name, measure in MEASURES.items() if measure.rate is not rest
}

Starter = Callable[..., AbstractContextManager[BenchNode]]


def compare(measure: Measure, tested: Starter, reference: Starter) -> tuple[float, float]:
    """How many times as fast the tested node is, and the lowest ratio that passes: of the first try that passes, or
    of the last."""
    with tested(*measure.flags) as ours, reference(*measure.flags) as theirs:
        for one in (ours, theirs):
            measure.rate(one)  # warm up
        for _ in range(TRIES):
            rates = [[measure.rate(one) for one in (ours, theirs)] for _ in range(measure.rounds)]
            mine, its = (median(column) for column in zip(*rates, strict=True))
            if mine / its >= measure.least_ratio:
                break
        return mine / its, measure.least_ratio


def main() -> int:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("commit", nargs="?", default=LATEST_RELEASE)
    commit = flags.parse_args().commit
    with tempfile.TemporaryDirectory() as folder:
        if not unpacked(commit, Path(folder)):
            print(f"this clone does not have {commit}, so there is nothing to compare with")
            return 0
        for tree, package in product((ROOT, Path(folder)), PACKAGES):
            compileall.compile_dir(tree / package, quiet=2)  # a node that compiles at startup uses 15 MB more
        mine, its = resident_mb(ROOT), resident_mb(Path(folder))
        release = partial(node, tree=Path(folder))
        found = {(name, commit): compare(measure, node, release) for name, measure in MEASURES.items()}
    for name, measure in WITH_TOKENS.items():
        found[f"{name}, with tokens", "without"] = compare(measure, partial(team_node, confines=False), node)
    for (name, other), (times, least) in found.items():
        print(f"{name}: {times:.2f} times as fast as {other} (minimum: {least:.2f})")
    print(f"a node with its runner takes {mine:.1f} MB of memory, that of {commit} {its:.1f} MB")
    return int(any(times < least for times, least in found.values()))


if __name__ == "__main__":
    sys.exit(main())
