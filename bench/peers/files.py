"""Compares the array with files of `bench.file_jobs` with the nearest equivalent in Dask and HyperQueue.

Each system has three workers with the same number of slots. The CPU time is that of its own processes, without the
jobs and the client. Only our rate includes the start of the client, and only our nodes use TLS. A further row has one
of our nodes, which keeps the only copy.

Usage: python -m bench.peers.files [--jobs N] [--rounds N]

Needs PyPI, ``ip`` and user namespaces.
"""

from __future__ import annotations

import argparse
import json
import os
from functools import partial
from pathlib import Path
from statistics import median

from bench import file_jobs
from bench.harness import ROOT, new_folder, report
from bench.peers.file_tasks import Array
from bench.peers.programs import environment_of, figures_of

OURS = "ours"
ONE_NODE = "ours, one node"
SLOTS_PER_CORE = 4  # our jobs request 0.25 CPUs
RESULTS = {
    OURS: "flushed on two nodes",
    ONE_NODE: "flushed on that node",
    "Dask": "in the memory of two workers",
    "HyperQueue": "in the task's folder; no journal",
}


def ours(jobs: int, nodes: int) -> dict[str, float]:
    return file_jobs.one_round(ROOT, ["files"], jobs, nodes=nodes, tls=True)["files"]._asdict()


def peer(name: str, python: Path, jobs: int) -> dict[str, float]:
    slots = SLOTS_PER_CORE * len(os.sched_getaffinity(0))
    array = Array(file_jobs.PLAY, jobs, file_jobs.WARM_UP_JOBS, slots, file_jobs.SETTLE_SECONDS)
    figures = figures_of(name, python, f"with_{name.lower()}_files.py", new_folder(), {"ARRAY": json.dumps(array)})
    if figures is None:
        raise SystemExit(1)
    return figures


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    flags.add_argument("--jobs", type=int, default=file_jobs.JOBS, help="jobs in each array")
    flags.add_argument("--rounds", type=int, default=3, help="turns of each system; the figures are medians")
    options = flags.parse_args()
    systems = {OURS: partial(ours, options.jobs, 3), ONE_NODE: partial(ours, options.jobs, 1)}
    for name in ("Dask", "HyperQueue"):
        systems[name] = partial(peer, name, environment_of(name, new_folder()), options.jobs)
    rounds = [{name: measure() for name, measure in systems.items()} for _ in range(options.rounds)]
    rows, figures = [], {}
    for name in systems:
        rate = median(turn[name]["jobs_per_second"] for turn in rounds)
        cpu_ms = median(turn[name]["cpu_ms"] for turn in rounds)
        rows.append((name, f"{rate:4.0f} jobs/s, {cpu_ms:5.1f} ms of CPU time per job, results {RESULTS[name]}"))
        figures[name] = {"jobs_per_second": rate, "cpu_ms": cpu_ms}
    report(f"An array of {options.jobs} with files on three workers", rows, {"bench": "peers.files", **figures})


if __name__ == "__main__":
    main()
