"""Describes the pools and their machines for ``GET /pools``."""

from __future__ import annotations

from dataclasses import asdict
from typing import Annotated, Any, Literal, NotRequired, cast

from typing_extensions import TypedDict

from config.settings import UNTRUSTED
from coordination.pools import lifecycle, limits, losses, names
from coordination.pools.records import MachinePool, MachineState, RentedMachine
from coordination.responses import AsOf, says
from coordination.wording import span
from p2p.features.pools.observer import PoolObserver
from p2p.features.pools.provider_calls import ProviderCalls
from p2p.features.pools.store import StoredPools

UnreleasedState = Literal["requested", "starting", "ready", "leaving", "releasing"]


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
    state: UnreleasedState
    message: Annotated[str, says("what it waits for, or why it is leaving")]
    requested_at: float
    trusted: Annotated[bool, says("whether it gets the cluster token, and not a worker's credential")]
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
    trusted: Annotated[bool, says("whether new machines get the cluster token, and not a worker's credential")]
    unused: Annotated[list[str], says("the node options that its untrusted nodes ignore")]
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


def describe(stored: StoredPools, calls: ProviderCalls, observer: PoolObserver, now_ms: int) -> PoolList:
    machines = sorted(stored.machines.values(), key=lambda machine: names.number_of(machine.name))
    return {
        "pools": [
            _pool(pool, [machine for machine in machines if machine.pool == name], calls, observer, now_ms)
            for name, pool in sorted(stored.pools.items())
        ]
    }


def progress(machine: RentedMachine, calls: ProviderCalls) -> str:
    """What the provider and the machine itself report before it has joined."""
    return "; ".join(filter(None, [_provider_message(machine, calls), machine.step]))


def _provider_message(machine: RentedMachine, calls: ProviderCalls) -> str:
    listing = calls.listings.get(machine.pool)
    listed = listing.machines.get(machine.name) if listing is not None else None
    return listed.message if listed is not None else ""


def _pool(
    pool: MachinePool, machines: list[RentedMachine], calls: ProviderCalls, observer: PoolObserver, now_ms: int
) -> PoolRecord:
    room = limits.headroom(pool, machines, now_ms, calls.list_errors.get(pool.name, ""))
    listing = calls.listings.get(pool.name)
    return {
        "name": pool.name,
        "provider": pool.provider,
        "resources": cast(MachineResources, asdict(pool.resources)),
        "max_nodes": pool.max_nodes,
        "idle_seconds": pool.idle_seconds,
        "join_seconds": pool.join_seconds,
        "wall_seconds": pool.wall_seconds,
        "price_per_hour": pool.price_per_hour,
        "budget": pool.budget,
        "spent": round(limits.spent(pool, machines, now_ms), 6),
        "trusted": pool.trusted,
        "unused": [] if pool.trusted else _unused(pool),
        "status": "removing" if pool.removing else "paused" if pool.paused else "active",
        "limit": None if room.machines else room.limit,
        "error": calls.list_errors.get(pool.name) or losses.why_paused(pool) or pool.error or None,
        "prefix": f"{pool.name}-{pool.label}-",
        "listed_at": None if listing is None else listing.began_ms / 1000,
        "machines": [
            {
                "name": machine.name,
                "state": cast(UnreleasedState, machine.state.value),  # released machines are stored apart
                "message": _message(machine, pool, calls, observer),
                "requested_at": machine.requested_ms / 1000,
                "trusted": machine.trusted,
                "cost": round(machine.cost(now_ms), 6),
            }
            for machine in machines
        ],
    }


def _unused(pool: MachinePool) -> list[str]:
    given = pool.node.get("settings", {})
    return [f"settings.{key}" for key in ("advertise", "host") if given.get(key, UNTRUSTED[key]) != UNTRUSTED[key]]


def release_obstacle(machine: RentedMachine, calls: ProviderCalls) -> str:
    """Why a machine still exists after an attempt to delete it."""
    listing = calls.listings.get(machine.pool)
    if machine.name not in calls.downs or (listing is not None and machine.name not in listing.machines):
        return ""
    return calls.down_errors.get(machine.name, "deleting it gave no error, but the provider still lists it")


def _message(machine: RentedMachine, pool: MachinePool, calls: ProviderCalls, observer: PoolObserver) -> str:
    if machine.state is MachineState.RELEASING:
        return "; ".join(filter(None, [machine.reason, release_obstacle(machine, calls)]))
    if machine.state.is_coming:
        return progress(machine, calls)
    if not observer.is_present(machine.name):
        return f"its node does not respond; it is released after {span(lifecycle.silent_seconds(pool))} of that"
    if machine.state is MachineState.LEAVING:
        left = observer.remaining(machine.name)
        return "; ".join([machine.reason, *(left.reasons if left is not None else ())])
    return _provider_message(machine, calls)
