"""Describes the pools and their machines for ``GET /pools``."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from coordination.pools import lifecycle, limits, names
from coordination.pools.records import Machine, Pool, State
from coordination.wording import span
from p2p.features.pools.observer import Observer
from p2p.features.pools.provider_calls import ProviderCalls
from p2p.features.pools.store import Stored


def describe(stored: Stored, calls: ProviderCalls, observer: Observer, now_ms: int) -> dict[str, Any]:
    machines = sorted(stored.machines.values(), key=lambda machine: names.number_of(machine.name))
    return {
        "pools": [
            _pool(pool, [machine for machine in machines if machine.pool == name], calls, observer, now_ms)
            for name, pool in sorted(stored.pools.items())
        ]
    }


def provider_message(machine: Machine, calls: ProviderCalls) -> str:
    listing = calls.listings.get(machine.pool)
    listed = listing.machines.get(machine.name) if listing is not None else None
    return listed.message if listed is not None else ""


def _pool(pool: Pool, machines: list[Machine], calls: ProviderCalls, observer: Observer, now_ms: int) -> dict[str, Any]:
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
                "message": _message(machine, pool, calls, observer),
                "requested_at": machine.requested_ms / 1000,
                "cost": round(machine.cost(now_ms), 6),
            }
            for machine in machines
        ],
    }


def release_obstacle(machine: Machine, calls: ProviderCalls) -> str:
    """Why a machine still exists after an attempt to delete it."""
    listing = calls.listings.get(machine.pool)
    if machine.name not in calls.downs or (listing is not None and machine.name not in listing.machines):
        return ""
    return calls.down_errors.get(machine.name, "deleting it gave no error, but the provider still lists it")


def _message(machine: Machine, pool: Pool, calls: ProviderCalls, observer: Observer) -> str:
    if machine.state is State.RELEASING:
        return "; ".join(filter(None, [machine.reason, release_obstacle(machine, calls)]))
    if machine.state.is_coming:
        return provider_message(machine, calls)
    if not observer.is_present(machine.name):
        return f"its node does not respond; it is released after {span(lifecycle.silent_seconds(pool))} of that"
    if machine.state is State.LEAVING:
        left = observer.remaining(machine.name)
        return "; ".join([machine.reason, *(left.reasons if left is not None else ())])
    return provider_message(machine, calls)
