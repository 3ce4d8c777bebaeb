"""What do snapshots of a running job's ``--output`` folder cost? Two nodes: one runs the job, the other keeps the copy.

*watch*: CPU time of the job's node and its runner while the folder holds many unchanged files, minus that for a job
without outputs. One more case adds a log that grows, so that snapshots are taken.

*train*: steps per second of a CPU-bound program that saves 200 MB every 10 s into its output folder, compared with the
same program saving into a folder that is not declared. The other node stands for another machine, so it never shares
the program's core. The job's node is measured on the other core, and on the program's own core.

*large*: each node's peak resident set, and its CPU time per GB, until a checkpoint of 8 GB is a snapshot, beside those
for 200 MB. It needs up to 24 GB of disk, so it runs only when it is named.

Usage: python -m bench.snapshots [watch] [train] [large] [--seconds N]
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil

from bench.harness import delete_run, new_folder, report
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until

PATIENCE_SECONDS = 1800.0
SETTLE_SECONDS = 15.0
ROUNDS = 3
BASELINE = "a job without outputs"
WATCHED = {  # the number of files, and whether a log grows beside them
    BASELINE: (0, False),
    "10,000 unchanged files": (10_000, False),
    "100,000 unchanged files": (100_000, False),
    "10,000 unchanged files and a growing log": (10_000, True),
}

IDLE = """
import os, sys, time
files, log = int(sys.argv[1]), sys.argv[2] == "True"
for n in range(files):
    os.makedirs(f"out/{n // 1000}", exist_ok=True)
    with open(f"out/{n // 1000}/{n}.txt", "w") as file:
        file.write(f"{n} of {files}")
while True:
    if log:
        with open("out/train.log", "a") as file:
            print(time.time(), file=file)
    time.sleep(1)
"""
TRAINER = """
import json, os, sys, time
folder, core, saves = sys.argv[1], int(sys.argv[2]), int(sys.argv[3])
os.sched_setaffinity(0, {core})
os.makedirs(folder, exist_ok=True)
weights = bytearray(os.urandom(200_000_000))
steps, started = 0, time.monotonic()
for save in range(saves):
    weights[::4096] = bytes([save]) * len(weights[::4096])  # every block differs from the last save
    with open(f"{folder}/model.pt", "wb") as file:
        file.write(weights)
    while time.monotonic() < started + 10 * (save + 1):
        sum(n * n for n in range(10_000))
        steps += 1
with open(os.environ["P2P_JOB_DIR"] + "/result.json", "w") as file:
    json.dump({"rate": steps / (time.monotonic() - started)}, file)
os.remove(f"{folder}/model.pt")
"""
# The first attempt writes the file and fails when the file `stop` appears. The second completes if it finds the file.
LARGE = """
import os, sys, time
megabytes, stop = int(sys.argv[1]), sys.argv[2]
os.makedirs("out", exist_ok=True)
with open("out/model.pt", "wb") as file:
    for _ in range(megabytes):
        file.write(os.urandom(1_000_000))
while not os.path.exists(stop):
    time.sleep(0.1)
sys.exit(1)
"""

Rows = list[tuple[str, str]]


@contextlib.contextmanager
def pair() -> Iterator[ClusterProcesses]:
    folder = new_folder()
    try:
        with ClusterProcesses(folder, 2, flags=["--no-populate"]) as cluster:
            yield cluster.start(voters=1)
    finally:
        delete_run(folder)


def submit(node: NodeProcess, program: str, *arguments: object, **fields: Any) -> str:
    command = [sys.executable, "-c", program, *map(str, arguments)]
    return node.submit(command=command, requires={"node": node.node_id}, **fields)


def wait_for_snapshot(node: NodeProcess, job: str, key: str, minimum: int) -> None:
    wait_until(lambda: (node.job(job)["snapshot"] or {}).get(key, 0) >= minimum, seconds=PATIENCE_SECONDS, every=1)


def processes(node: NodeProcess) -> list[psutil.Process]:
    """The node and its runner, without jobs."""
    assert node.process is not None
    found = [psutil.Process(node.process.pid)]
    for process in psutil.process_iter():
        with contextlib.suppress(psutil.Error):
            environment = process.environ()
            if environment.get("P2P_RUNNER_DIR", "").startswith(str(node.folder)) and "P2P_JOB_DIR" not in environment:
                found.append(process)
    return found


def cpu_seconds(node: NodeProcess) -> float:
    return sum(times.user + times.system for times in map(psutil.Process.cpu_times, processes(node)))


def pin(node: NodeProcess, core: int) -> None:
    for process in processes(node):
        for thread in process.threads():
            with contextlib.suppress(ProcessLookupError):
                os.sched_setaffinity(thread.id, {core})


# -- watch -------------------------------------------------------------------------------------------------------------


def watch(seconds: int) -> tuple[Rows, dict[str, float]]:
    """Each case has its own pair of nodes. All are measured over the same period, so they share the machine's noise."""
    with contextlib.ExitStack() as stack:
        nodes = {name: stack.enter_context(pair()).all[0] for name in WATCHED}
        for name, (files, log) in WATCHED.items():
            job = submit(nodes[name], IDLE, files, log, **({"outputs": ["out"]} if files else {}))
            nodes[name].wait_for(job, "running")
            wait_for_snapshot(nodes[name], job, "files", files)
        time.sleep(SETTLE_SECONDS)
        before = {name: cpu_seconds(node) for name, node in nodes.items()}
        time.sleep(2 * seconds)
        percent = {name: (cpu_seconds(node) - before[name]) / (2 * seconds) * 100 for name, node in nodes.items()}
    baseline = percent[BASELINE]
    return [(name, f"{used:.2f} % of a core ({used - baseline:+.2f})") for name, used in percent.items()], percent


# -- train -------------------------------------------------------------------------------------------------------------


def training(node: NodeProcess, *, core: int, saves: int, declared: bool) -> dict[str, float]:
    """One run's steps per second, its number of snapshots, and the node's CPU seconds per save."""
    before, snapshots = cpu_seconds(node), set()
    if declared:
        job = submit(node, TRAINER, "out", core, saves, outputs=["out"])
    else:
        job = submit(node, TRAINER, node.folder.parent / "undeclared", core, saves)
    while (record := node.job(job))["state"] != "completed":
        if record["failed_attempts"]:
            raise SystemExit(f"job {job} failed: {record['error']}")
        if record["snapshot"] and record["snapshot"]["size"]:
            snapshots.add(record["snapshot"]["at"])
        time.sleep(2)
    return {**record["result"], "snapshots": len(snapshots), "cpu": (cpu_seconds(node) - before) / saves}


def compare(name: str, pairs: list[tuple[dict[str, float], dict[str, float]]], saves: int) -> Rows:
    """Each pair is a run without snapshots and the following run with them."""
    slower = sorted((1 - kept["rate"] / plain["rate"]) * 100 for plain, kept in pairs)
    cpu = statistics.median(kept["cpu"] - plain["cpu"] for plain, kept in pairs)
    snapshots = sum(kept["snapshots"] for _, kept in pairs)
    return [
        (f"training, {name}", f"{statistics.median(slower):.1f} % slower ({slower[0]:.1f} to {slower[-1]:.1f})"),
        ("  node CPU per save", f"{cpu:.2f} s; {snapshots} snapshots of {len(pairs) * saves} saves"),
    ]


def train(seconds: int) -> tuple[Rows, dict[str, Any]]:
    own, spare, *_ = sorted(os.sched_getaffinity(0))
    saves = max(1, seconds // 10)
    rows: Rows = []
    figures = {}
    with pair() as cluster:
        node, other = cluster.all
        node.wait_for(submit(node, "pass"), "completed")  # starts the runner
        pin(other, spare)
        for name, core in (("node on a spare core", spare), ("node on the program's core", own)):
            pin(node, core)
            runs = [training(node, core=own, saves=saves, declared=bool(n % 2)) for n in range(2 * ROUNDS)]
            figures[name] = runs
            rows += compare(name, list(zip(runs[::2], runs[1::2], strict=True)), saves)
    return rows, figures


# -- large -------------------------------------------------------------------------------------------------------------


def copy_costs(megabytes: int) -> dict[str, dict[str, float]]:
    with pair() as cluster:
        node, stop = cluster.all[0], cluster.folder / "stop"
        node.wait_for(submit(node, "pass"), "completed")  # starts the runner
        before = [cpu_seconds(member) for member in cluster.all]
        job = submit(node, LARGE, megabytes, stop, outputs=["out"])
        wait_for_snapshot(node, job, "size", megabytes * 1_000_000)
        return {
            role: {"peak_mib": peak_mib(member), "cpu_seconds_per_gb": (cpu_seconds(member) - used) / megabytes * 1_000}
            for role, member, used in zip(("sender", "receiver"), cluster.all, before, strict=True)
        }


def peak_mib(node: NodeProcess) -> float:
    """The kernel's record of the largest resident set, which misses no peak."""
    assert node.process is not None
    return int(Path(f"/proc/{node.process.pid}/status").read_text().partition("VmHWM:")[2].split()[0]) / 1024


def large(_: int) -> tuple[Rows, dict[int, Any]]:
    costs = {megabytes: copy_costs(megabytes) for megabytes in (200, 8_000)}
    rows = [
        (
            f"{megabytes:,} MB, {role}",
            f"peak {figures['peak_mib']:.0f} MiB, {figures['cpu_seconds_per_gb']:.2f} CPU s per GB",
        )
        for megabytes, roles in costs.items()
        for role, figures in roles.items()
    ]
    return rows, costs


def main() -> None:
    parts = {"watch": watch, "train": train, "large": large}
    flags = argparse.ArgumentParser(description="Measure the cost of snapshots of a running job's output folder.")
    flags.add_argument(
        "parts", nargs="*", metavar="PART", help=f"parts to run: {', '.join(parts)} (default: all but large)"
    )
    flags.add_argument(
        "--seconds", type=int, default=60, help="length of a training run; watch takes twice as long (default: 60)"
    )
    options = flags.parse_args()
    if unknown := set(options.parts) - parts.keys():
        flags.error(f"unknown part: {', '.join(sorted(unknown))}")
    rows: Rows = []
    figures: dict[str, Any] = {"bench": "snapshots"}
    for name in options.parts or ("watch", "train"):
        more, figures[name] = parts[name](options.seconds)
        rows += more
    report("Snapshots of a running job", rows, figures)


if __name__ == "__main__":
    main()
