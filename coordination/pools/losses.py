"""Counts the machines that a pool paid for in vain, and pauses the pool after `MOST_ROUNDS` rounds of them in a row.

A request that the provider rejects and a machine that it reclaims are no losses. They only cause a backoff (`limits`).
"""

from __future__ import annotations

from dataclasses import replace

from coordination.pools.records import Losses, MachinePool, RentedMachine
from coordination.wording import count

MOST_ROUNDS = 3
EARLIER_REASON_CHARS = 300


def after_loss(pool: MachinePool, machine: RentedMachine, now_ms: int) -> MachinePool:
    """Machines that were on their way at the same time are one round, however far apart they fail."""
    before = _current(pool)
    is_new_round = machine.requested_ms >= before.round_ms
    earlier = [reason for reason in before.reasons if reason.partition(": ")[2] != machine.reason]
    losses = replace(
        before,
        rounds=before.rounds + is_new_round,
        round_ms=now_ms if is_new_round else before.round_ms,
        requested_ms=max(before.requested_ms, machine.requested_ms),
        machines=before.machines + 1,
        cost=before.cost + machine.cost(now_ms),
        reasons=[f"{machine.name}: {machine.reason}", *earlier][:MOST_ROUNDS],
    )
    if losses.rounds >= MOST_ROUNDS and not pool.paused:
        return replace(pool, paused=True, losses=replace(losses, has_paused=True))
    return replace(pool, losses=losses)


def after_success(pool: MachinePool, machine: RentedMachine) -> MachinePool:
    """A machine that had joined before the last lost one was requested proves nothing about new ones.

    Failures are often faster than successes, so a success also ends a pause that no admin has ordered.
    """
    if not pool.losses.rounds or (machine.joined_ms or 0) < pool.losses.requested_ms:
        return pool
    return replace(pool, paused=pool.paused and not pool.losses.has_paused, losses=Losses())


def with_new_reason(pool: MachinePool, machine: RentedMachine) -> MachinePool:
    """The provider's explanation arrives after the machine was given up."""
    name, reasons = f"{machine.name}: ", pool.losses.reasons
    reasons = [name + machine.reason if reason.startswith(name) else reason for reason in reasons]
    return replace(pool, losses=replace(pool.losses, reasons=reasons))


def why_paused(pool: MachinePool) -> str:
    """Completes the message "pool NAME is paused: ...". Empty unless its losses have paused it."""
    losses = _current(pool)
    if not losses.has_paused:
        return ""
    cost = f", and cost {losses.cost:,.2f}" if losses.cost else ""
    last, *earlier = losses.reasons
    reasons = "".join(f". Before that, {_shortened(reason)}" for reason in earlier)
    return (
        f"{count(losses.machines, 'machine')} in a row failed{cost}. Correct the cause, then run: "
        f"p2pctl nodes pools resume {pool.name}. The last was {last}{reasons}"
    )


def _current(pool: MachinePool) -> Losses:
    """A stored pool may have been resumed without a change of its losses."""
    return Losses() if pool.losses.has_paused and not pool.paused else pool.losses


def _shortened(reason: str) -> str:
    return reason if len(reason) <= EARLIER_REASON_CHARS else f"{reason[:EARLIER_REASON_CHARS]}…"
