"""How many more machines a pool may request, and which limit applies."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

from coordination.backoff import doubled
from coordination.pools.losses import why_paused
from coordination.pools.records import MachinePool, MachineState, RentedMachine
from coordination.wording import count, span

FIRST_BACKOFF_MS, LONGEST_BACKOFF_MS = 10_000, 1_800_000
NEAR_BUDGET = 0.8


class Headroom(NamedTuple):
    """`limit` completes the message "pool NAME ...". It `needs_admin` if waiting does not lift it."""

    machines: int
    limit: str
    needs_admin: bool = False


def headroom(pool: MachinePool, machines: Collection[RentedMachine], now_ms: int, list_error: str = "") -> Headroom:
    """`machines` are those of the pool. They count until the provider has confirmed that they are gone."""
    if pool.removing:
        return Headroom(0, "is being removed", needs_admin=True)
    if pool.paused:
        return Headroom(0, ": ".join(filter(None, ["is paused", why_paused(pool)])), needs_admin=True)
    if is_over_budget(pool, machines, now_ms):
        return Headroom(0, f"has spent its budget of {pool.budget:,.2f}", needs_admin=True)
    if list_error:
        return Headroom(0, f"cannot list its machines: {list_error}")
    if (wait_ms := retry_ms(pool) - now_ms) > 0:
        return Headroom(0, f"tries again in {span(wait_ms / 1000)}, after a failure: {pool.error}")
    limit = f"is limited to {count(pool.max_nodes, 'node')}"
    if going := sum(machine.state in (MachineState.LEAVING, MachineState.RELEASING) for machine in machines):
        limit += f", and waits for the release of {going}" + (f", after a failure: {pool.error}" if pool.error else "")
    return Headroom(max(pool.max_nodes - len(machines), 0), limit)


def spent(pool: MachinePool, machines: Collection[RentedMachine], now_ms: int) -> float:
    return pool.spent + sum(machine.cost(now_ms) for machine in machines)


def is_over_budget(pool: MachinePool, machines: Collection[RentedMachine], now_ms: int) -> bool:
    return pool.budget is not None and spent(pool, machines, now_ms) >= pool.budget


def retry_ms(pool: MachinePool) -> int:
    """When the backoff is over. It doubles with each failure in a row."""
    if not pool.failures:
        return 0
    return pool.failed_ms + doubled(FIRST_BACKOFF_MS, pool.failures, LONGEST_BACKOFF_MS)
