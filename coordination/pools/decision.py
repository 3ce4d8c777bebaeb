"""Decides which machines to request, drain and delete (docs/internals/pools.md).

The caller commits a decision's records, and calls the providers only if that succeeds.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, replace

from coordination.pools import demand, lifecycle, limits, losses, names
from coordination.pools.facts import NodeCapacity, PoolFacts
from coordination.pools.records import Losses, MachinePool, MachineState, Presence, RentedMachine
from coordination.pools.template import template
from coordination.scheduling.reasons import tally
from coordination.wording import span

DELETE_AGAIN_MS = 10_000
UNWANTED_MS = 5_000  # how long a request stays in the provider's queue although no job needs it
UNFIT_MS = 5_000  # how long a node idles beside jobs that it should fit; it may still be detecting its GPUs
FORGIVEN_MS = 3_600_000  # a pool's failures are forgotten after this time without another


@dataclass(slots=True)
class PoolDecision:
    pools: list[MachinePool]  # the records that change
    machines: list[RentedMachine]
    dropped_pools: list[str]
    last_number: int
    request: list[str]  # names of machines
    drain: list[RentedMachine]
    delete: list[RentedMachine]


class Decider:
    """Belongs to one term. It remembers only timers, which start again under a new leader."""

    def __init__(self) -> None:
        self._since: dict[tuple[str, str], int] = {}

    def decide(self, facts: PoolFacts) -> PoolDecision:
        turn = _Turn(facts, self._since)
        turn.disown_foreign()
        turn.add_explanations()
        turn.advance_machines()
        turn.adopt_orphans()
        turn.enforce_limits()
        if facts.knows_workers:
            turn.follow_demand()
        self._since = turn.since
        return turn.decision()


class _Turn:
    """The records as one decision changes them."""

    def __init__(self, facts: PoolFacts, since: dict[tuple[str, str], int]) -> None:
        self._facts, self._now, self._since_before = facts, facts.now_ms, since
        self.since: dict[tuple[str, str], int] = {}
        self._pools, self._machines = dict(facts.pools), dict(facts.machines)
        self._last_number = facts.last_number
        self._requested: list[str] = []

    def disown_foreign(self) -> None:
        """A restored or recovered cluster has a new label. It must not delete machines, or rent more, without an
        admin's consent, because the cluster that it was copied from may still run."""
        for pool in [pool for pool in self._pools.values() if pool.label != self._facts.label]:
            error = (
                "the cluster was restored or recovered, so it does not manage the machines whose names start with "
                f"{pool.name}-{pool.label}-. Delete them unless the old cluster still runs"
            )
            for machine in self._of(pool):
                self._put(
                    replace(machine, state=MachineState.RELEASED, released_ms=self._now, reason="of an earlier cluster")
                )
            self._change(pool.name, label=self._facts.label, paused=True, error=error, losses=Losses())

    def add_explanations(self) -> None:
        for machine in self._in(MachineState.RELEASING):
            if (text := self._facts.explanations.get(machine.name, "")) not in machine.reason:
                self._put(explained := replace(machine, reason=f"{machine.reason}: {text}"))
                self._pools[machine.pool] = losses.with_new_reason(self._pools[machine.pool], explained)
                if self._pools[machine.pool].error.startswith(f"{machine.name}:"):
                    self._change(machine.pool, error=f"{machine.name}: {machine.reason}: {text}")

    def advance_machines(self) -> None:
        for machine in self._in(*(state for state in MachineState if state is not MachineState.RELEASED)):
            silent_ms = self._for_ms("silent", machine.name, not self._facts.node(machine).is_present)
            after, failed, lost = lifecycle.advance(machine, self._pools[machine.pool], self._facts, silent_ms)
            self._put(after)
            if self._facts.node(machine).jobs:
                self._succeed(after)
            if failed:
                self._fail(after, lost=lost)
            elif machine.state.is_coming and after.state is MachineState.READY:
                self._change(machine.pool, start_seconds=round(after.hours(self._now) * 3_600, 1))
            elif self._facts.node(machine).jobs and machine.requested_ms >= self._pools[machine.pool].failed_ms:
                self._forgive(self._pools[machine.pool])
        for pool in [pool for pool in self._pools.values() if self._now - pool.failed_ms > FORGIVEN_MS]:
            self._forgive(pool)

    def adopt_orphans(self) -> None:
        """A listed machine with our label and no record gets one, so that it counts until it is deleted."""
        for pool, listing in self._facts.listings.items():
            for name in listing.machines:
                if pool in self._pools and name not in self._machines and names.is_ours(name, pool, self._facts.label):
                    orphan = RentedMachine(name=name, pool=pool, requested_ms=self._now)
                    self._put(lifecycle.release(orphan, "it appeared after it had been released"))
                    self._last_number = max(self._last_number, names.number_of(name))

    def enforce_limits(self) -> None:
        for pool in self._pools.values():
            staying = self._in(MachineState.READY, MachineState.STARTING, MachineState.REQUESTED, pool=pool)
            if pool.removing:
                self._give_up(staying, "its pool is being removed")
            elif limits.is_over_budget(pool, self._of(pool), self._now):
                self._give_up(staying, "its pool has spent its budget")
            else:
                staying.sort(
                    key=lambda machine: (
                        machine.state.is_coming,
                        not self._facts.node(machine).jobs,
                        machine.requested_ms,
                    )
                )
                self._give_up(staying[pool.max_nodes :], "the maximum of its pool was lowered")

    def follow_demand(self) -> None:
        self._note_who_confines()
        templates = {name: template(pool, self._facts.trust) for name, pool in self._pools.items()}
        for machine in self._in(MachineState.READY):
            self._check_fit(machine, templates[machine.pool])
        supplies = {
            name: demand.Supply(name, templates[name], self._headroom(pool), pool.price_per_hour)
            for name, pool in self._pools.items()
        }
        found = demand.plan(self._facts.backlog, self._rooms(supplies), supplies.values())
        for machine in self._in(MachineState.READY, MachineState.STARTING):
            self._release_if_unused(machine, is_wanted=machine.name in found.wanted)
        for name, machines in found.new.items():
            for _ in range(machines):
                self._request(self._pools[name])

    def decision(self) -> PoolDecision:
        facts = self._facts
        dropped = [name for name, pool in self._pools.items() if pool.removing and not self._of(pool)]
        given_up = self._in(MachineState.LEAVING, MachineState.RELEASING)
        return PoolDecision(
            pools=[pool for name, pool in self._pools.items() if name not in dropped and self._is_written(pool)],
            machines=[machine for name, machine in self._machines.items() if machine != facts.machines.get(name)],
            dropped_pools=dropped,
            last_number=self._last_number,
            request=self._requested,
            drain=[
                machine for machine in given_up if facts.node(machine).is_present and not facts.node(machine).is_drained
            ],
            delete=[machine for machine in self._in(MachineState.RELEASING) if self._is_deletion_due(machine)],
        )

    def _is_written(self, pool: MachinePool) -> bool:
        """A request rewrites its pool, so that it is rejected if an admin has just changed the pool."""
        is_asked = any(self._machines[name].pool == pool.name for name in self._requested)
        return is_asked or pool != self._facts.pools[pool.name]

    def _is_deletion_due(self, machine: RentedMachine) -> bool:
        deleted_ms = self._facts.downs.get(machine.name)
        if machine.name in self._facts.calling:
            return False
        if deleted_ms is None:
            return True
        return self._facts.listed(machine) is not None and self._now - deleted_ms >= DELETE_AGAIN_MS

    def _rooms(self, supplies: dict[str, demand.Supply]) -> dict[str, NodeCapacity]:
        """Own nodes first, then those of pools, then the machines that are coming, the surest first."""
        present = self._facts.rooms
        rooms = {name: room.copy() for name, room in present.items() if name not in self._machines}
        rooms |= {
            machine.name: present[machine.name].copy()
            for machine in self._in(MachineState.READY)
            if machine.name in present
        }
        for machine in sorted(
            self._in(MachineState.STARTING, MachineState.REQUESTED), key=lambda machine: machine.started_ms is None
        ):
            supply, waited_ms = supplies[machine.pool], self._now - machine.requested_ms
            is_delayed = machine.started_ms is None and waited_ms > self._pools[machine.pool].join_seconds * 1000
            (supply.delayed if is_delayed else rooms)[machine.name] = supply.template.copy()
        return rooms

    def _note_who_confines(self) -> None:
        """Only a machine shows whether a pool can hold members' jobs. If it cannot, it still serves those of admins."""
        for pool in list(self._pools.values()) if self._facts.trust.confines else ():
            nodes = map(self._facts.node, self._in(MachineState.READY, pool=pool))
            if known := [node for node in nodes if node.can_confine is not None]:
                cannot_confine = not any(node.can_confine for node in known)
                self._change(
                    pool.name, cannot_confine=cannot_confine, is_open=not any(node.is_closed for node in known)
                )

    def _check_fit(self, machine: RentedMachine, expected: NodeCapacity) -> None:
        """Without this, a pool whose nodes offer less than it declares would rent useless machines without end."""
        room = self._facts.rooms.get(machine.name)
        if room is None or self._facts.node(machine).jobs:
            return
        unfit = [
            waiting.need
            for waiting in self._facts.backlog
            if expected.accepts(waiting) and room.node.admits(waiting.need) is None
        ]
        unfit = [need for need in unfit if machine.name not in need.not_nodes]
        if self._for_ms("unfit", machine.name, bool(unfit)) > UNFIT_MS:
            lacks = tally(unfit[0], [room.node], idle=True)[0]
            self._give_up([machine], f"it has less than the pool's resources file promises, and a job {lacks}")
            self._fail(self._machines[machine.name], lost=True)

    def _release_if_unused(self, machine: RentedMachine, *, is_wanted: bool) -> None:
        node, pool, listed = self._facts.node(machine), self._pools[machine.pool], self._facts.listed(machine)
        unused_ms = self._for_ms(f"unused while {machine.state}", machine.name, not is_wanted and not node.jobs)
        if machine.state is MachineState.READY:
            is_suspect = ("unfit", machine.name) in self.since  # a short idle time must not hide that failure
            if node.is_present and not is_suspect and unused_ms > pool.idle_seconds * 1000:
                self._give_up([machine], f"it was idle for {span(pool.idle_seconds)}")
                self._succeed(machine)  # its jobs may have been too short to be seen
        elif listed is not None and listed.presence is Presence.QUEUED and unused_ms > UNWANTED_MS:
            self._give_up([machine], "no job needs it any more")

    def _request(self, pool: MachinePool) -> None:
        self._last_number += 1
        machine = RentedMachine(
            name=names.machine_name(pool.name, self._facts.label, self._last_number),
            pool=pool.name,
            requested_ms=self._now,
            started_ms=self._now,
            settled_ms=self._now + round(pool.up_seconds * 1000) + lifecycle.settle_ms(pool),
            price_per_hour=pool.price_per_hour,
            gpus=pool.resources.gpus,
        )
        self._put(machine)
        self._requested.append(machine.name)

    def _headroom(self, pool: MachinePool) -> int:
        """Nothing is requested from a provider that has not listed its machines, because nothing could be verified."""
        is_listed = pool.name in self._facts.listings
        return limits.headroom(pool, self._of(pool), self._now).machines if is_listed else 0

    def _give_up(self, machines: Iterable[RentedMachine], reason: str) -> None:
        for machine in machines:
            self._put(lifecycle.leave(machine, reason))

    def _fail(self, machine: RentedMachine, *, lost: bool) -> None:
        """Machines that were requested together count as one failure."""
        pool = self._pools[machine.pool]
        failures = pool.failures + (not pool.failures or machine.requested_ms >= pool.failed_ms)
        self._change(pool.name, failures=failures, failed_ms=self._now, error=f"{machine.name}: {machine.reason}")
        if lost:
            self._pools[pool.name] = losses.after_loss(self._pools[pool.name], machine, self._now)

    def _succeed(self, machine: RentedMachine) -> None:
        self._pools[machine.pool] = losses.after_success(self._pools[machine.pool], machine)

    def _forgive(self, pool: MachinePool) -> None:
        if pool.failures:
            self._change(pool.name, failures=0, error="")

    def _put(self, machine: RentedMachine) -> None:
        self._machines[machine.name] = machine
        if machine.state is MachineState.RELEASED:
            self._change(machine.pool, spent=self._pools[machine.pool].spent + machine.cost(self._now))

    def _change(self, name: str, **fields: object) -> None:
        self._pools[name] = replace(self._pools[name], **fields)  # type: ignore[arg-type]

    def _of(self, pool: MachinePool) -> list[RentedMachine]:
        return [
            machine
            for machine in self._machines.values()
            if machine.pool == pool.name and machine.state is not MachineState.RELEASED
        ]

    def _in(self, *states: MachineState, pool: MachinePool | None = None) -> list[RentedMachine]:
        """The oldest first."""
        machines = self._machines.values() if pool is None else self._of(pool)
        return sorted(
            (machine for machine in machines if machine.state in states),
            key=lambda machine: names.number_of(machine.name),
        )

    def _for_ms(self, condition: str, name: str, holds: bool) -> int:
        """How long a condition has held in every decision so far; -1 if it does not hold."""
        if not holds:
            return -1
        since = self.since[condition, name] = self._since_before.get((condition, name), self._now)
        return self._now - since
