"""Which voters are near a majority, and when a far leader hands over to one. Pure; all times are in seconds.

A write waits for the farthest voter of the nearest majority, so that round trip is a voter's *distance*. Distances
choose only a timer or a successor. They may be wrong, stale or missing.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from coordination.backoff import doubled
from p2p.raft.quorum import majority
from p2p.system.ids import VoterId, node_of

LEAST_GAIN_SECONDS = 0.05
LEAST_FACTOR = 2.0
LASTING_SECONDS = 30.0  # doubles with each recent move away from this node
LONGEST_LASTING_SECONDS = 3_600.0
MOVE_MEMORY_SECONDS = 6 * 3_600.0


def is_much_farther(seconds: float, than: float) -> bool:
    return seconds >= than + LEAST_GAIN_SECONDS and seconds >= than * LEAST_FACTOR


def far_among(distances: Mapping[VoterId, float | None]) -> set[VoterId]:
    """Those that are known to be much farther than the nearest. Smaller differences change no order."""
    known = {voter: seconds for voter, seconds in distances.items() if seconds is not None}
    nearest = min(known.values(), default=0.0)
    return {voter for voter, seconds in known.items() if is_much_farther(seconds, nearest)}


@dataclass(frozen=True, slots=True)
class Distances:
    """The known round trips between some nodes at one moment."""

    round_trips: Mapping[tuple[VoterId, VoterId], float | None]

    @classmethod
    def among(cls, voters: Collection[VoterId], round_trip: Callable[[str, str], float | None]) -> Distances:
        return cls({(a, b): round_trip(node_of(a), node_of(b)) for a in voters for b in voters if a != b})

    def between(self, a: VoterId, b: VoterId) -> float | None:
        return 0.0 if a == b else self.round_trips.get((a, b))

    def to_majority(self, voter: VoterId, available: Iterable[VoterId], voter_count: int) -> float | None:
        """The voter's distance if only the `available` voters respond. None if too little is known."""
        known = self._sorted(voter, available)
        needed = majority(voter_count)
        return known[needed - 1] if len(known) >= needed else None

    def after_one_failure(self, voter: VoterId, voters: Collection[VoterId]) -> float:
        """The voter's distance once its nearest neighbour has failed, as far as it is known."""
        if not voters:
            return 0.0
        return max(self._sorted(voter, voters)[: majority(len(voters)) + 1], default=0.0)

    def far_successors(self, leader: VoterId, voters: Collection[VoterId]) -> set[VoterId]:
        """The voters that would be far leaders while `leader` is absent, or else once it has returned."""
        others = [voter for voter in voters if voter != leader]
        far = far_among({voter: self.to_majority(voter, others, len(voters)) for voter in others})
        near = [voter for voter in others if voter not in far]
        return far | far_among({voter: self.to_majority(voter, voters, len(voters)) for voter in near})

    def _sorted(self, voter: VoterId, others: Iterable[VoterId]) -> list[float]:
        round_trips = (self.between(voter, other) for other in others)
        return sorted(seconds for seconds in round_trips if seconds is not None)


class Move(NamedTuple):
    to: VoterId
    why: str


@dataclass(slots=True)
class FarLeader:
    """Decides when this node, while it leads, hands over to a voter that has been much nearer for a while."""

    _nearer_since: dict[VoterId, float] = field(default_factory=dict)
    _moved_at: list[float] = field(default_factory=list)
    _chosen_among: tuple[VoterId, ...] = ()  # the voters when a transfer made this node the leader
    _chosen_distance: float | None = None  # the first that was known in this term

    def begin_term(self, voters: tuple[VoterId, ...], *, transferred: bool) -> None:
        """A transfer may be an operator's choice. It holds until this node is much farther or the voters change."""
        self._nearer_since = {}
        self._chosen_among = voters if transferred else ()
        self._chosen_distance = None

    def consider(
        self, own: float | None, rivals: Mapping[VoterId, float | None], voters: tuple[VoterId, ...], now: float
    ) -> Move | None:
        """Called regularly with this leader's distance, and those of the voters that could take over."""
        if own is None or self._choice_holds(own, voters):
            self._nearer_since = {}
            return None
        known = {voter: seconds for voter, seconds in rivals.items() if seconds is not None}
        nearer = [voter for voter in known if is_much_farther(own, known[voter])]
        self._nearer_since = {voter: self._nearer_since.get(voter, now) for voter in nearer}
        far = far_among(known)
        due = [voter for voter in nearer if voter not in far and now - self._nearer_since[voter] >= self._wait(now)]
        if not due:
            return None
        best = min(due, key=known.__getitem__)
        figures = f"a round trip of {known[best] * 1000:.0f} ms instead of {own * 1000:.0f} ms"
        return Move(best, f"{node_of(best)} is nearer to the majority ({figures})")

    def note_move(self, now: float) -> None:
        """A transfer that fails counts too, because writes wait during each one."""
        self._moved_at = [*self._recent_moves(now), now]
        self._nearer_since = {}

    def _choice_holds(self, own: float, voters: tuple[VoterId, ...]) -> bool:
        if self._chosen_distance is None:
            self._chosen_distance = own
        return voters == self._chosen_among and not is_much_farther(own, self._chosen_distance)

    def _wait(self, now: float) -> float:
        return doubled(LASTING_SECONDS, len(self._recent_moves(now)) + 1, LONGEST_LASTING_SECONDS)

    def _recent_moves(self, now: float) -> list[float]:
        return [at for at in self._moved_at if now - at < MOVE_MEMORY_SECONDS]
