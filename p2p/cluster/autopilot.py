"""Decides the leader's next change of voters: at most one, and never one that could cost a majority. Pure.

The first rule that applies wins:

1. A leaving leader hands over to a voter that stays. While its jobs are saving, it waits if the cluster would survive
   its loss, because a new leader of overloaded machines needs many seconds until it can record their snapshots.
2. Learners that are dead, broken or ruled out are dropped.
3. A learner that has caught up is promoted if a seat is free. The seat of a leaving voter counts as free, so the
   successor votes before the leaving voter is demoted.
4. A broken voter is removed, and so is a dead one whose replacement has caught up.
5. A leaving voter is demoted. Without a successor the voter set shrinks, down to one voter.
6. The vote of a spot node moves to a long-lived node: that node is promoted, then the spot node is demoted.
7. A vote moves in the same way from a site whose loss would stop the queue to a site with at least two votes fewer.
   With three sites, none then has the majority. With two, the smaller one has a copy to recover from.
8. Learners are added for free seats and as standbys, and surplus learners are dropped.

Two voters survive no failure, just like one. So a voter that makes the number even is added only when the next change
makes it odd again. A cluster of two machines has one voter and one learner, which holds a copy.

The waits are in `p2p.cluster.autopilot_facts.AutopilotPolicy`, and their reasons in docs/internals/consensus.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from p2p.cluster.autopilot_facts import AutopilotPolicy, Follower, GossipedMember
from p2p.raft.effects import Config
from p2p.raft.election.distance import far_among
from p2p.raft.quorum import majority
from p2p.system.ids import VoterId, node_of

LEARNER_GAP = 64
EXTRA_LEARNERS = 2  # learners beyond the wanted number, added because others do not respond
LEAVING_PRIORITY = -20_000  # the election priority of a leaving voter: below that of every other node


class VoterChange(NamedTuple):
    """The next configuration and the reason. With `hand_over`, the configuration stays and that voter is to lead."""

    config: Config
    why: str
    hand_over: VoterId | None = None
    begins_move: bool = False  # of a vote to another site, which the next change completes


def decide(
    me: VoterId,
    config: Config,
    members: Sequence[GossipedMember],
    followers: Sequence[Follower],
    policy: AutopilotPolicy,
    previous: VoterChange | None = None,
) -> VoterChange | None:
    """Returns the next change of voters, or None. `followers` excludes the leader. `previous` is the last change
    with which this leader has added or removed a voter."""
    is_moving = previous is not None and previous.begins_move and previous.config.voters == config.voters
    rules = _Rules(me, config, members, followers, policy)
    return (
        rules.hand_over_if_leaving()
        or rules.drop_broken_learner()
        or rules.promote()
        or rules.remove_broken_voter()
        or rules.release_leaving()
        or rules.move_spot_vote()
        or rules.spread_votes(is_moving=is_moving)
        or rules.add_learner()
        or rules.drop_surplus_learner()
    )


def wanted_voters(config: Config, known: dict[VoterId, GossipedMember], policy: AutopilotPolicy) -> int:
    """The wanted number of voters: the target, or as many as ask to vote, but an odd number and at most seven."""
    present = [m for v, m in known.items() if (m.alive_for > 0 or v in config.voters) and not m.leaving]
    asking = min(sum(m.wish is True for m in present), 7)
    return max(policy.target, asking if asking % 2 else asking - 1)


def eligible(config: Config, known: dict[VoterId, GossipedMember]) -> list[GossipedMember]:
    """Live members without a copy that may become voters. At most one voter may be undiallable."""
    hidden = any(not known[v].dialable for v in config.everyone if v in known)
    return [
        member
        for voter, member in known.items()
        if voter not in config.everyone
        and member.wish is not False
        and not member.leaving
        and member.alive_for > 0
        and (member.dialable or (member.wish is True and not hidden))
    ]


class _Rules:
    """One decision. The public methods implement the rules listed in the module docstring."""

    def __init__(
        self,
        me: VoterId,
        config: Config,
        members: Sequence[GossipedMember],
        followers: Sequence[Follower],
        policy: AutopilotPolicy,
    ) -> None:
        self.me, self.config, self.policy = me, config, policy
        self.known = known = {member.voter: member for member in members}
        self.seen = seen = {follower.voter: follower for follower in followers}
        self.wanted = wanted_voters(config, known, policy)
        self.leaving = [v for v in config.voters if self._leaves(v)]
        self.staying = [v for v in config.voters if not self._leaves(v)]
        # The leader remembers for a moment that a removed node had lost entries, and would not replicate to it.
        self.candidates = [m for m in eligible(config, known) if m.voter not in seen or not seen[m.voter].regressed]
        self.votes_at = Counter(known[v].site for v in self.staying if v in known)
        self.crowded_voters = [v for v in self.staying if self._is_crowded(v)]
        self.learners = self._ranked(known[v] for v in config.learners if self._usable(v))
        self.ready = [member for member in self.learners if self._caught_up(member.voter)]
        self.spot_voters = [v for v in self.staying if v in known and known[v].spot and known[v].wish is not True]
        self.reachable = self._reachable_size()

    # -- the rules -----------------------------------------------------------------------------------------------

    def hand_over_if_leaving(self) -> VoterChange | None:
        if self.me not in self.leaving or (self.known[self.me].is_saving and self._is_dispensable()):
            return None
        return self._hand_over("is leaving")

    def drop_broken_learner(self) -> VoterChange | None:
        for learner in self.config.learners:
            member, follower = self.known.get(learner), self.seen.get(learner)
            silent = follower is None or follower.contact_age > self.policy.contact_seconds
            restarting = member is not None and member.stopped and not self._overdue(learner)
            if member is not None and member.wish is False:
                return self._remove(learner, "must no longer vote")
            if follower is not None and follower.regressed:
                return self._remove(learner, "has lost entries that it had acknowledged")
            if self._other_disk(learner) or (silent and not self._alive(learner) and not restarting):
                return self._remove(learner, "was a learner and is gone")
        return None

    def promote(self) -> VoterChange | None:
        if not self.ready:
            return None
        best = self.ready[0]
        if self.leaving:
            due = len(self.staying) < self.reachable
        else:
            makes_odd = len(self.staying) % 2 == 0
            due = len(self.staying) < self.wanted and (makes_odd or len(self.ready) > 1 or best.wish is True)
        return self._promote(best.voter, "has caught up") if due else None

    def remove_broken_voter(self) -> VoterChange | None:
        replaceable = any(member.alive_for >= self.policy.steady for member in self.ready)
        for voter in sorted(self.config.voters, key=lambda v: v == self.me):  # the leader's removal ends its leadership
            member, follower = self.known.get(voter), self.seen.get(voter)
            if voter == self.me and (member is None or member.wish is not False):
                continue
            if follower is not None and follower.regressed:
                why = "has lost entries that it had acknowledged"
            elif self._other_disk(voter):
                why = "came back with another disk"
            elif member is not None and member.wish is False:
                why = "must no longer vote"
            elif self._overdue(voter) and (len(self.config.voters) % 2 == 0 or replaceable):
                why = f"has been dead for {self._dead_for(voter):.0f} s"
            else:
                continue
            if self._safe_without(voter):
                return self._remove(voter, why)
        return None

    def release_leaving(self) -> VoterChange | None:
        """Demotes a leaving voter first, so that the next decision can tell a departure from a deliberate even
        count."""
        if self.leaving and self.me in self.staying and not self._awaits_successor():
            for voter in sorted(self.leaving, key=self._responds):
                if self._safe_without(voter):
                    return self._demote(voter, "is leaving")
            # The others are a majority only together with a leaving voter, so the cluster would stop when it is gone.
            for voter in self.staying:
                if self._dead_for(voter) > self._round_allowed(voter) and self._safe_without(voter):
                    return self._remove(voter, "is down while another voter is leaving")
        departing = [v for v in self.config.learners if self._leaves(v)]
        if not departing:
            return None
        optional = [v for v in self.staying if v in self.known and self.known[v].wish is not True]
        surplus = None if self.leaving else self._demote_surplus(optional, "would leave an even number of voters")
        return surplus or self._remove(departing[0], "is leaving")

    def move_spot_vote(self) -> VoterChange | None:
        if self.leaving or not self.spot_voters:
            return None
        if len(self.staying) % 2 == 0:
            return self._demote_surplus(self.spot_voters, "is a spot node")
        successor = next((member for member in self.ready if self._may_take_spot_vote(member)), None)
        if successor is None or not all(map(self._responds, self.staying)):
            return None
        return self._promote(successor.voter, "takes over the vote of a spot node")

    def spread_votes(self, *, is_moving: bool) -> VoterChange | None:
        """An even number of voters is the middle of a move, unless an operator has added one. A new leader cannot tell
        which it is if some voter asks to vote, and then leaves it."""
        if self.leaving or not self.crowded_voters or not all(map(self._responds, self.staying)):
            return None
        if len(self.staying) % 2 == 0:
            may_be_deliberate = any(self.known[v].wish is True for v in self.staying if v in self.known)
            is_due = len(self.votes_at) > 1 and (is_moving or not may_be_deliberate)
            return self._demote_surplus(self.crowded_voters, "is at a site with too many votes") if is_due else None
        if (successor := next(filter(self._spreads_votes, self.ready), None)) is None:
            return None
        if self.crowded_voters == [self.me]:  # so that one leader makes the whole move
            return self._hand_over("is at a site with too many votes")
        return self._promote(successor.voter, "takes a vote to its site")._replace(begins_move=True)

    def add_learner(self) -> VoterChange | None:
        room, policy = self._room(), self.policy
        if len(self.config.learners) >= room + EXTRA_LEARNERS:
            return None
        wait = policy.young_steady if len(self.staying) < policy.target else min(policy.young_steady, policy.steady)
        found = [m for m in self.candidates if self.leaving or m.started_together or m.alive_for >= wait]
        free_seats = self._free_seats()
        restarting = sum(v in self.known and self.known[v].stopped for v in self.config.learners)
        if len(self.learners) + (0 if free_seats else restarting) >= room:
            # A long-lived node still displaces a spot node as the standby.
            spot_only = bool(self.learners) and all(m.spot and m.wish is not True for m in self.learners)
            lasting = [m for m in found if spot_only and not m.spot and policy.settled(m)]
            has_successor = any(map(self._spreads_votes, self.learners))
            found = lasting or [m for m in found if not has_successor and self._spreads_votes(m)]
        if not found:
            return None
        best = self._ranked(found)[0].voter
        config = Config(self.config.voters, tuple(sorted((*self.config.learners, best))))
        return VoterChange(config, f"{node_of(best)} is to become {'a voter' if free_seats else 'a standby'}")

    def drop_surplus_learner(self) -> VoterChange | None:
        room = self._room()
        surplus = [member for member in self.learners[room:] if not self._spreads_votes(member)]
        if surplus and all(member in self.ready for member in self.learners[:room]):
            return self._remove(surplus[-1].voter, "is not needed as a standby")
        return None

    # -- how many are needed -------------------------------------------------------------------------------------

    def _reachable_size(self) -> int:
        """The number of voters to aim for with the nodes that stay. It is even only if all of them ask to vote."""
        nodes = [*map(self.known.get, self.staying), *self.learners, *self.candidates]
        size = min(len(nodes), self.wanted)
        all_ask = all(member is not None and member.wish is True for member in nodes)
        return size if size % 2 or all_ask else size - 1

    def _free_seats(self) -> int:
        return max(self.wanted - sum(not self._overdue(voter) for voter in self.staying), 0)

    def _room(self) -> int:
        """The wanted number of learners. A single voter cannot be replaced once it is dead, so it has no standby."""
        moving = bool(self.spot_voters) and any(map(self._may_take_spot_vote, (*self.learners, *self.candidates)))
        return max(self._free_seats(), self.policy.standbys if self.wanted > 1 else 0, int(moving))

    def _awaits_successor(self) -> bool:
        """Whether a node is on its way to a leaving voter's seat, and there is still time to wait for it."""
        longest = max(self.known[voter].leaving_for or 0.0 for voter in self.leaving)
        return len(self.staying) < self.reachable and longest < self.policy.successor_wait

    # -- the state of one node -----------------------------------------------------------------------------------

    def _leaves(self, voter: VoterId) -> bool:
        return voter in self.known and self.known[voter].leaving

    def _alive(self, voter: VoterId) -> bool:
        return voter in self.known and self.known[voter].alive_for > 0

    def _round_allowed(self, voter: VoterId) -> float:
        return self.policy.round_allowed(self.known.get(voter))

    def _responds(self, voter: VoterId) -> bool:
        """Whether the node has responded within the last election timeout, with an intact journal and a sound disk."""
        follower = self.seen.get(voter)
        if follower is None:
            return voter == self.me
        return follower.contact_age < self._round_allowed(voter) and follower.ready and not follower.regressed

    def _usable(self, learner: VoterId) -> bool:
        """Whether the learner stays and is in contact, so that it can be expected to catch up."""
        member, follower = self.known.get(learner), self.seen.get(learner)
        if member is None or follower is None or member.stopped or member.leaving:
            return False
        return follower.contact_age <= self.policy.contact_seconds

    def _caught_up(self, learner: VoterId) -> bool:
        follower = self.seen[learner]
        quick = follower.round_seconds < self._round_allowed(learner)
        return follower.gap <= LEARNER_GAP and quick and self._alive(learner) and self._responds(learner)

    def _dead_for(self, voter: VoterId) -> float:
        """Seconds for which both gossip (if it still knows the node) and the journal have missed the node."""
        if voter == self.me:
            return 0.0
        member, follower = self.known.get(voter), self.seen.get(voter)
        silent = follower.contact_age if follower is not None else float("inf")
        return min(silent, member.dead_for if member is not None else float("inf"))

    def _overdue(self, voter: VoterId) -> bool:
        return self._dead_for(voter) >= self.policy.absence_allowed(self.known.get(voter))

    def _other_disk(self, voter: VoterId) -> bool:
        """Whether the node is alive under another disk id, which means that the old disk is gone."""
        if voter in self.known:
            return False
        return any(node_of(v) == node_of(voter) and member.alive_for > 0 for v, member in self.known.items())

    def _may_take_spot_vote(self, member: GossipedMember) -> bool:
        return not member.spot and member.dialable and self.policy.settled(member)

    def _is_crowded(self, voter: VoterId) -> bool:
        """Whether the loss of this voter's site would stop the queue, and its vote may move."""
        member = self.known.get(voter)
        if member is None or member.wish is True:
            return False
        return len(self.staying) - self.votes_at[member.site] < majority(len(self.staying))

    def _spreads_votes(self, member: GossipedMember) -> bool:
        """Whether a crowded site's vote should move to this member. A spot node takes only that of another one."""
        givers = (self.known[voter] for voter in self.crowded_voters)
        is_wanted = any(
            self.votes_at[giver.site] >= self.votes_at[member.site] + 2 and giver.spot >= member.spot
            for giver in givers
        )
        return is_wanted and len(self.staying) % 2 == 1 and member.dialable and member.has_lasted(self.policy.steady)

    def _ranked(self, members: Iterable[GossipedMember]) -> list[GossipedMember]:
        """The best future voter first. Within a site, the network only orders nodes for a free place."""
        members = list(members)
        others = (set(self.config.everyone) & self.known.keys()) - {member.voter for member in members}
        copies_at = Counter(self.known[v].site for v in others if not self._leaves(v) and self._alive(v))

        def fitness(m: GossipedMember) -> tuple[int, ...]:
            return (m.wish is True, not m.spot, -copies_at[m.site], m.priority, -m.outages, not m.is_slow)

        equals: dict[tuple[int, ...], dict[VoterId, float | None]] = {}
        for member in members:
            equals.setdefault(fitness(member), {})[member.voter] = member.round_trip_seconds
        far = {voter for round_trips in equals.values() for voter in far_among(round_trips)}

        def merit(m: GossipedMember) -> tuple[float, ...]:
            return (*fitness(m), m.voter not in far, -m.started_ms, m.alive_for)

        return sorted(members, key=merit, reverse=True)

    # -- changes -------------------------------------------------------------------------------------------------

    def _safe_without(self, voter: VoterId) -> bool:
        """Whether a majority of the other voters responds right now. One that died a second ago must not count."""
        left = [v for v in self.config.voters if v != voter]
        return bool(left) and sum(map(self._responds, left)) >= majority(len(left))

    def _is_dispensable(self) -> bool:
        """Whether only this leader leaves, and the other voters could elect its successor."""
        others = sum(self._dead_for(voter) <= self._round_allowed(voter) for voter in self.staying)
        return self.leaving == [self.me] and others >= majority(len(self.config.voters))

    def _hand_over(self, why: str, *, to_spot: bool = True) -> VoterChange | None:
        heirs = [
            self.known[v]
            for v in self.staying
            if v != self.me and self._alive(v) and self._responds(v) and self.seen[v].gap <= LEARNER_GAP
            if to_spot or v not in self.spot_voters
        ]
        if not heirs:
            return None

        def merit(m: GossipedMember) -> tuple[int, ...]:
            seen = self.seen[m.voter]
            return (m.dialable, not seen.is_impaired, m.priority, not m.spot, not seen.is_far, -m.started_ms)

        best = max(heirs, key=merit)
        return VoterChange(self.config, f"{node_of(self.me)} {why}, so {node_of(best.voter)} is to lead", best.voter)

    def _demote_surplus(self, optional: list[VoterId], why: str) -> VoterChange | None:
        """Makes an even number of voters odd by demoting one of `optional`, unless another voter can be added."""
        if len(self.staying) % 2 or len(self.staying) <= self.reachable or not optional:
            return None

        def merit(voter: VoterId) -> tuple[int, ...]:
            member = self.known[voter]
            return (
                self._responds(voter),
                not member.spot,
                -self.votes_at[member.site],
                voter == self.me,
                member.priority,
            )

        worst = min(optional, key=merit)
        if not self._safe_without(worst):
            return None
        return self._hand_over(why, to_spot=False) if worst == self.me else self._demote(worst, why)

    def _promote(self, learner: VoterId, why: str) -> VoterChange:
        voters, learners = self._without(learner)
        return VoterChange(Config(tuple(sorted((*voters, learner))), learners), f"{node_of(learner)} {why}")

    def _demote(self, voter: VoterId, why: str) -> VoterChange:
        voters, learners = self._without(voter)
        return VoterChange(Config(voters, tuple(sorted((*learners, voter)))), f"{node_of(voter)} {why}")

    def _remove(self, voter: VoterId, why: str) -> VoterChange:
        return VoterChange(self._without(voter), f"{node_of(voter)} {why}")

    def _without(self, voter: VoterId) -> Config:
        voters, learners = self.config
        return Config(tuple(v for v in voters if v != voter), tuple(v for v in learners if v != voter))
