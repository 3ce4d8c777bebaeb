"""A process's view of its job: its rank in the gang, and its share of the node."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from ipaddress import ip_address
from pathlib import Path


@dataclass(frozen=True, slots=True, kw_only=True)
class Member:
    """One member of a gang. A single-node job has only rank 0, and no port."""

    job: str
    attempt: str
    node: str
    folder: Path
    rank: int = 0
    size: int = 1
    address: str = "127.0.0.1"  # of rank 0
    port: int = 0  # reserved on the node of rank 0
    cpus: int = 1
    memory_mb: int = 0  # 0: unspecified
    gpus: int = 0
    grace_seconds: float = 30.0

    @property
    def on_loopback(self) -> bool:
        """Whether all members run on this machine, and reach each other by its loopback addresses."""
        try:
            return ip_address(self.address).is_loopback
        except ValueError:
            return self.address == "localhost"


def member_of(environment: Mapping[str, str]) -> Member:
    """Reads the member from its environment. Engines need whole cores, so it gets at least one."""
    return Member(
        job=environment["P2P_JOB_ID"],
        attempt=environment["P2P_ATTEMPT"],
        node=environment["P2P_NODE_ID"],
        folder=Path(environment["P2P_JOB_DIR"]),
        rank=int(environment.get("RANK", "0")),
        size=int(environment.get("WORLD_SIZE", "1")),
        address=environment.get("MASTER_ADDR", "127.0.0.1"),
        port=int(environment.get("MASTER_PORT", "0")),
        cpus=max(int(float(environment.get("P2P_CPUS", "1"))), 1),
        memory_mb=int(environment.get("P2P_MEMORY_MB", "0")),
        gpus=len([gpu for gpu in environment.get("CUDA_VISIBLE_DEVICES", "").split(",") if gpu]),
        grace_seconds=float(environment.get("P2P_GRACE_SECONDS", "30")),
    )
