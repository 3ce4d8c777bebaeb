"""Decides when a node is dialled and redialled.

A lost SYN costs a second, so a second attempt starts after 300 ms and the faster one wins.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Coroutine
from dataclasses import dataclass
from functools import partial
from typing import Any, TypeVar

from p2p.cluster.transport.link import PeerLink
from p2p.cluster.transport.outbox import Outbox
from p2p.system.tasks import wait_for_event

T = TypeVar("T")


@dataclass(frozen=True, slots=True, kw_only=True)
class DialTiming:
    """Link timeouts and intervals. Tests shorten them."""

    second_attempt_seconds: float = 0.3
    connect_seconds: float = 2.0  # both attempts, to the end of the HTTP upgrade
    hello_seconds: float = 3.0  # longer than `proof_seconds`: a hello may have to wait for that
    far_extra_seconds: float = 13.0  # added for a far peer, whose packets may wait for seconds in a full uplink
    backoff_min_seconds: float = 0.05
    backoff_max_seconds: float = 1.0
    wanted_seconds: float = 5.0  # dialling continues for this long after the last send
    steady_seconds: float = 1.0  # a link that lasted this long resets the backoff
    idle_seconds: float = 60.0  # a link that is not held is closed after this long without a payload
    ping_seconds: float = 10.0  # tests idle links and keeps NAT mappings alive
    proof_seconds: float = 1.0  # how long a link may take to prove that its voter is still alive
    close_seconds: float = 0.5
    log_every_seconds: float = 10.0  # the same refusal is logged once in this time


class Dialer:
    """Keeps one link open while it is wanted.

    `attempt` dials, runs the link and returns how many seconds it was open. Payloads wait in `outbox` meanwhile, and
    are dropped if the attempt fails.
    """

    def __init__(self, attempt: Callable[[Dialer], Awaitable[float]], outbox: Outbox, timing: DialTiming) -> None:
        self._attempt = attempt
        self._timing = timing
        self._now = asyncio.get_running_loop().time
        self._hurry = asyncio.Event()
        self.outbox = outbox
        self.link: PeerLink | None = None  # the open one
        self.task: asyncio.Task[None] | None = None
        self.held = False
        self.wanted_at = self._now()

    def want(self) -> None:
        self.wanted_at = self._now()

    def hurry(self) -> None:
        """Skips the backoff, because the peer has just opened a link itself."""
        self._hurry.set()

    def end(self) -> None:
        if self.task is not None:
            self.task.cancel()

    async def run(self) -> None:
        timing = self._timing
        backoff = timing.backoff_min_seconds
        while True:
            self._hurry.clear()
            began = self._now()
            stood = await self._attempt(self)
            self.outbox.clear()
            if stood >= timing.steady_seconds:
                backoff = timing.backoff_min_seconds
            # Count from the start of the attempt, so that a timeout does not add to the backoff.
            jitter = random.uniform(0.5, 1.0)  # noqa: S311  (spreads load, guards nothing)
            waited = self._now() - began
            await wait_for_event(self._hurry, max(backoff * jitter - waited, timing.backoff_min_seconds * jitter))
            if not self.held and self._now() - self.wanted_at > timing.wanted_seconds:
                return
            backoff = min(backoff * 2, timing.backoff_max_seconds)


async def race(
    attempt: Callable[[], Coroutine[Any, Any, T]],
    after: float,
    *,
    own: Callable[[Coroutine[Any, Any, T]], asyncio.Task[T]],
    discard: Callable[[T], None],
) -> T:
    """Returns the first success of two attempts, the second starting `after` seconds later, or raises the first error.

    `own` creates and owns the tasks. The loser is cancelled but not awaited, and `discard` gets a late result.
    """
    racers = [own(attempt())]
    won: asyncio.Task[T] | None = None
    try:
        await asyncio.wait(racers, timeout=after)
        if not racers[0].done():
            racers.append(own(attempt()))
        waiting = set(racers)
        while waiting and won is None:
            done, waiting = await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            won = next((racer for racer in racers if racer in done and racer.exception() is None), None)
        return (won or racers[0]).result()
    finally:
        # Nothing is awaited from here on: a cancellation between the success and the return would lose the result.
        for racer in racers:
            if racer is not won:
                racer.cancel()
                racer.add_done_callback(partial(_leave, discard))


def _leave(discard: Callable[[T], None], racer: asyncio.Task[T]) -> None:
    if not racer.cancelled() and racer.exception() is None:
        discard(racer.result())
