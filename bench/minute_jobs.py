"""What does a job of one minute cost three nodes?

Each job prints a line and adds a file of 20 kB to its declared output every five seconds, so it gets a snapshot in
every slot. The CPU time is that of all nodes and runners, without the jobs, and less what the idle cluster takes in the
same time. With commits, their builds run side by side with this one, so that all have the same load on the machine.

Usage: python -m bench.minute_jobs [--jobs N] [--rounds N] [COMMIT ...]
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from statistics import median

from bench.file_jobs import SETTLE_SECONDS, THIS_BUILD, cpu_seconds, three_nodes
from bench.harness import ROOT, new_folder, report
from tests.support.nodes import ClusterProcesses
from tests.support.platforms.builds import unpacked

PLAY = 'mkdir games; for game in $(seq $0); do sleep 5; head -c 20k /dev/urandom > games/$game; echo "game $game"; done'
GAMES, GAME_SECONDS = 12, 5
JOBS = 24  # at the same time
IDLE_SECONDS = 20.0


def play(cluster: ClusterProcesses, jobs: int, games: int) -> None:
    """Starts the jobs at even intervals within one game, and returns when all have completed."""
    node, submitted = cluster.all[0], []
    for _ in range(jobs):
        command = ["sh", "-c", PLAY, str(games)]
        submitted.append(node.submit(command=command, outputs=["games"], requires={"cpus": 0.25}))
        time.sleep(GAME_SECONDS / jobs)
    time.sleep(games * GAME_SECONDS + SETTLE_SECONDS)  # polling would cost the nodes CPU time
    for job in submitted:
        if node.job(job)["state"] != "completed" and node.wait_for(job, "completed", "failed")["state"] == "failed":
            raise SystemExit(f"a job has failed: {node.job(job)}")


def timed(cluster: ClusterProcesses, work: Callable[[], None]) -> tuple[float, float]:
    """The nodes' CPU seconds during the work, and its duration."""
    before, began = sum(map(cpu_seconds, cluster.all)), time.monotonic()
    work()
    return sum(map(cpu_seconds, cluster.all)) - before, time.monotonic() - began


def cpu_ms_per_job(cluster: ClusterProcesses, jobs: int, rounds: int) -> float:
    play(cluster, 6, 2)  # the nodes import some modules at their first use
    idle_cpu, idle_seconds = timed(cluster, partial(time.sleep, IDLE_SECONDS))
    costs = [timed(cluster, partial(play, cluster, jobs, GAMES)) for _ in range(rounds)]
    return median(cpu - seconds * idle_cpu / idle_seconds for cpu, seconds in costs) * 1000 / jobs


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("commits", nargs="*", metavar="COMMIT", help="builds to compare with")
    flags.add_argument("--jobs", type=int, default=JOBS, help="jobs that run at the same time")
    flags.add_argument("--rounds", type=int, default=1, help="minutes to measure; the figures are medians")
    options = flags.parse_args()
    trees = {commit: new_folder() for commit in options.commits}
    if missing := [commit for commit, tree in trees.items() if not unpacked(commit, tree)]:
        flags.error(f"this clone does not have {', '.join(missing)}")
    trees[THIS_BUILD] = ROOT
    with ExitStack() as stack, ThreadPoolExecutor(len(trees)) as threads:
        clusters = [stack.enter_context(three_nodes(tree)) for tree in trees.values()]
        measure = partial(cpu_ms_per_job, jobs=options.jobs, rounds=options.rounds)
        costs = dict(zip(trees, threads.map(measure, clusters), strict=True))
    rows = [(build, f"{cost:.0f} ms of CPU time") for build, cost in costs.items()]
    for commit in options.commits:
        rows.append((f"against {commit}", f"{costs[THIS_BUILD] / costs[commit]:.2f} of its CPU time"))
    report(f"{options.jobs} jobs of a minute on three nodes, per job", rows, {"bench": "minute_jobs", "cpu_ms": costs})


if __name__ == "__main__":
    main()
