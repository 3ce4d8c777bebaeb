"""Has workers measure the routes that placement wants (`coordination.scheduling.routes`). Belongs to one term.

The leader may be unable to connect to a worker, so the response to its claim *summons* it. The worker then opens a
listener, and polls `next_probes` until it is no longer needed. Its side is `p2p.worker.gangs.route_checks`.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from coordination.scheduling.planner import Planner

POLL_SECONDS = 2.0
SILENT_MS = 7_000  # without a poll, after which gangs avoid a worker until it polls
RESEND_MS = 10_000  # without a result
IDLE_MS = 30_000  # after which a worker closes its listener
AT_ONCE = 64  # targets that one worker probes concurrently
MOST_ADDRESSES = 6
LONGEST_PROBLEM = 200


class ProbeListener(NamedTuple):
    """Where a worker answers probes. It proves with `key` that it is the one that has answered."""

    port: int
    key: bytes
    addresses: tuple[str, ...]  # the preferred first


class RouteProbe(NamedTuple):
    node: str
    listener: ProbeListener


class ProbeResult(NamedTuple):
    node: str
    addresses: tuple[str, ...]  # those that worked
    problem: str = ""


@dataclass(slots=True)
class _Session:
    listener: ProbeListener
    polled_ms: int
    needed_ms: int
    sent_ms: dict[str, int] = field(default_factory=dict)  # by target, until there is a result
    changed: asyncio.Event = field(default_factory=asyncio.Event)


class RouteCheckScheduler:
    def __init__(
        self,
        planner: Planner,
        mono_ms: Callable[[], int],
        *,
        nudge: Callable[[str], None],
        reconsider: Callable[[str], None],
    ) -> None:
        """`nudge` ends a worker's claim, and `reconsider` requests a round for a worker."""
        self._planner, self._routes, self._mono_ms = planner, planner.gangs.routes, mono_ms
        self._nudge, self._reconsider = nudge, reconsider
        self.summoned: set[str] = set()  # until a response has told them
        self._awaited: dict[str, int] = {}  # summoned workers that have not polled, and since when
        self._sessions: dict[str, _Session] = {}

    def take_summons(self, worker: str) -> bool:
        was_summoned = worker in self.summoned
        self.summoned.discard(worker)
        return was_summoned

    def addresses_of(self, worker: str) -> set[str]:
        """Where a worker answers probes now."""
        return set(self._sessions[worker].listener.addresses) if worker in self._sessions else set()

    def dispatch(self) -> None:
        """Involves both ends of every wanted route."""
        routes, now = self._routes, self._mono_ms()
        routes.has_requests = False
        for worker in routes.silent.union(routes.wanted, *routes.wanted.values()):
            if (session := self._sessions.get(worker)) is not None:
                session.needed_ms = now
                if worker in routes.wanted:
                    session.changed.set()
            elif worker not in self._awaited:
                self._awaited[worker] = now
                self.summoned.add(worker)
                self._nudge(worker)

    def tick(self) -> None:
        """Runs about once a second, after `Gangs.review`."""
        routes, oldest = self._routes, self._mono_ms() - SILENT_MS
        for worker in [worker for worker, session in self._sessions.items() if session.polled_ms < oldest]:
            del self._sessions[worker]
        for worker in [worker for worker, since in self._awaited.items() if since < oldest]:
            del self._awaited[worker]
            self.summoned.discard(worker)
            routes.set_silent(worker, worker in routes.measurable and bool(self._planner.gangs.waits))
        self._planner.note_routes()
        self.dispatch()

    # -- the calls of workers ------------------------------------------------------------------------------------------

    async def next_probes(self, worker: str, listener: ProbeListener) -> list[RouteProbe] | None:
        """Waits briefly for routes that this worker is to measure. Returns None if it may close its listener."""
        if worker not in self._routes.measurable:
            return None
        session = self._session_of(worker, listener._replace(addresses=listener.addresses[:MOST_ADDRESSES]))
        session.changed.clear()
        if probes := self._take_probes(worker, session):
            return probes
        if self._mono_ms() - session.needed_ms > IDLE_MS:
            del self._sessions[worker]
            return None
        with suppress(TimeoutError):
            async with asyncio.timeout(POLL_SECONDS):
                await session.changed.wait()
        return self._take_probes(worker, session)

    async def report(self, worker: str, results: list[ProbeResult]) -> None:
        now, session = self._mono_ms(), self._sessions.get(worker)
        for target, addresses, problem in results:
            self._routes.record(worker, target, addresses[:MOST_ADDRESSES], problem[:LONGEST_PROBLEM], now)
            if session is not None:
                session.sent_ms.pop(target, None)
        if session is not None and len(self._routes.wanted.get(worker, ())) > len(session.sent_ms):
            session.changed.set()
        self._planner.note_routes()
        self._reconsider(worker)

    def _session_of(self, worker: str, listener: ProbeListener) -> _Session:
        now, session = self._mono_ms(), self._sessions.get(worker)
        if session is None or session.listener != listener:
            session = self._sessions[worker] = _Session(listener, now, now)
            self._awaited.pop(worker, None)
            self.summoned.discard(worker)
            self._routes.set_silent(worker, False)
            for source, targets in self._routes.wanted.items():
                if worker in targets and source in self._sessions:
                    self._sessions[source].changed.set()
        session.polled_ms = now
        return session

    def _take_probes(self, worker: str, session: _Session) -> list[RouteProbe]:
        now = self._mono_ms()
        sent = session.sent_ms = {target: at for target, at in session.sent_ms.items() if now - at < RESEND_MS}
        due = (target for target in self._routes.wanted.get(worker, ()) if target in self._sessions)
        targets = list(islice((target for target in due if target not in sent), AT_ONCE - len(sent)))
        sent.update(dict.fromkeys(targets, now))
        return [self._probe(worker, target) for target in targets]

    def _probe(self, worker: str, target: str) -> RouteProbe:
        """Addresses that have worked come first, so that the probe does not wait for a dead one again."""
        listener, route = self._sessions[target].listener, self._routes.working.get(worker, {}).get(target)
        addresses = sorted(listener.addresses, key=lambda address: route is None or address not in route.addresses)
        return RouteProbe(target, listener._replace(addresses=tuple(addresses)))
