"""The responses of ``/pools``."""

from __future__ import annotations

from typing import Annotated, Any, Literal, NotRequired

from typing_extensions import TypedDict

from coordination.responses import AsOf, says


class MachineResources(TypedDict):
    """What each machine of a pool is expected to offer. A size of 0 is not known."""

    cpus: float
    memory_mb: int
    disk_mb: int
    gpus: int
    gpu_model: str
    gpu_memory_mb: int
    compute_capability: str
    labels: dict[str, str]


class PoolMachine(TypedDict):
    """A machine that was requested and is not released yet."""

    name: Annotated[str, says("its name at the provider, and the id of its node")]
    state: Literal["requested", "starting", "ready", "leaving", "releasing"]
    message: Annotated[str, says("what it waits for, or why it is leaving")]
    requested_at: float
    cost: float


class PoolRecord(TypedDict):
    """A pool and its machines."""

    name: str
    provider: str
    resources: MachineResources
    max_nodes: int
    idle_seconds: float
    join_seconds: float
    wall_seconds: float | None
    price_per_hour: float
    budget: float | None
    spent: float
    status: Literal["active", "paused", "removing"]
    limit: Annotated[str | None, says("why the pool cannot grow now")]
    error: Annotated[str | None, says("its current problem, with the provider's message")]
    prefix: Annotated[str, says("the beginning of its machines' names")]
    listed_at: Annotated[float | None, says("when the provider last listed them; null before that or after an error")]
    machines: list[PoolMachine]
    options: NotRequired[Annotated[dict[str, Any], says("the provider's options; only for admins")]]
    secrets: NotRequired[Annotated[dict[str, str], says("variable and name of each secret; only for admins")]]


class PoolList(TypedDict):
    """All pools."""

    pools: list[PoolRecord]
    abandoned: NotRequired[Annotated[list[str], says("after a forced removal: the machines that were not deleted")]]
    as_of: NotRequired[AsOf]
