"""Compare this build's speed with the previous release, or with a commit. Exits with 1 if this build is too slow.

Usage: python -m bench.guard [COMMIT]

The two builds take turns at the same work, so that other load on the machine affects both alike. The ratio of the
medians must be at least `NOISE_MARGIN`. A measure that fails is repeated, up to `TRIES` times in all, because noise
passes and a slow build stays slow. The array with files (`bench.file_jobs`) is compared by CPU time.

The cost of authentication is measured the same way: this build with tokens against itself without. It leaves
confinement off, which `bench.confinement` measures.
"""

from __future__ import annotations

import argparse
import asyncio
import compileall
import sys
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

import psutil

from bench import file_jobs
from bench.harness import ROOT, BenchNode, node, team_node
from bench.latency import submit_to_start
from bench.peers.file_tasks import cpu_seconds
from bench.throughput import noop, real
from tests.support.platforms.builds import PREVIOUS_RELEASE, unpacked

NOISE_MARGIN = 0.9
ROUNDS, TRIES = 3, 5
BATCH = 1_000
STARTS, START_ROUNDS = 10, 30  # short turns: the speed of a shared machine changes within a second
REST_SECONDS = 10
ARRAY_JOBS = 300
TOKEN_ALLOWANCE = 0.05  # of the rate without tokens


def noops(bench_node: BenchNode) -> float:
    return asyncio.run(noop(bench_node.url, 5 * BATCH, BATCH, bench_node.cluster_token))  # a member cannot claim jobs


def processes(bench_node: BenchNode) -> float:
    return asyncio.run(real(bench_node.url, BATCH, BATCH, bench_node.member_token))


def starts(bench_node: BenchNode) -> float:
    """Starts per second of single jobs that are submitted one after another."""
    return 1_000 / median(submit_to_start(bench_node.port, STARTS, bench_node.member_token))


def _pids(bench_node: BenchNode) -> list[int]:
    return [pid for pid in (bench_node.pid, bench_node.runner_pid()) if pid is not None]


def rest(bench_node: BenchNode) -> float:
    """The number of idle nodes, with their runners, that one core could run."""
    pids = _pids(bench_node)
    before = cpu_seconds(pids)
    time.sleep(REST_SECONDS)
    return REST_SECONDS / (cpu_seconds(pids) - before)


def resident_mb(tree: Path) -> float:
    """Resident memory of a node and its runner, after a few jobs."""
    with node(tree=tree) as bench_node:
        submit_to_start(bench_node.port, 10 * STARTS)
        return sum(psutil.Process(pid).memory_info().rss for pid in _pids(bench_node)) / (1 << 20)


class Measure(NamedTuple):
    """A rate (higher is better), the nodes' flags, and the number of turns."""

    rate: Callable[[BenchNode], float]
    flags: tuple[str, ...] = ()
    rounds: int = ROUNDS


class Comparison(NamedTuple):
    """How many times as fast the tested node is, and the lowest ratio that passes."""

    ratio: float
    least_ratio: float


# Starts come first: ext4 creates files slowly for a while after thousands were deleted.
MEASURES = {
    "the start of a single job": Measure(starts, rounds=START_ROUNDS),
    "no-op jobs": Measure(noops, ("--no-worker",)),
    "jobs that run /bin/true": Measure(processes),
    "idle nodes, by CPU time": Measure(rest),
}
WITH_TOKENS = {name: measure for name, measure in MEASURES.items() if measure.rate is not rest}

Starter = Callable[..., AbstractContextManager[BenchNode]]


def median_rates(measure: Measure, nodes: Sequence[BenchNode]) -> list[float]:
    turns = [[measure.rate(bench_node) for bench_node in nodes] for _ in range(measure.rounds)]
    return [median(rates) for rates in zip(*turns, strict=True)]


def compare(measure: Measure, tested: Starter, reference: Starter, least_ratio: float = NOISE_MARGIN) -> Comparison:
    """The first try that passes, or the last."""
    with tested(*measure.flags) as ours, reference(*measure.flags) as theirs:
        for bench_node in (ours, theirs):
            measure.rate(bench_node)  # warm up
        for _ in range(TRIES):
            mine, its = median_rates(measure, (ours, theirs))
            if mine / its >= least_ratio:
                break
        return Comparison(mine / its, least_ratio)


def compare_arrays(tree: Path) -> Comparison:
    """As `compare`, for the array with files. Only one cluster runs at a time."""
    for _ in range(TRIES):
        mine, its = (file_jobs.one_round(build, ["files"], ARRAY_JOBS)["files"].cpu_ms for build in (ROOT, tree))
        if its / mine >= NOISE_MARGIN:
            break
    return Comparison(its / mine, NOISE_MARGIN)


def main() -> int:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("commit", nargs="?", metavar="COMMIT", default=PREVIOUS_RELEASE, help="build to compare with")
    commit = flags.parse_args().commit
    with tempfile.TemporaryDirectory() as folder:
        if not unpacked(commit, other := Path(folder)):
            flags.error(f"this clone does not have {commit}")
        for tree, package in product((ROOT, other), file_jobs.PACKAGES):
            compileall.compile_dir(tree / package, quiet=2)  # a node that compiles at startup uses 15 MB more
        memory = {"this build": resident_mb(ROOT), commit: resident_mb(other)}
        other_node = partial(node, tree=other)
        found = {(name, commit): compare(measure, node, other_node) for name, measure in MEASURES.items()}
        found["an array with files, by CPU time", commit] = compare_arrays(other)
    with_tokens, least_ratio = partial(team_node, confines=False), NOISE_MARGIN * (1 - TOKEN_ALLOWANCE)
    for name, measure in WITH_TOKENS.items():
        found[f"{name}, with tokens", "without"] = compare(measure, with_tokens, node, least_ratio)
    for (name, reference), (ratio, least) in found.items():
        print(f"{name}: {ratio:.2f} times as fast as {reference} (minimum: {least:.2f})")
    print("a node with its runner takes", ", ".join(f"{size:.1f} MB in {name}" for name, size in memory.items()))
    return int(any(ratio < least for ratio, least in found.values()))


if __name__ == "__main__":
    sys.exit(main())
