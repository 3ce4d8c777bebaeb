"""torchrun: one process per GPU on each node. It has no driver, so it replaces this program on every rank."""

from __future__ import annotations

from pathlib import Path

from p2p.features.engines.driver import Driver
from p2p.features.engines.job import Member

PACKAGE = "torch"
_START = Path(__file__).with_name("start_torchrun.py")


def command(member: Member, driver: Driver, per_node: int) -> list[str]:
    """`per_node`: how many processes each node starts."""
    if member.size == 1:
        meet = ["--standalone", "--local-addr", member.address]
    else:
        meet = [
            *("--nnodes", str(member.size), "--node-rank", str(member.rank)),
            *("--master-addr", member.address, "--master-port", str(member.port)),
        ]
    processes = ["--nproc-per-node", str(per_node)]
    start = [*driver.python, str(_START), f"{member.grace_seconds:g}"]
    return [*start, *meet, *processes, "--no-python", *driver.program]


def environment(member: Member, per_node: int) -> dict[str, str]:
    """Defaults for its processes: share the job's cores and, on a single node, communicate over loopback. For a gang,
    the node has already chosen the interface."""
    threads = {"OMP_NUM_THREADS": str(max(member.cpus // per_node, 1))}
    return threads | ({"GLOO_SOCKET_IFNAME": "lo", "NCCL_SOCKET_IFNAME": "lo"} if member.size == 1 else {})
