"""A simulated provider, and the machines that really exist there. Times are in milliseconds."""

from __future__ import annotations

import heapq
from dataclasses import dataclass, field

from coordination.pools.records import Listed, Presence


class Violation(AssertionError):
    pass


class Agenda:
    """The simulated clock, and what is going to happen."""

    def __init__(self):
        self.now, self._events, self._count = 1_000_000_000, [], 0

    def after(self, delay, action):
        self._count += 1
        heapq.heappush(self._events, (self.now + delay, self._count, action))

    def advance(self, by):
        until = self.now + by
        while self._events and self._events[0][0] <= until:
            self.now, _, action = heapq.heappop(self._events)
            action()
        self.now = until

    def __bool__(self):
        return bool(self._events)


@dataclass
class Host:
    pool: str
    cpus: int
    presence: Presence = Presence.QUEUED
    in_contact: bool = False
    had_notice: bool = False
    drained: bool = False
    has_only_copy: bool = False  # of some job's output
    jobs: list = field(default_factory=list)


class Cloud:
    """`chance(kind)` says whether a fault of that kind occurs now. A call ends with `respond(result)`."""

    def __init__(self, agenda, rng, chance, foreign):
        self._agenda, self._rng, self._chance = agenda, rng, chance
        self.foreign = foreign  # listed for every pool, as a careless script would
        self.hosts: dict[str, Host] = {}
        self.appearing: dict[str, str] = {}  # accepted, but not listed yet; with their pools
        self.requested: set[str] = set()
        self.broke_its_limits = False  # a machine has appeared later than the leader assumes

    def count(self, pool):
        return sum(host.pool == pool for host in self.hosts.values()) + sum(
            name == pool for name in self.appearing.values()
        )

    def up(self, pool, name, respond):
        if name in self.requested:
            raise Violation(f"{name} was requested twice")
        self.requested.add(name)
        limit = round(pool.up_seconds * 1000)
        takes = self._rng.randrange(limit) if self._chance("slow") else self._rng.randrange(2_000)
        if self._chance("up fails"):
            self._agenda.after(takes, lambda: respond("out of stock"))
            return
        lag = self._rng.randrange(min(30_000, round(pool.join_seconds * 1000))) if self._chance("slow") else 0
        if self._chance("very late"):
            lag, self.broke_its_limits = limit + 120_000, True
        self.appearing[name] = pool.name
        self._agenda.after(takes + lag, lambda: self._appear(pool, name))
        if self._chance("response lost"):
            self._agenda.after(self._rng.choice((takes, limit)), lambda: respond("the connection was reset"))
        else:
            self._agenda.after(takes, lambda: respond(""))

    def down(self, name, respond):
        if name in self.foreign:
            raise Violation(f"{name} belongs to someone else, and was deleted")
        takes = self._delay()
        if name in self.hosts and not self._chance("down fails"):
            self._agenda.after(takes + self._delay(), lambda: self.hosts.pop(name, None))
        self._agenda.after(takes, lambda: respond(None))

    def list(self, pool, respond):
        """The response may be old when it arrives."""

        def read():
            found = {name: Listed(host.presence) for name, host in self.hosts.items() if host.pool == pool.name}
            result = None if self._chance("list fails") else found | dict.fromkeys(self.foreign, Listed())
            self._agenda.after(self._delay(), lambda: respond(result))

        self._agenda.after(self._delay(), read)

    def reclaim(self, name):
        host = self.hosts[name]
        host.had_notice = host.in_contact and self._rng.random() < 0.5
        self._agenda.after(10_000 if host.had_notice else 0, lambda: self._end(name))

    def _delay(self):
        return self._rng.randrange(40_000) if self._chance("slow") else self._rng.randrange(1_000)

    def _appear(self, pool, name):
        del self.appearing[name]
        host = self.hosts[name] = Host(pool.name, int(pool.resources.cpus))
        queued = 0 if pool.provider == "command" else self._delay() * 3
        self._agenda.after(queued, lambda: self._boot(name, host))

    def _boot(self, name, host):
        if host.presence is Presence.ENDED:
            return
        host.presence = Presence.RUNNING
        if self._chance("crashes"):
            self._agenda.after(self._delay(), lambda: self._end(name))
        elif not self._chance("never joins"):
            self._agenda.after(self._delay(), lambda: setattr(host, "in_contact", host.presence is Presence.RUNNING))

    def _end(self, name):
        if name in self.hosts:
            self.hosts[name].presence, self.hosts[name].in_contact = Presence.ENDED, False
            if self._rng.random() < 0.5:
                del self.hosts[name]
