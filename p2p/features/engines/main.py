"""The command ``p2p-engine``, which a node puts on the PATH of its jobs."""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Sequence
from pathlib import Path

from p2p.features.engines.dask_cluster import DaskCluster
from p2p.features.engines.driver import DriverCommand, lacks, taken_apart
from p2p.features.engines.job import KEY_VARIABLE, EngineMember, member_of
from p2p.features.engines.join import join
from p2p.features.engines.lead import lead
from p2p.features.engines.ray_cluster import RayCluster
from p2p.system.exit_codes import NOT_FOUND

CLUSTERS: dict[str, type[DaskCluster] | type[RayCluster]] = {"dask": DaskCluster, "ray": RayCluster}
NO_KEY = f"p2p-engine: {KEY_VARIABLE} is not set. Keep this variable, which protects the connections between the nodes"
TORCH = "torch"
_START_TORCHRUN = Path(__file__).with_name("start_torchrun.py")


def main() -> int:
    words = sys.argv[1:]
    at = words.index("--") if "--" in words else len(words)
    given, command = _parser().parse_args(words[:at]), words[at + 1 :]
    if not command:
        print("p2p-engine: there is no command: p2p-engine dask -- python driver.py", file=sys.stderr)
        return 2
    if "P2P_JOB_ID" not in os.environ:
        print("p2p-engine: runs in jobs only: p2pctl submit --cluster dask -- python driver.py", file=sys.stderr)
        return 2
    member = member_of(os.environ)
    os.environ.pop(KEY_VARIABLE, None)  # programs often log their environment
    for name in ("LOCAL_RANK", "LOCAL_WORLD_SIZE"):  # libraries would take a driver for one rank of a process group
        os.environ.pop(name, None)
    if given.engine == "torchrun":
        return _torchrun(member, command, given.nproc_per_node)
    driver = taken_apart(command)
    kind = CLUSTERS[given.engine]
    if (lacking := lacks(driver.python, kind.module, kind.package, kind.oldest)) is not None:
        return _refuse(lacking)
    if not member.key:
        return _refuse((2, NO_KEY))
    member.folder.mkdir(mode=0o700, parents=True, exist_ok=True)  # a job with --no-folder has none yet
    cluster = kind(member, driver)
    return lead(member, cluster, command) if member.rank == 0 else join(member, cluster)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="p2p-engine",
        usage="p2p-engine ENGINE [--nproc-per-node N] -- COMMAND…",
        description="Run a program in a job on its own Dask or Ray cluster, or under torchrun.",
    )
    parser.add_argument("engine", choices=[*CLUSTERS, "torchrun"])
    parser.add_argument(
        "--nproc-per-node", type=int, metavar="N", help="torchrun processes per node (default: one per GPU)"
    )
    return parser


def _torchrun(member: EngineMember, command: Sequence[str], asked: int | None) -> int:
    """Executes torchrun, which has no driver and so replaces this program on every rank. Returns only if that fails."""
    driver = taken_apart(command)
    if (lacking := lacks(driver.python, TORCH, TORCH)) is not None:
        return _refuse(lacking)
    per_node = asked or max(member.gpus, 1)
    starts = torchrun_command(member, driver, per_node)
    try:
        os.execvpe(starts[0], starts, {**torchrun_environment(member, per_node), **os.environ})  # noqa: S606
    except OSError as error:
        return _refuse((NOT_FOUND, f"p2p-engine: {starts[0]} cannot be started: {error.strerror}"))


def _refuse(lacking: tuple[int, str]) -> int:
    code, sentence = lacking
    print(sentence, file=sys.stderr)
    return code


def torchrun_command(member: EngineMember, driver: DriverCommand, per_node: int) -> list[str]:
    """`per_node`: how many processes each node starts."""
    if member.size == 1:
        meet = ["--standalone", "--local-addr", member.address]
    else:
        meet = [
            *("--nnodes", str(member.size), "--node-rank", str(member.rank)),
            *("--master-addr", member.address, "--master-port", str(member.port)),
        ]
    processes = ["--nproc-per-node", str(per_node)]
    start = [*driver.python, str(_START_TORCHRUN), f"{member.grace_seconds:g}"]
    return [*start, *meet, *processes, "--no-python", *driver.program]


def torchrun_environment(member: EngineMember, per_node: int) -> dict[str, str]:
    """Defaults for its processes: share the job's cores and, on a single node, communicate over loopback. For a gang,
    the node has already chosen the interface."""
    threads = {"OMP_NUM_THREADS": str(max(member.cpus // per_node, 1))}
    return threads | ({"GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"} if member.size == 1 else {})
