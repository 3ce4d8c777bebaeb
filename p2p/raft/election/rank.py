"""The order in which voters campaign, and the election timers in seconds.

Instead of Raft's random timeouts, voters use a fixed timeout plus a delay per rank. Split votes are then rare, and the
preferred voter campaigns first. An outdated rank costs one delay and never affects safety.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace

from p2p.system.ids import VoterId, node_of

SITE_SECONDS = 0.005  # a longer round trip passes through an uplink, which can fill up
REGION_SECONDS = 0.05  # up to this round trip, the default timers outlast a lost packet
LONGEST_ROUND_TRIP_SECONDS = 0.6  # of a satellite link; timers grow no further
# A full uplink drops packets, and each retransmission waits in its queue again.
FAR_QUEUE_FACTOR = 5.0
FAR_LONGEST_ELECTION_SECONDS = 15.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Timers:
    """The defaults suit one region, and `across` lengthens them for voters that are far apart."""

    heartbeat: float = 0.1
    resting_heartbeat: float = 0.2  # while idle, if all followers respond within `at_once`
    at_once: float = 0.05
    election: float = 0.6  # E: six lost heartbeats, or three at rest
    longest_election: float = 5.0  # the limit for E, which grows to `slow_factor` times the p99 response time
    slow_factor: float = 3.0
    queue_factor: float = 3.0  # between sites, E is also this many times the majority's latest response time
    guard: float = 0.03  # a candidate waits a little longer than E, so that the others' leases have run out
    jitter: float = 0.05
    rank_delay: float = 0.15
    round_timeout: float = 0.3
    backoff: float = 1.5
    longest_backoff: float = 3.0
    disk_stall: float = 1.0  # an fsync that takes longer makes a leader step down
    late_timer: float = 0.05  # a timer this late means that the process was paused (as in Lifeguard)
    retransmit: float = 0.6
    offer_again: float = 2.0
    preempt_steady: float = 30.0  # a preferred voter must be healthy this long; doubles with each change
    preempt_longest: float = 600.0
    preempt_since_change: float = 60.0
    room_steady: float = 10.0  # the successor of a leader without disk space must have had room this long; doubles too
    room_longest: float = 120.0

    def across(self, round_trip_seconds: float) -> Timers:
        """The timers for this distance. None of them gets shorter.

        TCP resends after a round trip plus 200 ms, and then after twice that, so E outlasts two losses in a row.
        Heartbeats stay frequent, because each one lets TCP notice that an earlier one was lost.
        """
        if round_trip_seconds < REGION_SECONDS:
            return self
        round_trip = min(round_trip_seconds, LONGEST_ROUND_TRIP_SECONDS)
        election = max(self.election, WAN.election, 8 * round_trip)
        return replace(
            self,
            election=election,
            longest_election=max(self.longest_election, FAR_LONGEST_ELECTION_SECONDS),
            queue_factor=max(self.queue_factor, FAR_QUEUE_FACTOR),
            rank_delay=max(self.rank_delay, 2 * round_trip),  # for a pre-vote and a vote
            round_timeout=max(self.round_timeout, election / 2),
        )


WAN = Timers(
    heartbeat=0.3,
    resting_heartbeat=0.6,
    at_once=0.3,
    election=2.0,
    rank_delay=0.5,
    round_timeout=1.0,
    retransmit=2.0,
)


def order(priority: int, voter: VoterId) -> tuple[int, str]:
    """The sort key of the bully algorithm: the highest priority wins, then the highest node id."""
    return (priority, node_of(voter))


def rank(me: VoterId, heirs: Sequence[VoterId], voters: Sequence[VoterId]) -> int:
    """The number of voters that campaign first: by the last leader's successor list (`heirs`), or else by node id."""
    if heirs:
        return heirs.index(me) if me in heirs else len(heirs)
    higher = sorted(voters, key=node_of, reverse=True)
    return higher.index(me) if me in higher else len(higher)
