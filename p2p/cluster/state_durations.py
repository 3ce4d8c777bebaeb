"""For how long each member has been alive, absent or leaving, as this node saw it. The autopilot's waits use this."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field

from p2p.cluster import autopilot_facts
from p2p.cluster.membership.member import Member, State
from p2p.system.ids import VoterId, voter_id

OUTAGE_MEMORY_SECONDS = 3600.0


@dataclass(slots=True)
class _History:
    alive: bool
    since: float
    leaving_since: float | None = None
    outages: list[float] = field(default_factory=list)  # when it was declared dead


class StateDurations:
    """By node and disk: a node that comes back with another disk starts a new history."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._histories: dict[VoterId, _History] = {}

    def changed(self, member: Member) -> None:
        """Records a change of state. An absence counts from the first suspicion."""
        history, now, alive = self._history(member), self._clock(), member.state is State.ALIVE
        if alive or history.alive:
            history.alive, history.since = alive, now
        if member.state is State.DEAD:
            history.outages = [*history.outages[-autopilot_facts.MOST_DOUBLINGS :], now]

    def seconds(self, member: Member) -> tuple[float, float]:
        """(alive for, dead for); one of them is 0. A member that is suspect counts as dead."""
        since = self._history(member).since
        seconds = self._clock() - since
        return (seconds, 0.0) if member.state is State.ALIVE else (0.0, seconds)

    def facts(self, member: Member, site: str = "") -> autopilot_facts.GossipedMember:
        """The member as the autopilot sees it. A departure counts from the first call that finds it announced."""
        history, meta, now = self._history(member), member.meta, self._clock()
        if not is_leaving(member):
            history.leaving_since = None
        elif history.leaving_since is None:
            history.leaving_since = now
        wish, priority = meta.get("voter"), meta.get("priority")
        return autopilot_facts.GossipedMember(
            voter_id(member.node, member.disk),
            *self.seconds(member),
            dialable=member.address is not None,
            wish=wish if isinstance(wish, bool) else None,
            priority=priority if type(priority) is int else 0,
            site=site,
            spot=meta.get("spot") is True,
            leaving_for=None if history.leaving_since is None else now - history.leaving_since,
            stopped=member.state is State.LEFT,
            outages=sum(now - at < OUTAGE_MEMORY_SECONDS for at in history.outages),
            started_ms=member.started_ms,
        )

    def keep_only(self, members: Iterable[Member]) -> None:
        known = {voter_id(member.node, member.disk) for member in members}
        self._histories = {voter: history for voter, history in self._histories.items() if voter in known}

    def _history(self, member: Member) -> _History:
        voter = voter_id(member.node, member.disk)
        if voter not in self._histories:
            self._histories[voter] = _History(member.state is State.ALIVE, self._clock())
        return self._histories[voter]


def is_leaving(member: Member | None) -> bool:
    """Whether the member has announced that it leaves the cluster permanently. Its copies of files do not count."""
    return member is not None and member.meta.get("leaving") is True
