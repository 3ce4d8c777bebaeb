"""Measures the start-up time of ``p2pctl``.

Each start is a new process. The commands alternate, so that other load on the machine affects them equally. ``python -c
pass`` is the lower bound for any Python program.

Usage: python -m bench.cli [--starts N]
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Sequence

from bench.harness import ROOT, node, report

STARTS = 20
BARE = "python -c pass"
ORDERS: dict[str, Sequence[str]] = {
    "p2pctl --help": ("--help",),
    "p2pctl status": ("status",),
    "p2pctl jobs": ("jobs",),
    "p2pctl submit -- true": ("submit", "--gpus", "64", "--", "true"),
}


def start(command: Sequence[str], environment: dict[str, str]) -> tuple[float, float]:
    """Runs one process, and returns its wall and CPU seconds. CPU time depends less on other load."""
    before, began = os.times(), time.perf_counter()
    subprocess.run(command, env=environment, cwd=ROOT, stdout=subprocess.DEVNULL, check=True)
    taken, after = time.perf_counter() - began, os.times()
    used = after.children_user + after.children_system - before.children_user - before.children_system
    return taken, used


def measure(url: str, starts: int) -> dict[str, list[tuple[float, float]]]:
    """(seconds, seconds of CPU) of each start, by command."""
    environment = {name: value for name, value in os.environ.items() if not name.startswith(("P2P_", "RINGRIFT_"))}
    environment["P2P_URL"] = url
    commands = {BARE: [sys.executable, "-c", "pass"]} | {
        name: [sys.executable, "-m", "p2p", *words] for name, words in ORDERS.items()
    }
    taken: dict[str, list[tuple[float, float]]] = {name: [] for name in commands}
    for number in range(starts + 1):
        for name, command in commands.items():
            told = start(command, environment)
            if number:  # the first of each fills the caches
                taken[name].append(told)
    return taken


def main() -> None:
    flags = argparse.ArgumentParser()
    flags.add_argument("--starts", type=int, default=STARTS)
    told = flags.parse_args()
    with node("--no-worker") as running:
        taken = measure(running.url, told.starts)
    medians = {name: statistics.median(seconds for seconds, _ in samples) for name, samples in taken.items()}
    used = {name: statistics.fmean(cpu for _, cpu in samples) for name, samples in taken.items()}
    bare = medians[BARE]
    rows = [
        (
            name,
            f"{seconds * 1000:5.0f} ms  {seconds / bare:4.1f} x   CPU {used[name] * 1000:4.0f} ms   "
            f"(at most {max(taken[name])[0] * 1000:.0f} ms)",
        )
        for name, seconds in medians.items()
    ]
    figures: dict[str, object] = {"starts": told.starts, "bare_ms": round(bare * 1000, 1)}
    for name, words in ORDERS.items():
        key = words[0].strip("-")
        figures[f"{key}_median_ms"] = round(medians[name] * 1000, 1)
        figures[f"{key}_ratio"] = round(medians[name] / bare, 1)
        figures[f"{key}_cpu_ms"] = round(used[name] * 1000, 1)
    report(f"cli: median of {told.starts} starts", rows, figures)


if __name__ == "__main__":
    main()
