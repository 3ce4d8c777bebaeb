"""Journals what only the leader can see: the use of GPUs and cores, incidents, and the time without a leader.

It samples in every iteration. It writes an entry when an incident starts or ends, and otherwise rarely.
"""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field

from coordination.errors import OutcomeUnknown, Refused
from coordination.leader.dispatcher import Dispatcher
from coordination.leader.monitoring import capacity_use
from coordination.queue import commands as c
from coordination.queue.history.intervals import MINUTE
from coordination.reads.reader import QueueReader
from coordination.scheduling.fit import WHOLE
from coordination.wording import span
from p2p.loops.base import Loop
from p2p.monitoring.history.troubles import PAUSE, CurrentTroubles

INTERVAL_SECONDS = 2.0
BUSY_MS, IDLE_MS = 30_000, 300_000  # between two entries, with and without unfinished jobs
LEAST_OUTAGE_MS = 10_000  # an ordinary election is shorter, and is no incident
MOST_MINUTES = 60  # of samples that wait for the journal
FLUSH_SECONDS = 1.0
NO_MAJORITY = "the cluster had no leader, because a majority of its voters was down or unreachable"
ALL_DOWN = (
    "the cluster was down or had no leader. The start is its last record, which may be "
    f"{span(BUSY_MS / 1000)} early, or {span(IDLE_MS / 1000)} if it had no jobs"
)
FROZEN = "the leader was frozen"


@dataclass(kw_only=True)
class _Term:
    """What this leader has not journaled yet. Times are monotonic."""

    number: int
    sampled_at: int
    journaled_at: int | None = None
    had_jobs: bool = False
    outage: c.Outage | None = None
    usage: defaultdict[int, Counter[str]] = field(default_factory=lambda: defaultdict(Counter))  # by minute


class FleetHistoryLoop(Loop):
    name = "FleetHistoryLoop"

    def __init__(
        self,
        dispatcher: Dispatcher,
        troubles: CurrentTroubles,
        *,
        follows: Callable[[], bool],
        interval_seconds: float = INTERVAL_SECONDS,
    ) -> None:
        """`follows` is whether another node is known to lead."""
        super().__init__(interval_seconds)
        self._dispatcher, self._troubles, self._follows = dispatcher, troubles, follows
        self.led_until_ms = 0  # when this process last knew the cluster to have a leader
        self._term: _Term | None = None
        self._rests_since: int | None = None  # monotonic
        dispatcher.hooks.job_waits.append(self._start_with_the_term)

    def _start_with_the_term(self) -> None:
        if self._term is None or self._term.number != self._dispatcher.terms_begun:
            self.poke()

    async def turn(self) -> None:
        try:
            if self._dispatcher.leads:
                await self._observe(is_last=False)
            elif self._follows():
                self.led_until_ms = self._dispatcher.now_ms()
        finally:
            self._rests_since = self._dispatcher.mono_ms()

    async def clean_up(self) -> None:
        self._rests_since = None  # a loop that was stopped is not frozen

    async def flush(self) -> None:
        """For a leader that stops, after this loop. The entry also dates the start of the time without a leader."""
        if self._dispatcher.leads and self._dispatcher.is_confirmed():
            with suppress(TimeoutError, Refused, OutcomeUnknown):
                async with asyncio.timeout(FLUSH_SECONDS):
                    await self._observe(is_last=True)

    async def _observe(self, *, is_last: bool) -> None:
        dispatcher = self._dispatcher
        term = await self._present_term()
        if dispatcher.is_confirmed():
            self.led_until_ms = dispatcher.now_ms()
        ongoing, gpu_jobs_wait = await dispatcher.ask_again(_from_queue)
        troubles = await self._troubles.now(ongoing)
        if not dispatcher.leads or term.number != dispatcher.terms_begun:
            return
        is_paused = any(trouble.type == PAUSE and trouble.severity != "info" for trouble in troubles)
        self._add_sample(term, capacity_use.sample(dispatcher, gpu_jobs_wait=gpu_jobs_wait, is_paused=is_paused))
        term.had_jobs |= dispatcher.state.unfinished_total > 0
        wait_ms = BUSY_MS if term.had_jobs else IDLE_MS
        is_due = term.journaled_at is None or dispatcher.mono_ms() - term.journaled_at >= wait_ms
        if is_due or is_last or term.outage is not None or _differ(ongoing, troubles):
            await self._journal(term, troubles)

    async def _present_term(self) -> _Term:
        """Notes the time without a leader that ends now, if there is one."""
        dispatcher, term = self._dispatcher, self._term
        number, now, now_ms = dispatcher.terms_begun, dispatcher.mono_ms(), dispatcher.now_ms()
        if term is not None and term.number == number:
            late_ms = 0 if self._rests_since is None else now - self._rests_since - round(self.interval_seconds * 1000)
            if late_ms >= LEAST_OUTAGE_MS:
                term.outage, term.sampled_at = term.outage or c.Outage(now_ms - late_ms, now_ms, FROZEN), now
            return term
        term = _Term(number=number, sampled_at=now)
        since_ms = max(self.led_until_ms, dispatcher.took_over_ms)
        until_ms = now_ms - round(dispatcher.led_for_seconds() * 1000)
        if until_ms - since_ms >= LEAST_OUTAGE_MS and await dispatcher.ask(lambda reader: reader.history.is_recorded()):
            term.outage = c.Outage(since_ms, until_ms, NO_MAJORITY if self.led_until_ms else ALL_DOWN)
        self._term = term
        return term

    def _add_sample(self, term: _Term, amounts: Counter[str]) -> None:
        """A sample stands for the time since the previous one, unless this loop was held up."""
        now = self._dispatcher.mono_ms()
        elapsed_ms = min(now - term.sampled_at, round(self.interval_seconds * 1000) + LEAST_OUTAGE_MS)
        term.sampled_at = now
        minute = term.usage[self._dispatcher.now_ms() // MINUTE * MINUTE]
        minute.update({counter: amount * elapsed_ms // WHOLE for counter, amount in amounts.items()})
        if len(term.usage) > MOST_MINUTES:
            del term.usage[next(iter(term.usage))]

    async def _journal(self, term: _Term, troubles: list[c.Trouble]) -> None:
        """Samples whose entry has an unknown outcome are not sent again, because they must not count twice."""
        usage = tuple((at_ms, dict(+counters)) for at_ms, counters in term.usage.items() if +counters)
        try:
            await self._dispatcher.propose(c.Observe(self._dispatcher.now_ms(), tuple(troubles), usage, term.outage))
        except (OutcomeUnknown, asyncio.CancelledError):
            term.usage.clear()
            raise
        term.usage.clear()
        term.journaled_at, term.had_jobs, term.outage = self._dispatcher.mono_ms(), False, None
        self.stats["entries"] += 1


def _from_queue(reader: QueueReader) -> tuple[list[c.Trouble], bool]:
    return reader.history.ongoing(), reader.history.has_pending_gpu_jobs()


def _differ(ongoing: list[c.Trouble], troubles: list[c.Trouble]) -> bool:
    """A higher severity waits for the next entry."""
    return {trouble.key for trouble in ongoing} != {trouble.key for trouble in troubles}
