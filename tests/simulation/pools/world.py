"""One schedule: jobs arrive while faults occur. Then the faults stop, and everything must finish and be released."""

from __future__ import annotations

import json
import random
from collections import Counter
from dataclasses import dataclass, replace

from coordination.pools.facts import NodeCapacity, NodeFacts, Waiting
from coordination.pools.records import MachinePool, MachineState, OfferedResources, Presence
from coordination.scheduling.fit import Offer, PlannedNode, need_of
from tests.simulation.pools.cloud import Agenda, Cloud, Host, Violation
from tests.simulation.pools.leader import LABEL, Journal, Leader

FAULTS = {  # the highest probability of each
    "slow": 0.6, "up fails": 0.3, "response lost": 0.4, "down fails": 0.5, "list fails": 0.3, "crashes": 0.2,
    "never joins": 0.2, "very late": 0.02, "dies before commit": 0.2, "dies after commit": 0.3,
    "dies between calls": 0.2, "outcome unknown": 0.1, "leader dies": 0.1, "reclaimed": 0.04, "loses contact": 0.05,
    "admin": 0.05,
}  # fmt: skip
FOREIGN = {"database", "a-ffffffff-1", f"a-{LABEL}-1-copy", f"a-{LABEL}-0", f"team-a-{LABEL}-2"}
STORM_TURNS, MOST_CALM_TURNS = 70, 1_500
ONE_CORE = need_of('{"cpus": 1}')


@dataclass(eq=False)
class Job:
    nodes: int
    takes_ms: int
    hosts: tuple = ()
    ends_ms: int = 0


class World:
    def __init__(self, seed, leader=Leader):
        self.rng = rng = random.Random(seed)
        self._rates = {kind: rng.random() * most for kind, most in FAULTS.items() if rng.random() < 0.7}
        self.seen = Counter()
        self.agenda, self._new_leader = Agenda(), leader
        self.cloud = Cloud(self.agenda, rng, self.chance, FOREIGN)
        self.journal = Journal(self._pool(name) for name in "ab"[: rng.randint(1, 2)])
        self._own = {"own": Host("", rng.randint(0, 2), in_contact=True)}
        self._jobs: list[Job] = []
        self._leader = leader(self)

    def run(self):
        """Raises Violation."""
        for turn in range(STORM_TURNS):
            if turn % 20 == 0:
                self._submit()
            self._disturb()
            self._turn(self.rng.randrange(500, 8_000))
        self._rates = {}
        for _ in range(MOST_CALM_TURNS):
            for name, pool in self.journal.pools.items():  # machines from the storm may still make a pool pause
                self.journal.pools[name] = replace(pool, paused=False, max_nodes=max(pool.max_nodes, 3))
            self._turn(self.rng.randrange(2_000, 20_000))
            if not (self._jobs or self.cloud.hosts or self.cloud.appearing or self.journal.machines):
                return self.seen
        if self._jobs:
            raise Violation(f"{len(self._jobs)} jobs never got a node")
        raise Violation(f"leaked: {sorted(self.cloud.hosts)}, with the records {sorted(self.journal.machines)}")

    def chance(self, kind):
        occurs = self.rng.random() < self._rates.get(kind, 0)
        self.seen[kind] += occurs
        return occurs

    # -- what the leader sees and does -------------------------------------------------------------------------------

    def backlog(self):
        pending = Counter(job.nodes for job in self._jobs if not job.hosts)
        return [Waiting(need_of(json.dumps({"cpus": 1, "nodes": nodes})), jobs) for nodes, jobs in pending.items()]

    def rooms(self):
        rooms = {}
        for name, host in self._working().items():
            rooms[name] = NodeCapacity(
                PlannedNode.of(Offer(node=name, cpus=host.cpus, memory_mb=1 << 20, disk_mb=1 << 20)), 99
            )
            rooms[name].take(Waiting(ONE_CORE, 0), len(host.jobs))
        return rooms

    def node(self, name):
        host = self.cloud.hosts.get(name)
        if host is None:
            return NodeFacts()
        is_safe = host.in_contact and host.drained and not host.jobs and not host.has_only_copy
        return NodeFacts(host.in_contact, len(host.jobs), False, host.drained, is_safe, host.had_notice)

    def drain(self, name):
        if name in self.cloud.hosts:
            self.cloud.hosts[name].drained = True

    def up(self, pool, name, respond):
        self.seen["machines"] += 1
        self.cloud.up(pool, name, respond)
        committed = self.journal.pools[pool.name]
        if self.cloud.count(pool.name) > committed.max_nodes and not self.cloud.broke_its_limits:
            raise Violation(f"{name} exceeds the maximum of {committed.max_nodes}")
        if committed.paused:
            raise Violation(f"{name} was requested for a paused pool")

    def check(self, facts, decision):
        for after in decision.machines:
            before, host = facts.machines.get(after.name), self.cloud.hosts.get(after.name)
            has_joined = before is not None and before.state in (MachineState.READY, MachineState.LEAVING)
            is_needed = host is not None and host.in_contact and (host.jobs or host.has_only_copy)
            if has_joined and after.state is MachineState.RELEASING and is_needed:
                raise Violation(f"{after.name} is released with its jobs or files: {after.reason}")

    def between_read_and_commit(self):
        if self.chance("admin"):
            pool = self.rng.choice(list(self.journal.pools.values()))
            changes = self.rng.choice(({"paused": not pool.paused}, {"max_nodes": self.rng.randint(0, 5)}))
            self.journal.pools[pool.name] = replace(pool, **changes)

    def change_leader(self):
        self.seen["leaders"] += 1
        self._leader = self._new_leader(self)

    # -- the rest of the cluster -------------------------------------------------------------------------------------

    def _pool(self, name):
        return MachinePool(
            name=name,
            label=LABEL,
            provider=self.rng.choice(("command", "slurm")),
            resources=OfferedResources(cpus=self.rng.randint(1, 3)),
            max_nodes=self.rng.randint(1, 5),
            idle_seconds=self.rng.choice((0, 10, 60)),
            join_seconds=self.rng.choice((45, 100, 200)),
            price_per_hour=self.rng.random(),
        )

    def _submit(self):
        for _ in range(self.rng.randint(0, 10)):
            self._jobs.append(Job(self.rng.choice((1, 1, 1, 1, 2, 3)), self.rng.randrange(1_000, 60_000)))

    def _disturb(self):
        if self.chance("leader dies"):
            self.change_leader()
        for name, host in list(self.cloud.hosts.items()):
            if self.chance("reclaimed"):
                self.cloud.reclaim(name)
            elif host.in_contact and self.chance("loses contact"):
                host.in_contact = False
                self.agenda.after(self.rng.randrange(200_000), lambda host=host: _reconnect(host))

    def _turn(self, step_ms):
        self.agenda.advance(step_ms)
        for host in self.cloud.hosts.values():
            if host.in_contact and not host.jobs and host.drained and self.rng.random() < 0.5:
                host.has_only_copy = False
        self._run_jobs()
        self._leader.turn()

    def _working(self):
        hosts = self._own | self.cloud.hosts
        return {name: host for name, host in hosts.items() if host.in_contact and not (host.drained or host.had_notice)}

    def _run_jobs(self):
        hosts = self._own | self.cloud.hosts
        for job in [job for job in self._jobs if job.hosts]:
            is_lost = not all(name in hosts and hosts[name].in_contact for name in job.hosts)
            if is_lost or job.ends_ms <= self.agenda.now:
                for name in hosts.keys() & job.hosts:
                    hosts[name].jobs.remove(job)
                    hosts[name].has_only_copy |= not is_lost
                job.hosts = ()
                if not is_lost:
                    self._jobs.remove(job)
        working = self._working()
        for job in [job for job in self._jobs if not job.hosts]:
            free = [name for name, host in working.items() if len(host.jobs) < host.cpus][: job.nodes]
            if len(free) == job.nodes:
                job.hosts, job.ends_ms = tuple(free), self.agenda.now + job.takes_ms
                for name in free:
                    working[name].jobs.append(job)


def _reconnect(host):
    host.in_contact = host.presence is Presence.RUNNING
