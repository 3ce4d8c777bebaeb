"""Measures how long writes are unavailable after the leader dies.

Three local nodes have a token, and so TLS. The leader receives SIGKILL or SIGTERM, and a job is immediately submitted
to a survivor. The time until the 201 response includes the election, the new leader's start-up and replication. The
dead node is restarted, and the next round starts once it is a healthy voter.

Usage: python -m bench.failover [--kills N] [--stops N]
"""

from __future__ import annotations

import argparse
import signal
import statistics
import time

from bench.harness import quantile, report
from bench.voters import Caller, voters
from tests.support.nodes import ClusterProcesses


def gap(cluster: ClusterProcesses, number: int, tag: str) -> float:
    """Seconds from the signal to the first acknowledged write on a survivor."""
    leader = cluster.wait_voters(3)
    cluster.wait_equal()  # the survivors have caught up
    survivor = Caller(next(node for node in cluster.all if node is not leader), timeout=30.0)
    assert leader.process is not None
    began = time.perf_counter()
    leader.process.send_signal(number)
    while survivor.submit(tag) not in (200, 201):
        pass
    taken = time.perf_counter() - began
    survivor.close()
    leader.process.wait(30)
    leader.start()
    return taken


def main() -> None:
    flags = argparse.ArgumentParser()
    flags.add_argument("--kills", type=int, default=100)
    flags.add_argument("--stops", type=int, default=20)
    told = flags.parse_args()
    with voters(3, settings={}, tls=True) as cluster:
        kills = [gap(cluster, signal.SIGKILL, f"kill-{n}") for n in range(told.kills)]
        stops = [gap(cluster, signal.SIGTERM, f"stop-{n}") for n in range(told.stops)]
    figures: dict[str, float | int] = {}
    for name, taken in (("kill", kills), ("stop", stops)):
        if taken:
            figures |= {
                f"{name}s": len(taken),
                f"{name}_median_s": round(statistics.median(taken), 3),
                f"{name}_p99_s": round(quantile(taken, 0.99), 3),
                f"{name}_worst_s": round(max(taken), 3),
            }
    report(
        "failover, three nodes",
        [(name, str(value)) for name, value in figures.items()],
        {"bench": "failover", **figures},
    )


if __name__ == "__main__":
    main()
