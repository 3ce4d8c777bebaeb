"""The state transitions of a machine that follow from what its provider and its node report."""

from __future__ import annotations

from dataclasses import replace
from typing import NamedTuple

from coordination.pools.facts import PoolFacts
from coordination.pools.records import MachinePool, MachineState, Presence, RentedMachine
from coordination.releases import PREVIOUS_RELEASE
from coordination.wording import span

SETTLE_SECONDS = 30.0  # how long after a request has ended its machine may appear in the provider's list
SILENT_SECONDS = 300.0  # how long a node may be out of contact, for example while it restarts
UNHEARD_SECONDS = 300.0  # a machine that vanishes after this long without a report has probably given up by itself


class MachineTransition(NamedTuple):
    """A machine's next record. With `failed`, its `reason` causes a backoff. With `lost`, it was paid for in vain."""

    machine: RentedMachine
    failed: bool = False
    lost: bool = False


def settle_ms(pool: MachinePool) -> int:
    return round(min(SETTLE_SECONDS, pool.join_seconds) * 1000)


def silent_seconds(pool: MachinePool) -> float:
    return min(SILENT_SECONDS, pool.join_seconds)


def advance(machine: RentedMachine, pool: MachinePool, facts: PoolFacts, silent_ms: int) -> MachineTransition:
    """`silent_ms` is how long this leader has had no contact with the machine's node."""
    if machine.state.is_coming:
        return _while_coming(_with_news(machine, pool, facts), pool, facts)
    if machine.state is MachineState.RELEASING:
        return MachineTransition(_while_releasing(_with_news(machine, pool, facts), facts))
    node = facts.node(machine)
    if node.is_safe_to_stop:
        return MachineTransition(release(machine, machine.reason or "an admin removed its node"))
    if gone := _why_gone(machine, pool, facts, silent_ms):
        return MachineTransition(release(machine, gone))
    if node.is_drained and machine.state is MachineState.READY:
        return MachineTransition(leave(machine, "an admin removed its node"))
    return MachineTransition(machine)


def leave(machine: RentedMachine, reason: str) -> RentedMachine:
    """Gives a machine up. One that has joined hands over its jobs and files first."""
    if machine.state.is_coming:
        return release(machine, reason)
    return (
        replace(machine, state=MachineState.LEAVING, reason=reason) if machine.state is MachineState.READY else machine
    )


def release(machine: RentedMachine, reason: str) -> RentedMachine:
    return replace(machine, state=MachineState.RELEASING, reason=reason, token_digest="")


def _with_news(machine: RentedMachine, pool: MachinePool, facts: PoolFacts) -> RentedMachine:
    """Records that the request has ended or that the provider lists the machine, and when its cost began."""
    if (result := facts.ups.get(machine.name)) is not None:
        machine = replace(machine, settled_ms=min(machine.settled_ms, result.at_ms + settle_ms(pool)))
    if (listed := facts.listed(machine)) is None:
        return machine
    machine = replace(machine, settled_ms=min(machine.settled_ms, facts.listings[pool.name].began_ms))
    if not machine.state.is_coming:
        return machine
    if listed.presence is Presence.QUEUED:
        return replace(machine, started_ms=None)
    return machine if machine.started_ms is not None else replace(machine, started_ms=facts.now_ms)


def _while_coming(machine: RentedMachine, pool: MachinePool, facts: PoolFacts) -> MachineTransition:
    now, listed, result = facts.now_ms, facts.listed(machine), facts.ups.get(machine.name)
    if (node := facts.node(machine)).is_present:
        started_ms = now if machine.started_ms is None else machine.started_ms
        ready = replace(machine, state=MachineState.READY, started_ms=started_ms, joined_ms=now, token_digest="")
        if node.is_outdated and not node.jobs:  # without a failure, the pool would rent such machines without end
            reason = f"it has joined with release {PREVIOUS_RELEASE}, which gets no new jobs"
            return MachineTransition(leave(ready, reason), failed=True, lost=True)
        return MachineTransition(ready)
    if not facts.knows_workers:
        return MachineTransition(machine)  # it may have joined just before the leader changed
    if machine.failure:
        return MachineTransition(release(machine, f"it cannot join: {machine.failure}"), failed=True, lost=True)
    if result is not None and result.error:
        if listed is not None and facts.listings[pool.name].began_ms < result.at_ms:
            return MachineTransition(machine)  # the next list shows whether the failed request has left a machine
        after = machine if listed is not None or machine.step else replace(machine, started_ms=None)
        return MachineTransition(release(after, result.error), failed=True, lost=after.started_ms is not None)
    if listed is not None and listed.presence is Presence.ENDED:
        reason = _with_message("it ended before its node joined", listed.message)
        return MachineTransition(release(machine, reason), failed=True, lost=not listed.is_providers_doing)
    ran_ms = 0 if machine.started_ms is None else now - machine.started_ms
    if machine.name not in facts.calling and facts.is_unlisted(machine, machine.settled_ms):
        if machine.state is MachineState.REQUESTED and result is None:
            return MachineTransition(
                release(replace(machine, started_ms=None), "the leader changed before it was requested")
            )
        reason = f"its node has not joined, and the provider does not list it{_progress(machine)}"
        return MachineTransition(
            release(machine, reason), failed=True, lost=not machine.step and ran_ms > UNHEARD_SECONDS * 1000
        )
    is_known = machine.state is MachineState.STARTING or listed is not None or result is not None
    if is_known and ran_ms > pool.join_seconds * 1000:
        reason = f"its node did not join within {span(pool.join_seconds)}{_progress(machine)}"
        return MachineTransition(
            release(machine, _with_message(reason, listed.message if listed else "")), failed=True, lost=True
        )
    return MachineTransition(replace(machine, state=MachineState.STARTING) if is_known else machine)


def _progress(machine: RentedMachine) -> str:
    if machine.step:
        return f" (its last step was {machine.step})"
    unheard = " (it never fetched the join script, so it did not run its command or cannot reach the cluster)"
    return unheard if machine.report_digest else ""


def _why_gone(machine: RentedMachine, pool: MachinePool, facts: PoolFacts, silent_ms: int) -> str:
    """A list alone never ends a machine whose node is in contact, because a script may print too little."""
    node, listed = facts.node(machine), facts.listed(machine)
    if node.is_present or not facts.knows_workers:
        return ""
    if node.had_notice:
        return "the provider reclaimed it"
    if listed is not None and listed.presence is Presence.ENDED:
        return _with_message("the provider ended it", listed.message)
    if node.jobs:
        return ""  # until their leases expire, the node may return with them
    if facts.is_unlisted(machine, facts.now_ms - silent_ms):
        return "the provider does not list it any more"
    if silent_ms > silent_seconds(pool) * 1000:
        return f"its node has not responded for {span(silent_ms / 1000)}"
    return ""


def _while_releasing(machine: RentedMachine, facts: PoolFacts) -> RentedMachine:
    """A machine is gone once a list lacks it, after it was deleted and when it cannot appear any more."""
    deleted_ms = facts.downs.get(machine.name)
    if deleted_ms is None or machine.name in facts.calling:
        return machine
    if not facts.is_unlisted(machine, max(deleted_ms, machine.settled_ms)):
        return machine
    return replace(machine, state=MachineState.RELEASED, released_ms=facts.now_ms)


def _with_message(reason: str, message: str) -> str:
    return f"{reason}: {message}" if message else reason
