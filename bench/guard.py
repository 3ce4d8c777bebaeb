"""Compare this build's speed with the best release, or with given commits. Exits with 1 if this build is too slow.

Usage: python -m bench.guard [COMMIT ...]

Each measure first finds the release that is fastest at it, so that small losses cannot add up over releases. That
release and this build then take turns at the same work, or rest together, so that other load affects both alike.
The ratio of the medians must be at least `NOISE_MARGIN`, less the measure's allowance. A measure that fails is
repeated, up to `TRIES` times in all, because noise passes and a slow build stays slow.

The array with files (`bench.file_jobs`) is compared by CPU time. This build must also keep its gain over
`ARRAY_BASE`, the last release that was far slower at it.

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
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack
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
from tests.support.platforms.builds import unpacked

NOISE_MARGIN = 0.9
ROUNDS, TRIES = 3, 5
BATCH = 1_000
STARTS, START_ROUNDS = 10, 30  # short turns: the speed of a shared machine changes within a second
REST_SECONDS = 10
ARRAY_JOBS = 300
ARRAY_BASE = "61fb0272"
# See the changelog.
RELEASES = ("0afae84", "cbc1c88c", "75a3d704", "5a01ac4f", ARRAY_BASE, "ec71545f", "c2a8f173", "ee66640a")
ARRAY_GAIN = 6.0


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
    time.sleep(1)  # a node that has just started may still have a process that launches its runner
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
    """A rate (higher is better), the nodes' flags, the number of turns, and the allowance."""

    rate: Callable[[BenchNode], float]
    flags: tuple[str, ...] = ()
    rounds: int = ROUNDS
    allowed_fraction: float = 0.0  # of the other build's rate

    @property
    def least_ratio(self) -> float:
        """The lowest ratio to the other build's rate that passes."""
        return NOISE_MARGIN * (1 - self.allowed_fraction)


# docs/internals/benchmarks.md gives the reasons for the allowances. Do not raise them for new losses.
# Starts come first: ext4 creates files slowly for a while after thousands were deleted.
MEASURES = {
    "the start of a single job": Measure(starts, rounds=START_ROUNDS, allowed_fraction=0.27),
    "no-op jobs": Measure(noops, ("--no-worker",)),
    "jobs that run /bin/true": Measure(processes),
    "idle nodes, by CPU time": Measure(rest, allowed_fraction=0.35),
}
WITH_TOKENS = {
    name: measure._replace(allowed_fraction=0.05) for name, measure in MEASURES.items() if measure.rate is not rest
}

Starter = Callable[..., AbstractContextManager[BenchNode]]


def median_rates(measure: Measure, nodes: Sequence[BenchNode]) -> list[float]:
    """Idle nodes do not disturb each other, so they need not take turns."""
    with ThreadPoolExecutor(len(nodes)) as pool:
        each = pool.map if measure.rate is rest else map
        turns = [list(each(measure.rate, nodes)) for _ in range(measure.rounds)]
    return [median(rates) for rates in zip(*turns, strict=True)]


def fastest(measure: Measure, builds: dict[str, Starter]) -> str:
    """The commit with the highest rate. `compare` measures it afresh, because the winner has probably been lucky."""
    if len(builds) == 1:
        return next(iter(builds))
    with ExitStack() as stack:
        nodes = [stack.enter_context(start(*measure.flags)) for start in builds.values()]
        return max(zip(median_rates(measure, nodes), builds, strict=True))[1]


def compare(measure: Measure, tested: Starter, reference: Starter) -> tuple[float, float]:
    """How many times as fast the tested node is, and the lowest ratio that passes: of the first try that passes, or
    of the last."""
    with tested(*measure.flags) as ours, reference(*measure.flags) as theirs:
        median_rates(measure._replace(rounds=1), (ours, theirs))  # warm up
        for _ in range(TRIES):
            mine, its = median_rates(measure, (ours, theirs))
            if mine / its >= measure.least_ratio:
                break
        return mine / its, measure.least_ratio


def compare_arrays(tree: Path, gain: float) -> tuple[float, float]:
    """As `compare`, for the array with files. Only one cluster runs at a time."""
    least_ratio = NOISE_MARGIN * gain
    for _ in range(TRIES):
        mine, its = (file_jobs.one_round(build, ["files"], ARRAY_JOBS)["files"].cpu_ms for build in (ROOT, tree))
        if its / mine >= least_ratio:
            break
    return its / mine, least_ratio


def comparisons(trees: dict[str, Path], *, has_allowances: bool) -> Iterator[tuple[str, str, tuple[float, float]]]:
    """Yields the measure, what this build was compared with, and the result of `compare`."""
    builds: dict[str, Starter] = {commit: partial(node, tree=tree) for commit, tree in trees.items()}
    for name, measure in MEASURES.items():
        best = fastest(measure, builds)
        allowed = measure.allowed_fraction if has_allowances else 0.0
        yield name, best, compare(measure._replace(allowed_fraction=allowed), node, builds[best])
    for commit, tree in trees.items():
        if commit not in RELEASES[: RELEASES.index(ARRAY_BASE)]:
            gain = ARRAY_GAIN if commit == ARRAY_BASE else 1.0
            yield "an array with files, by CPU time", commit, compare_arrays(tree, gain)
    for name, measure in WITH_TOKENS.items():
        yield f"{name}, with tokens", "without", compare(measure, partial(team_node, confines=False), node)


def main() -> int:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("commits", nargs="*", metavar="COMMIT", default=RELEASES, help="compare without allowances")
    commits = flags.parse_args().commits
    is_too_slow = False
    with tempfile.TemporaryDirectory() as folder:
        trees = {commit: Path(folder, str(number)) for number, commit in enumerate(commits)}
        if missing := [commit for commit, tree in trees.items() if not unpacked(commit, tree)]:
            flags.error(f"this clone does not have {', '.join(missing)}")
        for tree, package in product((ROOT, *trees.values()), file_jobs.PACKAGES):
            compileall.compile_dir(tree / package, quiet=2)  # a node that compiles at startup uses 15 MB more
        memory = (f"{resident_mb(tree):.1f} MB in {name}" for name, tree in {"this build": ROOT, **trees}.items())
        print("a node with its runner takes", ", ".join(memory), flush=True)
        for name, other, (times, least) in comparisons(trees, has_allowances=commits is RELEASES):
            print(f"{name}: {times:.2f} times as fast as {other} (minimum: {least:.2f})", flush=True)
            is_too_slow |= times < least
    return int(is_too_slow)


if __name__ == "__main__":
    sys.exit(main())
