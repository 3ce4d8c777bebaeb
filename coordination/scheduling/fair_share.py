"""Fair share between groups of jobs and between the users of a group, and minimum shares (floors) for kinds. Pure.

A group's usage is the fraction of the cluster that its running jobs hold (of their dominant resource; Ghodsi et al.,
NSDI 2011), plus an exponential average of its past usage with half-life `half_life_ms`. Past usage matters when only
one job can run at a time, because no group holds anything when that slot becomes free. The group with the lowest
weighted usage goes first, so a group with no usage is never passed over.

A user's usage is measured in the same way, separately in each group. It decides between jobs of equal priority. While a
group has had only one user, the group's usage stands for that user's, so that a single user costs no extra work.

A kind whose share of all usage is below its floor goes before the other kinds of its group, regardless of priority. An
endless stream of urgent work therefore cannot starve it.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, replace

HALF_LIFE_MS = 600_000
FLOOR = 0.05


@dataclass(slots=True)
class _Use:
    now: float = 0.0  # held at this moment
    lately: float = 0.0
    at: int = 0

    def upto(self, now: int, half_life_ms: float) -> float:
        """Advances the average to `now`, and returns the current plus the average usage."""
        if now > self.at:
            kept = 0.5 ** ((now - self.at) / half_life_ms)
            self.lately = self.lately * kept + self.now * (1 - kept)
            self.at = now
        return self.now + self.lately

    def seen_at(self, now: int, half_life_ms: float) -> float:
        """Like `upto`, but changes nothing. Equal histories then give equal values, however often they are read."""
        kept: float = 0.5 ** (max(now - self.at, 0) / half_life_ms)
        return self.now + self.lately * kept + self.now * (1 - kept)


class FairShares:
    """Usage by group and by kind, as fractions of the cluster. `weights` default to 1, and `floors` to FLOOR."""

    def __init__(
        self,
        weights: Mapping[str, float] | None = None,
        floors: Mapping[str, float] | None = None,
        half_life_ms: int = HALF_LIFE_MS,
    ) -> None:
        self.weights, self.floors, self._half_life_ms = dict(weights or {}), dict(floors or {}), half_life_ms
        self._groups: defaultdict[str, _Use] = defaultdict(_Use)
        self._kinds: defaultdict[str, _Use] = defaultdict(_Use)
        self._all = _Use()
        self._only_user: dict[str, str] = {}  # of the groups that have had one user
        self._users: dict[str, defaultdict[str, _Use]] = {}  # of the groups that have had several

    def add(self, group: str, kind: str, part: float, now: int, user: str = "") -> None:
        """Adds a job's fraction of the cluster to its group, kind and user. A negative `part` releases it."""
        uses: tuple[_Use, ...] = (self._groups[group], self._kinds[kind], self._all)
        if self._only_user.get(group) != user:
            uses += self._own_use(group, user)
        for use in uses:
            if now > use.at:
                use.upto(now, self._half_life_ms)
            total = use.now + part
            use.now = total if total > 0.0 else 0.0

    def _own_use(self, group: str, user: str) -> tuple[_Use, ...]:
        """The user's record in a group with several users. There is none for the first user of a group."""
        if group not in self._users:
            first = self._only_user.pop(group, None)
            if first is None:
                self._only_user[group] = user
                return ()
            self._users[group] = defaultdict(_Use, {first: replace(self._groups[group])})
        return (self._users[group][user],)

    def of_user(self, group: str, user: str, now: int, of_group: float) -> float:
        """The user's part of `of_group`, which is the result of that method."""
        if self._only_user.get(group) == user:
            return of_group
        users = self._users.get(group)
        if users is None or user not in users:
            return 0.0
        return users[user].seen_at(now, self._half_life_ms) / max(self.weights.get(group, 1.0), 1e-9)

    def part_of_user(self, group: str, user: str, now: int) -> float | None:
        """A user's fraction of the group's usage, for display. None if no other user has any usage there."""
        total = self.of_group(group, now)
        if total <= 0.0 or self._only_user.get(group) == user:
            return None
        return min(self.of_user(group, user, now, total) / total, 1.0)

    def of_group(self, group: str, now: int, less: float = 0.0) -> float:
        """The usage of a group, minus `less`, divided by its weight."""
        use = self._groups.get(group)
        if use is None:
            return 0.0
        return (use.upto(now, self._half_life_ms) - less) / max(self.weights.get(group, 1.0), 1e-9)

    def has_had(self, group: str) -> bool:
        """Whether the group has any current or recent usage."""
        use = self._groups.get(group)
        return use is not None and (use.now > 0.0 or use.lately > 0.0)

    def kinds_below_floor(self, kinds: set[str], now: int) -> set[str]:
        """The kinds that are below their floor, among `kinds` and all kinds with any usage."""
        uses = {kind: use.upto(now, self._half_life_ms) for kind, use in self._kinds.items()}
        total = sum(uses.values())
        return {kind for kind in kinds | uses.keys() if uses.get(kind, 0.0) < self.floors.get(kind, FLOOR) * total}

    def part_of(self, group: str, now: int) -> float | None:
        """A group's fraction of all usage, for display. None if no other group has any usage."""
        total, use = self._all.upto(now, self._half_life_ms), self._groups.get(group)
        if total <= 0.0 or (use is not None and len(self._groups) == 1):
            return None
        return min(use.upto(now, self._half_life_ms) / total, 1.0) if use is not None else 0.0

    def forget_idle(self, now: int) -> None:
        """Drops groups, users and kinds that have long been idle, because clients can create any number of names."""
        for uses in (self._groups, self._kinds):
            for name in [name for name, use in uses.items() if use.upto(now, self._half_life_ms) < 1e-6]:
                del uses[name]
        self._only_user = {group: user for group, user in self._only_user.items() if group in self._groups}
        for group, users in list(self._users.items()):
            for user in [user for user, use in users.items() if use.seen_at(now, self._half_life_ms) < 1e-6]:
                del users[user]
            if len(users) <= 1 or group not in self._groups:
                del self._users[group]
                if users and group in self._groups:
                    (self._only_user[group],) = users
