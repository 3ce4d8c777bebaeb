"""What do finished jobs cost three nodes while nothing reads them?

Each size gets a new cluster with that many jobs of `bench.file_jobs`, with outputs and logs (`bench.history_fill`).
CPU times are those of all nodes together. An event lasts until the nodes are quiet again, and its figure excludes the
idle use in that time. The idle figure includes one turn of the file keeper, spread over its five minutes.
It leaves out the listing of attempt folders at the same interval, which `work.keep_folders` bounds.

The data is in memory by default (3 GB for 100,000 jobs), so the figures leave out the time that a disk would need.

Usage: python -m bench.history [--jobs N,N,...] [--folder PATH] [COMMIT]
"""

from __future__ import annotations

import argparse
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

import psutil

from bench import file_jobs
from bench.harness import ROOT, new_folder, report
from bench.history_fill import fill
from p2p.loops.file_keeper import INTERVAL_SECONDS as KEEPER_SECONDS
from tests.support.nodes import ClusterProcesses, NodeProcess, wait_until
from tests.support.platforms.builds import unpacked

IDLE_SECONDS = 30.0  # the interval of retention and of the alerts about files
QUIET_SECONDS = 2.5
QUIET_SHARE = 0.15  # of a core
PATIENCE_SECONDS = 900.0
NEW_JOBS = 200
SETTINGS = {"files": {"replace_after_seconds": 15}}
# Starts a node whose file keeper takes a turn on a signal.
LAUNCHER = """
import runpy, signal, sys
signal.signal(signal.SIGRTMIN, lambda *_: sys.modules["p2p.loops.file_keeper"].FileKeeperLoop._instance.poke())
runpy.run_path({program!r}, run_name="__main__")
"""
LABELS = {
    "idle_percent": "idle, % of a core",
    "leader_mb": "memory of the leader, MB",
    "follower_mb": "memory of a follower, MB",
    "queue_mb": "state.db, MB",
    "restart_seconds": "restart of all nodes, s until ready",
    "restart_cpu_seconds": "restart of all nodes, CPU s",
    "elections": "restart of all nodes, further elections",
    "job_cpu_ms": "a new job, CPU ms",
    "new_leader_cpu_seconds": "change of leader, CPU s",
    "repaired_trees": "lost node, trees to copy",
    "repair_seconds": "lost node, s of copying",
    "repair_cpu_seconds": "lost node, CPU s",
    "stall_ms": "longest stall of an event loop, ms",
}


class Run:
    """The measurements on one cluster, in the order in which they must be taken."""

    def __init__(self, cluster: ClusterProcesses) -> None:
        self._cluster, self._idle_share = cluster, 0.0
        self.figures = dict.fromkeys(LABELS, 0.0)

    def restart(self) -> None:
        started = time.monotonic()
        self._cluster.start(voters=3)
        self.figures["restart_seconds"] = time.monotonic() - started
        first_term = self._cluster.leader().status()["term"]
        self._settle()
        self.figures["elections"] = self._cluster.leader().status()["term"] - first_term
        cpu_seconds, seconds = self._cpu_seconds(), time.monotonic() - started
        time.sleep(IDLE_SECONDS)
        self._idle_share = (self._cpu_seconds() - cpu_seconds) / IDLE_SECONDS
        self.figures["restart_cpu_seconds"] = cpu_seconds - self._idle_share * seconds

    def idle(self) -> None:
        def run_keepers() -> None:
            for node in self._cluster.all:
                os.kill(_pid(node), signal.SIGRTMIN)

        keeper_seconds = self._cost(run_keepers)
        self.figures["idle_percent"] = 100 * (self._idle_share + keeper_seconds / KEEPER_SECONDS)
        for name, node in (("leader_mb", self._cluster.leader()), ("follower_mb", self._cluster.followers()[0])):
            self.figures[name] = psutil.Process(_pid(node)).memory_info().rss / 1e6
        self.figures["queue_mb"] = (self._cluster.leader().data / "state.db").stat().st_size / 1e6

    def new_jobs(self) -> None:
        file_jobs.run_array(self._cluster, "files", file_jobs.WARM_UP_JOBS)
        cpu_seconds = self._cost(lambda: file_jobs.run_array(self._cluster, "files", NEW_JOBS))
        self.figures["job_cpu_ms"] = cpu_seconds * 1000 / NEW_JOBS

    def change_leader(self) -> None:
        leader, successor = self._cluster.leader(), self._cluster.followers()[0]

        def change() -> None:
            status, response = leader.request("POST", "/admin/leadership/transfer", {"to": successor.node_id})
            if status != 200:
                raise SystemExit(f"the leader did not change: {response}")
            time.sleep(QUIET_SECONDS)  # the nodes report at their next turn

        self.figures["new_leader_cpu_seconds"] = self._cost(change)

    def lose_node(self) -> None:
        leader, (lost, other) = self._cluster.leader(), self._cluster.followers()
        single = (_trees(leader) ^ _trees(other)) & _trees(lost)
        lacking = [f"{node.data}/files/trees/{name}" for node in (leader, other) for name in single - _trees(node)]
        count = len(lacking)

        def is_repaired() -> bool:
            while lacking and Path(lacking[-1]).exists():
                lacking.pop()
            return not lacking

        def copies_made() -> int:
            return int(leader.status(timeout=PATIENCE_SECONDS)["loops"]["FileCopiesLoop"]["stats"]["copies_made"])

        def repair() -> None:
            before = copies_made()
            wait_until(lambda: copies_made() > before, seconds=PATIENCE_SECONDS, every=0.5)
            started = time.monotonic()
            wait_until(is_repaired, seconds=PATIENCE_SECONDS)
            self.figures["repair_seconds"] = time.monotonic() - started

        lost.destroy()
        self._idle_share *= 2 / 3
        self.figures.update(repaired_trees=count, repair_cpu_seconds=self._cost(repair))

    def _cost(self, event: Callable[[], object]) -> float:
        before, started = self._cpu_seconds(), time.monotonic()
        event()
        self._settle()
        return max(self._cpu_seconds() - before - self._idle_share * (time.monotonic() - started), 0)

    def _settle(self) -> None:
        def is_quiet() -> bool:
            before = self._cpu_seconds()
            time.sleep(QUIET_SECONDS)
            return self._cpu_seconds() - before < QUIET_SHARE * QUIET_SECONDS

        wait_until(is_quiet, seconds=PATIENCE_SECONDS)
        stalls = [_stall_ms(node) for node in self._cluster.all if node.running]
        self.figures["stall_ms"] = max(self.figures["stall_ms"], *stalls)

    def _cpu_seconds(self) -> float:
        return sum(file_jobs.cpu_seconds(node) for node in self._cluster.all if node.running)


def _pid(node: NodeProcess) -> int:
    assert node.process is not None
    return node.process.pid


def _trees(node: NodeProcess) -> set[str]:
    return {entry.name for entry in os.scandir(node.data / "files/trees")}


def _stall_ms(node: NodeProcess) -> float:
    """The longest in the last minute."""
    (seconds,) = re.findall(r"\np2p_event_loop_lag_max_seconds\S* (\S+)", node.request("GET", "/metrics")[1])
    return float(seconds) * 1000


def prepare(cluster: ClusterProcesses, tree: Path, jobs: int) -> None:
    """Leaves stopped nodes with this many finished jobs, which run the checkout `tree` when they start."""
    launcher = cluster.folder / "launcher.py"
    launcher.write_text(LAUNCHER.format(program=str(tree / "scripts/p2p_orchestrator.py")))
    for node in cluster.all:
        node.program, node.environment["PYTHONPATH"] = launcher, str(tree)
    file_jobs.run_array(cluster.start(voters=3), "files", file_jobs.WARM_UP_JOBS)
    time.sleep(file_jobs.SETTLE_SECONDS)
    cluster.destroy()
    fill(cluster.all, jobs)


def measure(tree: Path, parent: str, jobs: int) -> dict[str, float]:
    with (
        tempfile.TemporaryDirectory(prefix="bench-history-", dir=parent) as folder,
        ClusterProcesses(Path(folder), 3, flags=["--no-populate"], settings=SETTINGS) as cluster,
    ):
        prepare(cluster, tree, jobs)
        run = Run(cluster)
        for step in (run.restart, run.idle, run.new_jobs, run.change_leader, run.lose_node):
            before = dict(run.figures)
            step()
            news = [f"{name} {value:.1f}" for name, value in run.figures.items() if value != before[name]]
            print(f"{jobs:,} jobs: {', '.join(news)}", file=sys.stderr)
        return run.figures


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("commit", nargs="?", metavar="COMMIT", help="a build to measure instead of this one")
    flags.add_argument("--jobs", default="0,10000,100000", help="multiples of 1,000, separated by commas")
    flags.add_argument("--folder", default="/dev/shm", help="parent of the nodes' data")
    options = flags.parse_args()
    tree = new_folder() if options.commit else ROOT
    if options.commit and not unpacked(options.commit, tree):
        flags.error(f"this clone does not have {options.commit}")
    figures = {jobs: measure(tree, options.folder, jobs) for jobs in map(int, options.jobs.split(","))}
    rows = [("finished jobs", "".join(f"{jobs:>12,}" for jobs in figures))]
    rows += [(label, "".join(f"{run[name]:>12,.1f}" for run in figures.values())) for name, label in LABELS.items()]
    report("The cost of history on three nodes", rows, {"bench": "history", "figures": figures})


if __name__ == "__main__":
    main()
