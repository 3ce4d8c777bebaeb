"""Measures the peak size of the queue's write-ahead log when jobs are submitted one at a time.

A client submits jobs to a node without a worker, so that each is one entry and one commit, and checks the size of
``state.db-wal`` after each. A checkpoint starts at 16 MB (`p2p.raft.journal.checkpoints`), and the log keeps growing
while it runs.

Usage: python -m bench.write_ahead [--jobs N]
"""

from __future__ import annotations

import argparse
import http.client
import json
import time

from bench.harness import node, report

JOB = {"command": ["true"], "requires": {"cpus": 900}}


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--jobs", type=int, default=3_000)
    asked = flags.parse_args()
    with node("--no-worker") as bench_node:
        log = bench_node.folder / "data" / "state.db-wal"
        client = http.client.HTTPConnection("127.0.0.1", bench_node.port, timeout=60)
        largest = 0
        began = time.perf_counter()
        for _ in range(asked.jobs):
            client.request("POST", "/jobs", body=json.dumps(JOB), headers={"Content-Type": "application/json"})
            answer = client.getresponse()
            told = answer.read()
            if answer.status != 201:
                raise SystemExit(f"{answer.status} {told!r}")
            largest = max(largest, log.stat().st_size)
        seconds = time.perf_counter() - began
        client.close()
        state = (bench_node.folder / "data" / "state.db").stat().st_size
    report(
        f"The write-ahead log of the queue, {asked.jobs:,} single submits",
        [
            ("largest state.db-wal", f"{largest / 1e6:.1f} MB"),
            ("state.db at the end", f"{state / 1e6:.1f} MB"),
            ("submits", f"{asked.jobs / seconds:,.0f} /s"),
        ],
        {"bench": "write_ahead", "jobs": asked.jobs, "largest_mb": round(largest / 1e6, 1)},
    )


if __name__ == "__main__":
    main()
