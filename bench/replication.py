"""Measures the cost of replicating every entry to a majority of three voters.

*No-op jobs*: `bench.throughput.noop` runs alternately against one voter and three, and the median ratio is reported.
This is done with all cores shared, and again with the leader on its own core, as if on a separate machine. *One write*:
sequential single submits, to the leader and through a follower. *At rest*: CPU time and memory of the three processes
during a minute without requests.

Usage: python -m bench.replication [--noop N] [--writes N] [--rest SECONDS]
"""

from __future__ import annotations

import argparse
import asyncio
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from statistics import median

import psutil

from bench.harness import quantile, report
from bench.throughput import noop
from bench.voters import Caller, voters
from tests.support.nodes import ClusterProcesses, NodeProcess

BATCH, TURNS = 1_000, 15


def by_turns(alone: NodeProcess, leader: NodeProcess, jobs: int) -> tuple[float, float, float]:
    """Jobs a second of one voter and of three, and the ratio."""
    turns = [[asyncio.run(noop(node.url, jobs, BATCH)) for node in (alone, leader)] for _ in range(1 + TURNS)][1:]
    one_voter, three = map(median, zip(*turns, strict=True))
    return one_voter, three, median(three / one_voter for one_voter, three in turns)


@contextmanager
def set_apart(leaders: list[NodeProcess], followers: list[NodeProcess]) -> Iterator[None]:
    """Pins the leaders, which run alternately, to one core, and the followers and this process to the others."""
    cores = sorted(os.sched_getaffinity(0))

    def place(own: list[int], others: list[int]) -> None:
        os.sched_setaffinity(0, others)
        for node in (*leaders, *followers):
            assert node.process is not None
            for thread in psutil.Process(node.process.pid).threads():
                with suppress(ProcessLookupError):
                    os.sched_setaffinity(thread.id, own if node in leaders else others)

    place(cores[:1], cores[1:] or cores)
    yield
    place(cores, cores)


def rates(one_voter: float, three: float, ratio: float) -> str:
    return f"one voter {one_voter:,.0f} jobs/s, three {three:,.0f} jobs/s: {100 * ratio:.0f} % (target: 80 %)"


def latencies(node: NodeProcess, count: int, tag: str) -> list[float]:
    caller, took = Caller(node), []
    for n in range(count):
        began = time.perf_counter()
        if caller.submit(f"{tag}-{n}") not in (200, 201):
            raise SystemExit(f"{node} did not accept a write")
        took.append(time.perf_counter() - began)
    caller.close()
    return took


def at_rest(cluster: ClusterProcesses, seconds: float) -> tuple[list[float], list[float]]:
    """(percent of one core, MB of memory) of each process, the leader's first."""
    leader = cluster.leader()
    nodes = [leader, *(node for node in cluster.all if node is not leader)]
    processes = [psutil.Process(node.process.pid) for node in nodes if node.process is not None]

    def used() -> list[float]:
        return [sum(process.cpu_times()[:2]) for process in processes]

    before, began = used(), time.monotonic()
    time.sleep(seconds)
    spent = time.monotonic() - began
    cpu = [100 * (b - a) / spent for a, b in zip(before, used(), strict=True)]
    return cpu, [process.memory_info().rss / (1 << 20) for process in processes]


def told(took: list[float]) -> str:
    return f"median {1000 * quantile(took, 0.5):.2f} ms, p99 {1000 * quantile(took, 0.99):.2f} ms"


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--noop", type=int, default=10_000, help="no-op jobs per round")
    flags.add_argument("--writes", type=int, default=2_000, help="single submits")
    flags.add_argument("--rest", type=float, default=60, help="seconds at rest")
    asked = flags.parse_args()
    with voters(1) as one_voter, voters(3) as three:
        leader = three.leader()
        follower = three.followers()[0]
        cpu, memory = at_rest(three, asked.rest)
        shared = by_turns(one_voter["n1"], leader, asked.noop)
        with set_apart([one_voter["n1"], leader], three.followers()):
            apart = by_turns(one_voter["n1"], leader, asked.noop)
        # These come last: their jobs stay pending, and a leader with two lanes has more to decide.
        alone = latencies(one_voter["n1"], asked.writes, "alone")
        at_leader = latencies(leader, asked.writes, "leader")
        through = latencies(follower, asked.writes, "follower")
        changes = three.leader().status()["term"] - leader.status()["term"]
    report(
        "Replication to three voters on one machine (its cores and its disk are shared by all)",
        [
            ("no-op jobs", rates(*shared)),
            ("the leader on its own core", rates(*apart)),
            ("one write, one voter", told(alone)),
            ("one write, three voters", told(at_leader)),
            ("one write through a follower", told(through)),
            ("at rest, leader", f"{cpu[0]:.1f} % of a core, {memory[0]:.0f} MB"),
            (
                "at rest, followers",
                ", ".join(f"{c:.1f} %, {m:.0f} MB" for c, m in zip(cpu[1:], memory[1:], strict=True)),
            ),
        ],
        {
            "bench": "replication",
            "noop_one_voter_per_second": round(shared[0]),
            "noop_three_voters_per_second": round(shared[1]),
            "three_to_one": round(shared[2], 2),
            "three_to_one_apart": round(apart[2], 2),
            "write_one_voter_p50_ms": round(1000 * quantile(alone, 0.5), 2),
            "write_p50_ms": round(1000 * quantile(at_leader, 0.5), 2),
            "write_p99_ms": round(1000 * quantile(at_leader, 0.99), 2),
            "write_through_follower_p50_ms": round(1000 * quantile(through, 0.5), 2),
            "idle_cpu_percent": [round(value, 1) for value in cpu],
            "rss_mb": [round(value) for value in memory],
            "leader_changes": changes,
        },
    )


if __name__ == "__main__":
    main()
