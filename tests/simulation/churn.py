"""A cluster whose machines come and go: the real replicas, gossip cores and autopilot, on virtual time.

`Churn` adds what `p2p.cluster.cluster` does around them. All safety checkers of `watch.py` are active. The journal and
gossip each have their own simulated network, and the two clocks advance in steps of `STEP`.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from itertools import combinations
from typing import Any

from config.settings import ClusterSettings
from p2p.cluster import autopilot
from p2p.cluster.autopilot_facts import Follower, GossipedMember
from p2p.cluster.membership.core import MembershipCore
from p2p.cluster.membership.events import Changed, Effect, JoinThrough, Leave, SetMeta
from p2p.cluster.membership.member import State, first_record
from p2p.cluster.sites import SiteMap
from p2p.cluster.state_durations import StateDurations, is_leaving
from p2p.cluster.voter_admin import CHANGES_A_TURN, policy_of
from p2p.raft.effects import Config
from p2p.raft.election.rank import WAN, Timers
from p2p.raft.replica import NotifyRemoved, Reconfigure, SetFitness, Transfer
from p2p.system.ids import ClusterId, DiskId, NodeId, node_of, voter_id
from tests.simulation.disk import Disk
from tests.simulation.model import Model
from tests.simulation.node import Node
from tests.simulation.profile import Profile
from tests.simulation.requests import Request
from tests.simulation.schedule import Schedule
from tests.support.in_memory.simulated_gossip import Network

STEP = 0.1
STEPS_A_TURN = 10
NEAR_SECONDS, FAR_SECONDS = 0.002, 0.08  # round trips within a site, and between two


@dataclass
class Machine:
    node: Node
    meta: dict[str, Any]
    site: str  # where it truly is; the nodes know only labels and round trips
    durations: StateDurations = field(default_factory=StateDurations)
    site_map: SiteMap = field(default_factory=SiteMap)
    last_change: autopilot.VoterChange | None = None
    changes_left: int = 0  # in the current autopilot iteration


class Churn:
    """Starts with one voter and `machines` - 1 other nodes, named n1, n2 and so on. `meta` is what they all gossip.
    If `machines` is a string, it has one letter for each machine, which is its site."""

    def __init__(
        self,
        seed: int,
        machines: int | str = 3,
        *,
        wan: bool = False,
        meta: dict[str, Any] | None = None,
        **settings: Any,
    ) -> None:
        delay, jitter = (0.06, 0.08) if wan else (0.001, 0.002)
        profile = Profile(
            voters=1, ranks=False, clients=1, workers=0, think=0.2, reads=0.0, delay=delay, jitter=jitter,
            snapshot_every=200, autopilot=True,
        )  # fmt: skip
        self.schedule = Schedule(seed, profile)
        self.world, self.watch = self.schedule.world, self.schedule.watch
        self.rng = self.world.stream("churn")
        self.policy = policy_of(ClusterSettings(profile="wan" if wan else "lan", **settings))
        self.timers = WAN if wan else Timers()
        self.gossip = Network(self.world.stream("gossip"), delay=(delay, delay + jitter), watch=self._on_gossip)
        self.gossip.cut = lambda a, b: not self.world.net.open(a, b)
        if wan:
            self.world.net.loss, self.gossip.loss = 0.01, 0.03
        self.machines: dict[str, Machine] = {}
        self.voter_changes = 0
        self.longest_pause = 0.0  # between two acknowledged writes
        self._written_at = 0.0
        self._steps = 0
        self.world.told = self._on_acknowledged
        for site in [""] * machines if isinstance(machines, int) else machines:
            self.add(site, **(meta or {}))
        self.run(20.0)
        self.voter_changes, self.longest_pause = 0, 0.0

    # -- machine events ------------------------------------------------------------------------------------------------

    def add(self, site: str = "", **meta: Any) -> str:
        """Starts a new machine and returns its name."""
        name = NodeId(f"n{len(self.machines) + 1}")
        if name not in self.world.nodes:
            self.world.nodes[name] = Node(self.world, self.watch, name, Disk(DiskId("0d"), Config()), Model(), 0)
        self.world.nodes[name].timers = self.timers
        self.machines[name] = Machine(self.world.nodes[name], meta, site)
        for other, machine in self.machines.items():
            if machine.site != site:
                self.world.net.slow |= dict.fromkeys([(name, NodeId(other)), (NodeId(other), name)], FAR_SECONDS / 2)
        self.start(name)
        return name

    def start(self, name: str) -> None:
        machine, now_ms = self.machines[name], int(self.gossip.now * 1000)
        node, seeds = machine.node, tuple(f"{other}:1" for other in self.running())
        machine.durations, machine.site_map = StateDurations(lambda: self.gossip.now), SiteMap()
        node.boot()
        record = first_record(
            node.name, node.disk.id, f"boot{node.boots}", started_ms=now_ms + 1, address=f"{name}:1",
            cluster=ClusterId("c"), meta=machine.meta,
        )  # fmt: skip
        self.gossip.add(MembershipCore(record, self.rng, self.gossip.now))
        if seeds:
            self.gossip.tell(node.name, JoinThrough(seeds, now_ms))

    def announce_leaving(self, name: str) -> None:
        machine = self.machines[name]
        machine.meta = machine.meta | {"leaving": True}
        machine.node.step(SetFitness(autopilot.LEAVING_PRIORITY))
        self.gossip.tell(NodeId(name), SetMeta(machine.meta))

    def stop(self, name: str) -> None:
        """A clean stop, as for a restart."""
        self.gossip.tell(NodeId(name), Leave())
        self.machines[name].node.crash(power=False)
        self.gossip.kill(NodeId(name))

    def cut_power(self, name: str) -> None:
        self.machines[name].node.crash(power=True)
        self.gossip.kill(NodeId(name))

    def isolate(self, names: set[str]) -> list[tuple[NodeId, NodeId]]:
        """Partitions these machines from the others. Returns the links to give to ``world.net.unblock``."""
        nodes = self.world.nodes
        links = [(a, b) for a in nodes for b in nodes if (a in names) != (b in names)]
        self.world.net.block(links)
        return links

    # -- observations --------------------------------------------------------------------------------------------------

    def running(self) -> list[str]:
        """Oldest first."""
        return [name for name, machine in self.machines.items() if machine.node.up]

    def voters(self) -> set[str]:
        return {node_of(voter) for voter in self.watch.config.voters}

    def learners(self) -> set[str]:
        return {node_of(voter) for voter in self.watch.config.learners}

    def votes_by_site(self) -> list[int]:
        """The most first."""
        return sorted(Counter(self.machines[name].site for name in self.voters()).values(), reverse=True)

    def leader(self) -> str:
        return node_of(self.watch.established_at[-1][1])

    def check_nothing_is_lost(self) -> None:
        """Every acknowledged job is in the leader's queue."""
        self.run(2.0)
        leader = self.machines[self.leader()].node
        self.watch.keys.state(leader.voter, leader.machine.jobs_by_key())

    # -- time ----------------------------------------------------------------------------------------------------

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP)):
            self._steps += 1
            before = self.voters()
            self.gossip.run(self._steps * STEP)
            self.world.run(self._steps * STEP)
            self.voter_changes += len(before ^ self.voters())
            self.longest_pause = max(self.longest_pause, self.world.now - self._written_at)
            for machine in self.machines.values():
                if machine.node.up and machine.node.replica.established:
                    self._lead(machine)

    def run_until(self, done: Any, most: float) -> float:
        """Returns how many seconds it took. Fails after `most`."""
        began = self.world.now
        while not done():
            assert self.world.now - began < most, f"not within {most} s: {self.voters()} + {self.learners()}"
            self.run(STEP)
        return self.world.now - began

    def _lead(self, machine: Machine) -> None:
        """As `VoterAdmin.run_autopilot`: once a second, a few changes, each committed before the next."""
        node, replica = machine.node, machine.node.replica
        if self._steps % STEPS_A_TURN == 0:
            machine.changes_left = CHANGES_A_TURN
            self._notify_removed(node)
        if not machine.changes_left or replica.journal.log.config_index > replica.journal.commit_index:
            return
        known = self.gossip.hosts[node.name].core.members
        last, now = replica.journal.last_index, node.clock()
        followers = [
            Follower(voter, last - p.match, now - p.contact, p.round_seconds, p.regressed, p.ready)
            for voter, p in replica.progress.items()
        ]
        change = autopilot.decide(
            node.voter, replica.config, self._members(machine), followers, self.policy, machine.last_change
        )
        if change is None:
            machine.changes_left = 0
            return
        favoured = {change.hand_over} if change.hand_over else set(change.config.voters) - set(replica.config.voters)
        assert not any(is_leaving(known[node_of(voter)]) for voter in favoured), change.why
        self.world.note(node.name, f"autopilot: {change.why}")
        if change.config.voters != replica.config.voters:
            machine.last_change = change
        taken = node.order(Transfer(change.hand_over) if change.hand_over else Reconfigure(change.config))
        machine.changes_left = machine.changes_left - 1 if taken and not change.hand_over else 0

    def _members(self, leader: Machine) -> list[GossipedMember]:
        """As `VoterAdmin._members`. Round trips are measured only in a cluster with sites."""
        name = leader.node.name
        known = self.gossip.hosts[name].core.members
        zones = {str(node): str(member.meta.get("zone") or "") for node, member in known.items()}
        round_trips = [(a, b, seconds) for a, b in combinations(zones, 2) if (seconds := self._round_trip(a, b))]
        leader.site_map.update(zones, round_trips, self.gossip.now)
        return [
            leader.durations.facts(member, leader.site_map.sites[node])._replace(
                round_trip_seconds=self._round_trip(name, node)
            )
            for node, member in known.items()
        ]

    def _round_trip(self, first: str, second: str) -> float | None:
        sites = {self.machines[first].site, self.machines[second].site}
        return None if sites == {""} else NEAR_SECONDS if len(sites) == 1 else FAR_SECONDS

    def _notify_removed(self, leader: Node) -> None:
        for member in self.gossip.hosts[leader.name].core.members.values():
            voter, node = voter_id(member.node, member.disk), self.world.nodes[member.node]
            if member.state is State.ALIVE and voter in node.replica.config.everyone:
                leader.order(NotifyRemoved(voter))

    def _on_gossip(self, node: NodeId, effect: Effect, _now: float) -> None:
        if isinstance(effect, Changed):
            self.machines[node].durations.changed(effect.member)

    def _on_acknowledged(self, request: Request, value: Any) -> None:
        self._written_at = self.world.now
        self.watch.told(request, value)
