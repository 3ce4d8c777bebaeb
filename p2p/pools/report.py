"""Describes the pools and their machines for ``GET /pools``."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from coordination.leader.departures import Remaining
from coordination.pools import limits, names
from coordination.pools.records import Machine, Pool, State
from p2p.pools.calls import ProviderCalls
from p2p.pools.store import Stored

RemainingOf = Callable[[str], Remaining | None]


def describe(stored: Stored, calls: ProviderCalls, remaining: RemainingOf, now_ms: int) -> dict[str, Any]:
    machines = sorted(stored.machines.values(), key=lambda machine: names.number_of(machine.name))
    return {
        "pools": [
            _pool(pool, [machine for machine in machines if machine.pool == name], calls, remaining, now_ms)
            for name, pool in sorted(stored.pools.items())
        ]
    }


def provider_message(machine: Machine, calls: ProviderCalls) -> str:
    listing = calls.listings.get(machine.pool)
    listed = listing.machines.get(machine.name) if listing is not None else None
    return listed.message if listed is not None else ""


def _pool(
    pool: Pool, machines: list[Machine], calls: ProviderCalls, remaining: RemainingOf, now_ms: int
) -> dict[str, Any]:
    room, listing = (
        limits.headroom(pool, machines, now_ms, calls.list_errors.get(pool.name, "")),
        calls.listings.get(pool.name),
    )
    return {
        "name": pool.name,
        "provider": pool.provider,
        "resources": asdict(pool.resources),
        "max_nodes": pool.max_nodes,
        "idle_seconds": pool.idle_seconds,
        "join_seconds": pool.join_seconds,
        "wall_seconds": pool.wall_seconds,
        "price_per_hour": pool.price_per_hour,
        "budget": pool.budget,
        "spent": round(limits.spent(pool, machines, now_ms), 6),
        "status": "removing" if pool.removing else "paused" if pool.paused else "active",
        "limit": None if room.machines else room.limit,
        "error": calls.list_errors.get(pool.name) or pool.error or None,
        "prefix": f"{pool.name}-{pool.label}-",
        "listed_at": None if listing is None else listing.began_ms / 1000,
        "machines": [
            {
                "name": machine.name,
                "state": machine.state.value,
                "message": _message(machine, calls, remaining),
                "requested_at": machine.requested_ms / 1000,
                "cost": round(machine.cost(now_ms), 6),
            }
            for machine in machines
        ],
    }


def _message(machine: Machine, calls: ProviderCalls, remaining: RemainingOf) -> str:
    if machine.state is State.LEAVING:
        left = remaining(machine.name)
        return "; ".join([machine.reason, *(left.reasons if left is not None else ())])
    if machine.state is State.RELEASING:
        return "; ".join(filter(None, [machine.reason, calls.down_errors.get(machine.name)]))
    return provider_message(machine, calls)
