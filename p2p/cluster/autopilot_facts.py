"""The input of the autopilot: its policy, and what gossip and the journal know about each node. Pure."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from coordination.links import SLOW_MEGABITS, megabits
from p2p.raft.election.rank import LONGEST_ROUND_TRIP_SECONDS, Timers
from p2p.system.ids import VoterId

MOST_DOUBLINGS = 5


@dataclass(frozen=True, slots=True, kw_only=True)
class AutopilotPolicy:
    """Times are in seconds. See `config.settings.ClusterSettings`."""

    target: int = 3
    standbys: int = 1
    steady: float = 10.0
    young_steady: float = 5.0
    replace_dead_after: float = 15.0
    replace_stopped_after: float = 45.0  # a node that stopped cleanly is probably restarting
    successor_wait: float = 10.0  # how long a leaving voter waits for a successor that is catching up
    move_after: float = 60.0  # how long a node must have been alive to take over the vote of a spot node
    contact_seconds: float = 5.0  # a learner that has been silent for longer is out of contact
    # A learner is promoted when its last round of replication took less than the election timeout. In an idle cluster
    # a round lasts one heartbeat, so this must be the timeout of the profile in use.
    round_seconds: float = Timers().election

    def round_allowed(self, member: GossipedMember | None) -> float:
        """`round_seconds` plus two round trips: a round may begin while the previous batch is still in flight."""
        round_trip = member.round_trip_seconds if member is not None else None
        return self.round_seconds + 2 * min(round_trip or 0.0, LONGEST_ROUND_TRIP_SECONDS)

    def settled(self, member: GossipedMember) -> bool:
        """Whether a healthy spot node's vote may move to this member."""
        return member.has_lasted(max(self.move_after, self.steady))

    def absence_allowed(self, member: GossipedMember | None) -> float:
        """How long a voter may be absent before it is replaced."""
        restarting = member is not None and member.stopped and not member.spot
        return self.replace_stopped_after if restarting else self.replace_dead_after


class GossipedMember(NamedTuple):
    """A member as gossip knows it. `alive_for` is 0 while it is not alive, `dead_for` while it is."""

    voter: VoterId
    alive_for: float
    dead_for: float
    dialable: bool
    wish: bool | None  # True: asks to vote; False: never votes
    priority: int
    site: str  # see `p2p.cluster.sites`
    started_together: bool = False
    spot: bool = False
    leaving_for: float | None = None  # None unless it has announced that it leaves permanently
    is_saving: bool = False  # it is leaving, and its jobs are saving for the last time; known only of the leader
    stopped: bool = False  # it shut down cleanly
    outages: int = 0  # how often it was declared dead in the last hour
    started_ms: int = 0  # the start of its process
    round_trip_seconds: float | None = None  # from the leader, which is near the majority
    rate: float | None = None  # bytes per second, in the slower direction of its connection

    @property
    def leaving(self) -> bool:
        return self.leaving_for is not None

    def has_lasted(self, seconds: float) -> bool:
        """Each recent outage doubles the wait, so a flapping node takes a vote less and less often."""
        return self.alive_for >= seconds * (1 << min(self.outages, MOST_DOUBLINGS))

    @property
    def is_slow(self) -> bool:
        return self.rate is not None and megabits(self.rate) < SLOW_MEGABITS


class Follower(NamedTuple):
    """A voter or learner as the leader knows it."""

    voter: VoterId
    gap: int  # entries it lacks
    contact_age: float
    round_seconds: float
    regressed: bool
    ready: bool = True  # it has responded to this leader and could lead
    is_far: bool = False  # as a leader, it would be much farther from a majority than another voter
    is_impaired: bool = False  # it is short of disk space, or far behind in applying the journal
