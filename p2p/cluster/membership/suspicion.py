"""When a node suspects others (Lifeguard, Dadgar et al. 2017): its own health (§IV-A), and the suspicion timeout
(§IV-B), which falls logarithmically with each independent confirmation."""

from __future__ import annotations

from math import log, log10

from p2p.cluster.membership.config import MembershipConfig
from p2p.system.ids import NodeId

MOST_HELD_BACK = 8  # Lifeguard stretches a timeout by as much


class Awareness:
    """The local health of a node: Lifeguard's health multiplier.

    0 is healthy. Failed probes, missing nacks, refutations and event loop lag raise the score, which stretches the
    node's probe timeouts. From `silent` on, missing acks alone do not make the node suspect others, because the fault
    may be its own. A refused connection or a nack still does.
    """

    def __init__(self, *, highest: int, silent: int, enabled: bool = True) -> None:
        self._highest = highest
        self._silent = silent
        self._enabled = enabled
        self.score = 0

    def add(self, delta: int) -> None:
        if self._enabled:
            self.score = min(max(self.score + delta, 0), self._highest)

    def scaled(self, seconds: float) -> float:
        return seconds * (self.score + 1)

    @property
    def may_accuse(self) -> bool:
        return self.score < self._silent


def least_seconds(members: int, config: MembershipConfig) -> float:
    """The shortest suspicion among `members`: long enough for gossip to reach the suspect and come back."""
    return config.suspicion_mult * max(1.0, log10(max(members, 1))) * config.probe_interval_seconds


def remaining_share(confirmations: int, needed: int) -> float:
    """1 with no confirmation, 0 with all that are needed (memberlist's ``remainingSuspicionTime``)."""
    return 1.0 - log(confirmations + 1) / log(needed + 1) if needed else 0.0


class Suspicion:
    """One suspect's timeout. At `deadline` the suspect is declared dead, unless it has refuted."""

    __slots__ = ("_accusers", "_began", "_held_back", "_least", "_most", "_needed")

    def __init__(self, accuser: NodeId, now: float, members: int, config: MembershipConfig) -> None:
        needed = max(int(config.suspicion_mult) - 2, 0)
        if not config.lifeguard or members - 2 < needed:
            needed = 0  # too few others to confirm anything: waiting for them would only delay
        self._began = now
        self._held_back = 0
        self._needed = needed
        self._least = least_seconds(members, config)
        self._most = self._least * config.suspicion_max_mult
        self._accusers = {accuser}

    def confirm(self, accuser: NodeId) -> bool:
        """Counts a confirmation. Returns True if it shortens the timeout and should be passed on."""
        if accuser in self._accusers or self.confirmations >= self._needed:
            return False
        self._accusers.add(accuser)
        return True

    def postpone(self, seconds: float) -> None:
        """Adds the time for which this process was paused, or that a far suspect needs to refute."""
        self._began += seconds

    def hold_back(self) -> bool:
        """Whether an unhealthy node may defer the deadline again. The limit lets an overloaded node detect failures."""
        self._held_back += 1
        return self._held_back <= MOST_HELD_BACK

    @property
    def confirmations(self) -> int:
        return len(self._accusers) - 1

    @property
    def deadline(self) -> float:
        share = remaining_share(self.confirmations, self._needed)
        return self._began + max(self._least, self._least + share * (self._most - self._least))
