"""A process's view of its job: its rank in the gang, and its share of the node."""

from __future__ import annotations

import secrets
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import ip_address
from pathlib import Path

KEY_VARIABLE = "P2P_GANG_KEY"


@dataclass(frozen=True, slots=True, kw_only=True)
class EngineMember:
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
    key: str = field(default_factory=lambda: secrets.token_hex(32), repr=False)  # the source of its `credentials`

    @property
    def on_loopback(self) -> bool:
        """Whether all members run on this machine, and reach each other by its loopback addresses."""
        try:
            return ip_address(self.address).is_loopback
        except ValueError:
            return self.address == "localhost"


def member_of(environment: Mapping[str, str]) -> EngineMember:
    """Reads the member from its environment. Engines need whole cores, so it gets at least one."""
    size = int(environment.get("WORLD_SIZE", "1"))
    return EngineMember(
        job=environment["P2P_JOB_ID"],
        attempt=environment["P2P_ATTEMPT"],
        node=environment["P2P_NODE_ID"],
        folder=Path(environment["P2P_JOB_DIR"]),
        rank=int(environment.get("RANK", "0")),
        size=size,
        address=environment.get("MASTER_ADDR", "127.0.0.1"),
        port=int(environment.get("MASTER_PORT", "0")),
        cpus=max(int(float(environment.get("P2P_CPUS", "1"))), 1),
        memory_mb=int(environment.get("P2P_MEMORY_MB", "0")),
        gpus=len([gpu for gpu in environment.get("CUDA_VISIBLE_DEVICES", "").split(",") if gpu]),
        grace_seconds=float(environment.get("P2P_GRACE_SECONDS", "30")),
        key=secrets.token_hex(32) if size == 1 else environment.get(KEY_VARIABLE, ""),
    )
