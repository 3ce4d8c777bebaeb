"""What does a short job with files cost three nodes?

An array runs a script from an uploaded folder. Each job prints a line and writes 2 kB to a declared output. A second
array runs ``true`` without files. The array ``lone`` has files and runs one job at a time, so that they share no work.
The CPU time is that of the nodes and their runners, without the jobs and the client.
With commits, their builds take turns with this one. With --tls, every build has a token and TLS.

Usage: python -m bench.file_jobs [--jobs N] [--rounds N] [--only files|plain|lone] [--cordon-leader] [--tls]
                                 [--one-node] [COMMIT ...]
"""

from __future__ import annotations

import argparse
import compileall
import os
import secrets
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.harness import ROOT, client_environment, new_folder, report
from bench.peers import file_tasks
from tests.support.certificates import Authority
from tests.support.nodes import ClusterProcesses, NodeProcess, runner_and_jobs
from tests.support.platforms.builds import unpacked

PLAY = 'echo "game $P2P_JOB_ID"\nmkdir -p games\nhead -c 2048 /dev/urandom > "games/$P2P_JOB_ID.bin"\n'
WITH_FILES = ("--working-dir", ".", "--output", "games", "--", "sh", "play.sh")
ARRAYS = {
    "files": WITH_FILES,
    "plain": ("--no-cwd", "--", "true"),
    "lone": WITH_FILES,
}
PACKAGES = ("p2p", "coordination", "config")
JOBS = 600
WARM_UP_JOBS = 48
SETTLE_SECONDS = 2.0  # logs and reports follow the last result
THIS_BUILD = "this build"


class Cost(NamedTuple):
    """Of one job of an array, on all nodes together."""

    jobs_per_second: float
    cpu_ms: float
    leader_cpu_ms: float  # the part of `cpu_ms` on the leader's node
    disk_kb: float
    inodes: float

    def __str__(self) -> str:
        cpu = f"{self.cpu_ms:.1f} ms of CPU time ({self.leader_cpu_ms:.1f} on the leader)"
        return f"{self.jobs_per_second:.0f} jobs/s, {cpu}, {self.disk_kb:.0f} kB, {self.inodes:.1f} inodes"


@contextmanager
def three_nodes(
    tree: Path = ROOT, prefix: Sequence[str] = (), *, count: int = 3, tls: bool = False
) -> Iterator[ClusterProcesses]:
    """Voters with default settings, which run the checkout `tree`. See `NodeProcess` for `prefix`."""
    for package in PACKAGES:
        compileall.compile_dir(tree / package, quiet=2)
    with ClusterProcesses(new_folder(), count, flags=["--no-populate"], settings={}) as cluster:
        if tls:
            _use_tls(cluster)
        for node in cluster.all:
            node.program = tree / "scripts/p2p_orchestrator.py"
            node.prefix = list(prefix)
            if tree != ROOT:
                node.environment["PYTHONPATH"] = str(tree)
        yield cluster.start(voters=count)


def _use_tls(cluster: ClusterProcesses) -> None:
    """Gives the nodes certificate files, because a token alone does not turn on TLS in 0.6.0."""
    cluster.use_token(secrets.token_hex(32))
    authority = Authority(cluster.folder)
    for node in cluster.all:
        node.flags += authority.flags(node.node_id)
        node.tls = ssl.create_default_context(cafile=authority.ca)


def run_array(cluster: ClusterProcesses, kind: str, jobs: int) -> None:
    """Submits one of `ARRAYS` with the client of the nodes' own build, and returns when all its jobs have completed."""
    project = cluster.folder / "project"
    project.mkdir(exist_ok=True)
    (project / "play.sh").write_text(PLAY)
    client = [sys.executable, "-m", "p2p", "--url", cluster.all[0].url]
    indexes = f"1-{jobs}%1" if kind == "lone" else f"1-{jobs}"
    command = [*client, "submit", "--wait", "--cpus", "0.25", "--array", indexes, *ARRAYS[kind]]
    environment = client_environment() | {"GIT_CEILING_DIRECTORIES": str(cluster.folder)}
    environment["PYTHONPATH"] = str(cluster.all[0].program.parent.parent)
    if cluster.token:
        environment |= {"RINGRIFT_CLUSTER_AUTH_TOKEN": cluster.token, "P2P_TLS_CA": str(cluster.folder / "ca.pem")}
    done = subprocess.run(command, cwd=project, env=environment, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SystemExit(f"the array did not complete:\n{done.stdout}{done.stderr}")


def cpu_seconds(node: NodeProcess) -> float:
    """Of a node and its runner. No job may be running."""
    assert node.process is not None
    pids = [node.process.pid, *(process.pid for process in runner_and_jobs(node))]
    return file_tasks.cpu_seconds(pids)


def disk_use(nodes: Sequence[NodeProcess]) -> tuple[int, int]:
    """The bytes and inodes of the nodes' stored files and job folders."""
    blocks = {}
    for top in (node.data / name for node in nodes for name in ("files", "jobs")):
        for parent, folders, files in os.walk(top):
            for name in (*folders, *files):
                try:
                    status = os.lstat(f"{parent}/{name}")
                except FileNotFoundError:
                    continue
                blocks[status.st_ino] = status.st_blocks
    return 512 * sum(blocks.values()), len(blocks)


def measure(cluster: ClusterProcesses, kind: str, jobs: int = JOBS) -> Cost:
    leader = cluster.leader()
    bytes_before, inodes_before = disk_use(cluster.all)
    before = {node: cpu_seconds(node) for node in cluster.all}
    started = time.monotonic()
    run_array(cluster, kind, jobs)
    seconds = time.monotonic() - started
    time.sleep(SETTLE_SECONDS)
    cpu_ms = {node: (cpu_seconds(node) - before[node]) * 1000 / jobs for node in cluster.all}
    size, inodes = disk_use(cluster.all)
    return Cost(
        jobs_per_second=jobs / seconds,
        cpu_ms=sum(cpu_ms.values()),
        leader_cpu_ms=cpu_ms[leader],
        disk_kb=(size - bytes_before) / 1000 / jobs,
        inodes=(inodes - inodes_before) / jobs,
    )


def one_round(
    tree: Path, kinds: Sequence[str], jobs: int, *, nodes: int = 3, cordons_leader: bool = False, tls: bool = False
) -> dict[str, Cost]:
    costs = {}
    with three_nodes(tree, count=nodes, tls=tls) as cluster:
        if cordons_leader:
            leader = cluster.leader()
            status, response = leader.request("POST", f"/nodes/{leader.node_id}/cordon")
            assert status == 200, response
        for kind in kinds:
            run_array(cluster, kind, WARM_UP_JOBS)
            costs[kind] = measure(cluster, kind, jobs)
    return costs


def main() -> None:
    flags = argparse.ArgumentParser(description=__doc__.splitlines()[0] if __doc__ else "")
    flags.add_argument("commits", nargs="*", metavar="COMMIT", help="builds to compare with")
    flags.add_argument("--jobs", type=int, default=JOBS, help="jobs in each array")
    flags.add_argument("--rounds", type=int, default=1, help="turns of each build; the figures are medians")
    flags.add_argument("--only", choices=ARRAYS, help="the one array to run")
    flags.add_argument("--cordon-leader", action="store_true", help="run no jobs on the leader, to show its own cost")
    flags.add_argument("--tls", action="store_true", help="give every build a token and TLS")
    flags.add_argument("--one-node", action="store_true", help="run one node, which keeps the only copy")
    options = flags.parse_args()
    kinds = [options.only] if options.only else ["plain", "files"]
    trees = {commit: new_folder() for commit in options.commits}
    if missing := [commit for commit, tree in trees.items() if not unpacked(commit, tree)]:
        flags.error(f"this clone does not have {', '.join(missing)}")
    trees[THIS_BUILD] = ROOT
    nodes = 1 if options.one_node else 3
    rounds = [
        {
            build: one_round(
                tree, kinds, options.jobs, nodes=nodes, cordons_leader=options.cordon_leader, tls=options.tls
            )
            for build, tree in trees.items()
        }
        for _ in range(options.rounds)
    ]
    rows, figures = [], {}
    for kind in kinds:
        costs = {build: _median([turn[build][kind] for turn in rounds]) for build in trees}
        rows += [(f"{kind}, {build}", str(cost)) for build, cost in costs.items()]
        for commit in options.commits:
            rows.append(
                (f"{kind}, against {commit}", f"{costs[THIS_BUILD].cpu_ms / costs[commit].cpu_ms:.2f} of its CPU time")
            )
        figures[kind] = {build: cost._asdict() for build, cost in costs.items()}
    where = "one node" if options.one_node else "three nodes"
    report(f"An array of {options.jobs} on {where}, per job", rows, {"bench": "file_jobs", **figures})


def _median(costs: Sequence[Cost]) -> Cost:
    return Cost(*map(median, zip(*costs, strict=True)))


if __name__ == "__main__":
    main()
