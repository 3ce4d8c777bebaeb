"""How long does a job with a large input take to start?

The input is already on the node. The time runs from the claim to the job's first instruction, for the first and the
second job in each mode. The reference in the same run is ``cp -r`` of the input.

Usage: python -m bench.inputs [--size MIB] [--files N]
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
from functools import partial
from pathlib import Path

from bench.files import MIB, make_large, make_small, timed
from bench.harness import new_folder, report
from coordination.jobs.limits import INPUT_MODE
from p2p import Client
from tests.support.inside import p2pctl
from tests.support.nodes import ClusterProcesses, NodeProcess

CASES = ("overlay, first job", "overlay, next job", "copy, first job", "copy, next job")


def start_seconds(node: NodeProcess, name: str, mode: str) -> float:
    flags = ("--input", name, "--env", f"{INPUT_MODE}={mode}")
    job = p2pctl("submit", *flags, "--", "date", "+%s.%N", via=node).out.strip()
    p2pctl("wait", job, via=node)
    record = Client(node.url).connection.get(f"/jobs/{job}")
    assert record["state"] == "completed" and not record["warnings"], record["error"]
    return float(p2pctl("logs", job, via=node).out) - float(record["claimed_at"])


def measure(node: NodeProcess, folder: Path) -> dict[str, float]:
    stored = p2pctl("files", "put", folder, folder.name, via=node)
    assert stored.code == 0, stored.err
    seconds = {case: start_seconds(node, folder.name, case.partition(",")[0]) for case in CASES}
    return seconds | {"cp -r": timed(partial(subprocess.run, ["cp", "-r", folder, f"{folder}.copy"], check=True))}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--size", type=int, default=2048, help="size of the large input, in MiB")
    parser.add_argument("--files", type=int, default=100_000, help="number of files in the other input")
    options = parser.parse_args()
    folder = new_folder()
    cluster = ClusterProcesses(folder, 1, flags=["--no-populate"])
    try:
        cluster.start(voters=1)
        make_large(folder / "large", options.size * MIB)
        make_small(folder / "small", options.files)
        names = {"large": f"{options.size:,} MiB", "small": f"{options.files:,} files"}
        results = {label: measure(cluster["n1"], folder / name) for name, label in names.items()}
    finally:
        cluster.destroy()
        shutil.rmtree(folder, ignore_errors=True)
    rows = [
        (f"{label}: {case}", f"{seconds:.2f} s, {seconds / times['cp -r']:.2f} of cp -r")
        for label, times in results.items()
        for case, seconds in times.items()
    ]
    report("Start of a job with an input", rows, results)


if __name__ == "__main__":
    main()
