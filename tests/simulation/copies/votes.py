"""The leader and the voters: the real autopilot, with a journal that replicates without delay."""

from __future__ import annotations

from p2p.cluster import autopilot
from p2p.cluster.autopilot_facts import AutopilotPolicy, Follower, GossipedMember
from p2p.raft.effects import Config
from p2p.raft.quorum import majority
from p2p.system.ids import DiskId, NodeId, VoterId, node_of, voter_id
from tests.simulation.copies.views import FAR_SECONDS, NEAR_SECONDS, Views
from tests.simulation.copies.world import LASTING, Node, World
from tests.simulation.world import Violation

MOST_CHANGES = 60  # in a row; moving seven votes takes 28
RECOVERY_SECONDS = 600.0  # until an admin recovers a cluster that has lost its majority permanently


def id_of(name: str) -> VoterId:
    return voter_id(NodeId(name), DiskId("0d"))


class Votes:
    def __init__(self, world: World, views: Views, policy: AutopilotPolicy) -> None:
        self._world, self._views, self.policy = world, views, policy
        self._leader: Node | None = None
        self._is_recovering = False
        self.adopt(Config())

    def adopt(self, config: Config) -> None:
        self.config, self.voters = config, tuple(map(node_of, config.voters))

    @property
    def leader(self) -> Node | None:
        """None from the moment at which the leader loses its majority, until `update` has elected another."""
        return self._leader if self._leader is not None and self._may_lead(self._leader) else None

    def is_led(self, node: Node) -> bool:
        return (leader := self.leader) is not None and node.reaches(leader)

    def update(self) -> None:
        """Elects a leader if there is none, and makes all changes that the autopilot wants."""
        reasons, previous = [], None
        while (leader := self.leader or self._elect()) is not None and (change := self._decide(leader, previous)):
            reasons.append(change.why)
            if len(reasons) > MOST_CHANGES:
                raise Violation("votes oscillate", "; ".join(reasons[-8:]))
            self._world.note("autopilot", change.why)
            self._world.disturbed_at = self._world.now
            if change.config.voters != self.config.voters:
                previous = change
            self.adopt(change.config)
            if change.hand_over:
                self._leader, previous = self._world.nodes[node_of(change.hand_over)], None

    def _present(self) -> list[Node]:
        return [self._world.nodes[name] for name in self.voters if name in self._world.nodes]

    def _may_lead(self, node: Node) -> bool:
        if not self._world.apart_since and node.is_up and node.name in self.voters:
            return len(self._present()) >= majority(len(self.voters))
        return node.name in self.voters and sum(map(node.reaches, self._present())) >= majority(len(self.voters))

    def _elect(self) -> Node | None:
        self._leader = next(filter(self._may_lead, self._present()), None)
        if self._leader is not None:
            self._world.note("elected", self._leader.name)
            self._world.disturbed_at = self._world.now
        elif not self._is_recovering and self._has_lost_majority():
            self._is_recovering = True
            self._world.after(RECOVERY_SECONDS, self._recover)
        return self._leader

    def _has_lost_majority(self) -> bool:
        return sum(not node.is_lost for node in self._present()) < majority(len(self.voters))

    def _recover(self) -> None:
        self._is_recovering = False
        survivor = next(node for node in (*self._present(), *self._world.nodes.values()) if not node.is_lost)
        self.adopt(Config((id_of(survivor.name),)))
        self._world.change("recovered from", [survivor])

    def _decide(self, leader: Node, previous: autopilot.VoterChange | None) -> autopilot.VoterChange | None:
        members = [self._member(leader, node) for node in self._world.nodes.values()]
        silent_for = {member.voter: member.dead_for for member in members}
        followers = [
            Follower(voter, 0, silent_for.get(voter, float("inf")), 0.0, regressed=False)
            for voter in self.config.everyone
            if node_of(voter) != leader.name
        ]
        return autopilot.decide(id_of(leader.name), self.config, members, followers, self.policy, previous)

    def _member(self, leader: Node, node: Node) -> GossipedMember:
        now, absent_for = self._world.now, self._world.absent_for(leader, node)
        return GossipedMember(
            id_of(node.name),
            alive_for=now - node.started_at if absent_for is None else 0.0,
            dead_for=absent_for or 0.0,
            dialable=node.is_dialable,
            wish=node.wish,
            priority=0,
            site=self._views.sites.get(node.name, ""),
            spot=node.kind != LASTING,
            leaving_for=None if node.leaving_since is None else now - node.leaving_since,
            started_ms=round(node.started_at * 1000),
            round_trip_seconds=NEAR_SECONDS if node.site == leader.site else FAR_SECONDS,
        )
