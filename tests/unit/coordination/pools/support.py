"""Builds pools, and runs the `Decider` on records that it keeps."""

from __future__ import annotations

import json
from dataclasses import replace

from coordination.pools.decision import Decider
from coordination.pools.facts import NodeCapacity, NodeFacts, PoolFacts, ProviderListing, Waiting
from coordination.pools.records import Listed, MachinePool, MachineState, OfferedResources, Presence
from coordination.pools.template import template
from coordination.pools.troubles import PoolTroubles
from coordination.scheduling.fit import need_of
from coordination.scheduling.trust import Trust

LABEL = "0a1b2c3d"


def pool(name="a", *, cpus=4, gpus=0, **fields):
    resources = OfferedResources(cpus=cpus, gpus=gpus, gpu_memory_mb=24_000 if gpus else 0)
    return MachinePool(
        **{"name": name, "provider": "slurm", "resources": resources, "max_nodes": 8, "label": LABEL, **fields}
    )


def jobs(count=1, bound_ms=0, **requires):
    return Waiting(need_of(json.dumps({"cpus": 1, **requires})), count, bound_ms)


def room(cpus, *, can_confine=True) -> NodeCapacity:
    return template(pool("own", cpus=cpus, cannot_confine=not can_confine), Trust(confines=True))


def alerts_now_and_later(leader, list_errors=(), obstacles=(), nodes=()):
    troubles, found = PoolTroubles(), []
    for seconds in (0, 61):
        leader.turn(seconds)
        found.append(troubles.alerts(leader.facts, dict(list_errors), dict(obstacles), list(nodes)))
    return found


class Leader:
    """The provider lists `listed`, and deletes a machine immediately."""

    def __init__(self, *pools):
        self.decider, self.listed = Decider(), {}
        self.facts = PoolFacts(
            now_ms=10**9,
            label=LABEL,
            pools={known.name: known for known in pools},
            machines={},
            nodes={},
            ups={},
            downs={},
        )

    def turn(self, seconds=1.0, **changes):
        facts = self.facts = replace(self.facts, now_ms=self.facts.now_ms + round(seconds * 1000), **changes)
        facts.listings = {name: ProviderListing(facts.now_ms, dict(self.listed)) for name in facts.pools}
        decision = self.decider.decide(facts)
        pools = {**facts.pools, **{known.name: known for known in decision.pools}}
        facts.pools = {name: known for name, known in pools.items() if name not in decision.dropped_pools}
        machines = {**facts.machines, **{machine.name: machine for machine in decision.machines}}
        facts.machines = {
            name: machine for name, machine in machines.items() if machine.state is not MachineState.RELEASED
        }
        facts.last_number = decision.last_number
        for machine in decision.delete:
            self.listed.pop(machine.name, None)
            facts.downs[machine.name] = facts.now_ms
        return decision

    def ready_machine(self, **node):
        """Requests a machine for one job, and lets it join."""
        (name,) = self.turn(backlog=[jobs()]).request
        self.listed[name], self.facts.nodes[name] = Listed(), NodeFacts(is_present=True, **node)
        self.turn(backlog=[])
        return name

    def queued_machine(self):
        (name,) = self.turn(backlog=[jobs()]).request
        self.listed[name] = Listed(Presence.QUEUED, "Priority")
        self.turn()
        return name

    def state(self, name):
        return self.facts.machines[name].state if name in self.facts.machines else MachineState.RELEASED

    def change(self, name="a", **fields):
        self.facts.pools[name] = replace(self.facts.pools[name], **fields)
