"""Is the cost of a job's output files linear in their number?

A job on one of two nodes writes many small files, all different. For each size, the benchmark measures the CPU time per
file of four steps: the job's node stores the files and sends them to the other node, that node stores its copy, a
client lists them page by page, and ``p2pctl fetch`` downloads them. Equal times per file mean linear growth.

Usage: python -m bench.outputs [--files N,N,...]
"""

from __future__ import annotations

import argparse
import os
import resource
import shutil
import subprocess
import sys
from pathlib import Path

import psutil

from bench.harness import ROOT, new_folder, report
from tests.support.nodes import ClusterProcesses, NodeProcess

STEPS = ("store", "replicate", "list", "fetch")
PATIENCE_SECONDS = 3600.0
WRITER = """
import os, sys
os.chdir(os.environ["P2P_OUTPUT_DIR"])
for n in range(int(sys.argv[1])):
    os.makedirs(str(n // 1000), exist_ok=True)
    with open(f"{n // 1000}/{n}.txt", "w") as file:
        file.write(f"{n} of {sys.argv[1]}")
"""


def cpu_seconds(node: NodeProcess) -> float:
    """The CPU time of the node's own process, without its runner and jobs."""
    assert node.process is not None
    times = psutil.Process(node.process.pid).cpu_times()
    return times.user + times.system


def list_files(node: NodeProcess, job: str) -> int:
    """Requests every page of the job's files, and returns their number."""
    count, more = 0, True
    while more:
        _, page = node.request("GET", f"/jobs/{job}/files?after={count}", timeout=PATIENCE_SECONDS)
        count, more = count + len(page["files"]), page["more"]
    return count


def fetch(node: NodeProcess, job: str, into: Path) -> float:
    """Runs ``p2pctl fetch``, and returns its CPU time."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}
    command = [sys.executable, "-m", "p2p", "--url", node.url, "fetch", job, str(into)]
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, env=environment, cwd=ROOT, stdout=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def measure(cluster: ClusterProcesses, files: int) -> dict[str, float]:
    """CPU microseconds per file of each step."""
    worker, other = cluster.all
    started, other_started = cpu_seconds(worker), cpu_seconds(other)
    job = worker.submit(command=[sys.executable, "-c", WRITER, str(files)], requires={"node": worker.node_id})
    worker.wait_for(job, "completed", "failed", seconds=PATIENCE_SECONDS)
    stored, replicated = cpu_seconds(worker), cpu_seconds(other)
    if list_files(worker, job) != files:
        raise SystemExit(f"job {job} did not store {files} files: {worker.job(job)['error']}")
    listed = cpu_seconds(worker)
    client = fetch(worker, job, cluster.folder / f"fetched-{files}")
    seconds = (stored - started, replicated - other_started, listed - stored, client + cpu_seconds(worker) - listed)
    return {step: round(spent / files * 1e6, 1) for step, spent in zip(STEPS, seconds, strict=True)}


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("--files", default="12500,50000,200000", help="numbers of output files, separated by commas")
    sizes = [int(size) for size in flags.parse_args().files.split(",")]
    folder = new_folder()
    cluster = ClusterProcesses(folder, 2, flags=["--no-populate"])
    try:
        cluster.start(voters=1)
        costs = {size: measure(cluster, size) for size in sizes}
    finally:
        cluster.destroy()
        shutil.rmtree(folder, ignore_errors=True)
    growth = {step: round(costs[max(sizes)][step] / costs[min(sizes)][step], 2) for step in STEPS}
    rows = [
        (f"{size:,} files", "  ".join(f"{step} {cost[step]:5.0f}" for step in STEPS)) for size, cost in costs.items()
    ]
    rows.append(("largest / smallest", "  ".join(f"{step} {growth[step]:5.2f}" for step in STEPS)))
    report("Output files: CPU microseconds per file", rows, {"bench": "outputs", "cpu_us": costs, "growth": growth})


if __name__ == "__main__":
    main()
