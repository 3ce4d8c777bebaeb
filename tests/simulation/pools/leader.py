"""A simulated leader, which drives the real `Decider` as `p2p.features.pools.loop` does, and the journal that it
writes."""

from __future__ import annotations

from typing import NamedTuple

from coordination.pools.decision import Decider
from coordination.pools.facts import PoolFacts, ProviderListing, UpResult
from coordination.pools.records import MachineState

LABEL = "0a1b2c3d"


class Records(NamedTuple):
    pools: dict
    machines: dict
    last_number: int


class Journal:
    def __init__(self, pools):
        self.pools, self.machines, self.last_number = {pool.name: pool for pool in pools}, {}, 0

    def read(self):
        return Records(dict(self.pools), dict(self.machines), self.last_number)

    def commit(self, before, decision):
        """Applies all changes, or none if one of the records differs from what was read."""
        pools = [*(pool.name for pool in decision.pools), *decision.dropped_pools]
        if any(self.pools.get(name) != before.pools.get(name) for name in pools):
            return False
        if any(self.machines.get(machine.name) != before.machines.get(machine.name) for machine in decision.machines):
            return False
        if decision.last_number != before.last_number:
            if self.last_number != before.last_number:
                return False
            self.last_number = decision.last_number
        self.pools |= {pool.name: pool for pool in decision.pools}
        self.machines |= {machine.name: machine for machine in decision.machines}
        self.machines = {
            name: machine for name, machine in self.machines.items() if machine.state is not MachineState.RELEASED
        }
        for name in decision.dropped_pools:
            del self.pools[name]
        return True


class Leader:
    """Its memory is lost with its term. Calls that it has begun still take effect."""

    def __init__(self, world):
        self._world, self._decider = world, Decider()
        self._knows_workers_at = world.agenda.now + world.rng.randrange(10_000)
        self._listing, self._calling, self._listings, self._ups, self._downs = set(), set(), {}, {}, {}

    def turn(self):
        world, before = self._world, self._world.journal.read()
        for pool in before.pools.values():
            self._list(pool)
        for by_machine in (self._ups, self._downs):
            for name in by_machine.keys() - before.machines.keys():
                del by_machine[name]
        facts = self._facts(before)
        decision = self._decider.decide(facts)
        world.check(facts, decision)
        world.between_read_and_commit()
        if self.commit(before, decision):
            self.act(before, decision)

    def commit(self, before, decision):
        """Returns whether this leader is alive, and knows that the decision is committed."""
        world, is_busy = self._world, bool(decision.request or decision.delete)
        if is_busy and world.chance("dies before commit"):
            world.change_leader()
            return False
        if not world.journal.commit(before, decision):
            return False
        if is_busy and world.chance("dies after commit"):
            world.change_leader()
            return False
        return not world.chance("outcome unknown")

    def act(self, before, decision):
        world, pools = self._world, {machine.name: machine.pool for machine in decision.machines}
        for name in decision.request:
            self._calling.add(name)
            world.up(before.pools[pools[name]], name, lambda error, name=name: self._on_up(name, error))
            if world.chance("dies between calls"):
                world.change_leader()
                return
        for machine in decision.delete:
            self._calling.add(machine.name)
            world.cloud.down(machine.name, lambda _, name=machine.name: self._on_down(name))
        for machine in decision.drain:
            world.drain(machine.name)

    def _facts(self, records):
        world = self._world
        knows_workers = world.agenda.now >= self._knows_workers_at
        backlog = world.backlog()
        return PoolFacts(
            now_ms=world.agenda.now,
            label=LABEL,
            **records._asdict(),
            knows_workers=knows_workers,
            backlog=backlog,
            rooms=world.rooms() if backlog and knows_workers else {},
            nodes={name: world.node(name) for name in records.machines if knows_workers or world.rng.random() < 0.5},
            listings=self._listings,
            calling=self._calling,
            ups=self._ups,
            downs=self._downs,
        )

    def _list(self, pool):
        def on_response(machines):
            self._listing.discard(pool.name)
            self._listings.pop(pool.name, None)
            if machines is not None:
                self._listings[pool.name] = ProviderListing(began, machines)

        if pool.name not in self._listing:
            began = self._world.agenda.now
            self._listing.add(pool.name)
            self._world.cloud.list(pool, on_response)

    def _on_up(self, name, error):
        self._calling.discard(name)
        self._ups[name] = UpResult(self._world.agenda.now, error)

    def _on_down(self, name):
        self._calling.discard(name)
        self._downs[name] = self._world.agenda.now
