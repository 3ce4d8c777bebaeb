"""How long does p2pctl take to submit a project that has not changed, compared with the previous release?

The project is a git checkout with the small files of `bench.files`. Each build has its own client, node and copy of the
project, and they take turns. The jobs fit on no node, so only their submission is measured. Each figure is a median.

Usage: python -m bench.unchanged_project [--files N] [--rounds N] [COMMIT]
"""

from __future__ import annotations

import argparse
import compileall
import resource
import subprocess
import sys
import time
from collections.abc import Callable
from itertools import product
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.file_jobs import PACKAGES
from bench.files import make_small
from bench.harness import ROOT, BenchNode, client_environment, new_folder, node, report
from tests.support.platforms.builds import PREVIOUS_RELEASE, unpacked

COMMANDS = {"run -d": ["run", "-d"], "submit": ["submit", "--working-dir", "."]}
WARM_UP_ROUNDS = 3  # p2pctl does not trust the times of files that are only seconds old


class Cost(NamedTuple):
    seconds: float
    cpu_seconds: float  # of the client


def new_project(files: int) -> Path:
    make_small(folder := new_folder(), files)
    git = ["git", "-c", "user.name=bench", "-c", "user.email=bench@example.com", "-c", "gc.auto=0"]
    for step in (["init", "--quiet"], ["add", "."], ["commit", "--quiet", "--message", "Add the files"]):
        subprocess.run([*git, *step], cwd=folder, check=True)
    return folder


def children_cpu_seconds() -> float:
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def submitter(tree: Path, bench_node: BenchNode, files: int) -> Callable[[list[str]], Cost]:
    """Returns a function that runs a command of the p2pctl in the checkout `tree`."""
    project, env = new_project(files), client_environment() | {"PYTHONPATH": str(tree), "P2P_URL": bench_node.url}

    def submit(words: list[str]) -> Cost:
        command = [sys.executable, "-m", "p2p", *words, "--gpus", "64", "--", "true"]
        began, cpu_before = time.perf_counter(), children_cpu_seconds()
        done = subprocess.run(command, cwd=project, env=env, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stderr
        return Cost(time.perf_counter() - began, children_cpu_seconds() - cpu_before)

    return submit


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("commit", nargs="?", default=PREVIOUS_RELEASE, help="build to compare with")
    parser.add_argument("--files", type=int, default=5_000, help="number of files")
    parser.add_argument("--rounds", type=int, default=15, help="submissions per build and command")
    options = parser.parse_args()
    if not unpacked(options.commit, other := new_folder()):
        raise SystemExit(f"this clone does not have {options.commit}")
    for tree, package in product((ROOT, other), PACKAGES):
        compileall.compile_dir(tree / package, quiet=2)
    rows, figures = [], {}
    with node() as our_node, node(tree=other) as their_node:
        builds = submitter(ROOT, our_node, options.files), submitter(other, their_node, options.files)
        for name, words in COMMANDS.items():
            rounds = [[submit(words) for submit in builds] for _ in range(WARM_UP_ROUNDS + options.rounds)]
            by_build = zip(*rounds[WARM_UP_ROUNDS:], strict=True)
            ours, theirs = figures[name] = [Cost(*map(median, zip(*costs, strict=True))) for costs in by_build]
            for label, now, before in zip((name, f"{name}, the client's CPU time"), ours, theirs, strict=True):
                rows.append((label, f"{now:.3f} s, {now / before:.2f} of the {before:.3f} s of {options.commit}"))
    report(f"An unchanged project of {options.files:,} files", rows, figures)


if __name__ == "__main__":
    main()
