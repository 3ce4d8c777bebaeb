"""Dial scheduling, and racing two connection attempts."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from dataclasses import replace
from typing import Any

import pytest

from p2p.cluster.transport.dialer import Dialer, DialTiming, race
from p2p.cluster.transport.outbox import LIMITS, Outbox
from tests.support.patience import HUNG
from tests.unit.p2p.cluster.transport.endpoints import turns


class Attempts:
    """Connection attempts that the test completes."""

    def __init__(self) -> None:
        self.begun: list[asyncio.Future[str]] = []
        self.discarded: list[str] = []
        self.owned: list[asyncio.Task[str]] = []
        self.cancelled = 0
        self.stubborn = False  # succeeds even when cancelled

    async def attempt(self) -> str:
        mine: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.begun.append(mine)
        try:
            return await mine
        except asyncio.CancelledError:
            self.cancelled += 1
            if self.stubborn:
                return "too late"
            raise

    def race(self, after: float) -> asyncio.Task[str]:
        return asyncio.create_task(race(self.attempt, after, own=self.own, discard=self.discarded.append))

    def own(self, work: Coroutine[Any, Any, str]) -> asyncio.Task[str]:
        self.owned.append(asyncio.create_task(work))
        return self.owned[-1]

    async def settled(self) -> None:
        await asyncio.wait(self.owned)
        await turns()

    async def until(self, number: int) -> None:
        async with asyncio.timeout(HUNG):
            while len(self.begun) < number:
                await asyncio.sleep(0)


async def test_fast_first_attempt_starts_no_second_one() -> None:
    attempts = Attempts()
    racing = attempts.race(60)
    await attempts.until(1)
    attempts.begun[0].set_result("first")
    assert await racing == "first"
    assert len(attempts.begun) == 1


async def test_a_lost_syn_is_overtaken_by_the_second_attempt() -> None:
    attempts = Attempts()
    racing = attempts.race(0.001)
    await attempts.until(2)
    attempts.begun[1].set_result("second")
    assert await racing == "second"
    await attempts.settled()
    assert (attempts.cancelled, attempts.discarded) == (1, [])


async def test_a_first_attempt_that_wins_late_is_kept() -> None:
    attempts = Attempts()
    racing = attempts.race(0.001)
    await attempts.until(2)
    attempts.begun[0].set_result("first")
    assert await racing == "first"
    await attempts.settled()
    assert attempts.cancelled == 1


async def test_loser_that_connects_despite_cancellation_is_discarded() -> None:
    attempts = Attempts()
    attempts.stubborn = True
    racing = attempts.race(0.001)
    await attempts.until(2)
    attempts.begun[1].set_result("second")
    assert await racing == "second"
    await attempts.settled()
    assert attempts.discarded == ["too late"]


async def test_one_failure_leaves_the_other_in_the_race() -> None:
    attempts = Attempts()
    racing = attempts.race(0.001)
    await attempts.until(2)
    attempts.begun[0].set_exception(OSError("refused"))
    await turns()
    attempts.begun[1].set_result("second")
    assert await racing == "second"


async def test_refused_first_attempt_is_not_retried_immediately() -> None:
    attempts = Attempts()
    racing = attempts.race(60)
    await attempts.until(1)
    attempts.begun[0].set_exception(ConnectionRefusedError("refused"))
    with pytest.raises(ConnectionRefusedError):
        await racing
    assert len(attempts.begun) == 1


async def test_first_attempts_error_is_raised_when_both_fail() -> None:
    attempts = Attempts()
    racing = attempts.race(0.001)
    await attempts.until(2)
    attempts.begun[1].set_exception(OSError("second"))
    await turns()
    attempts.begun[0].set_exception(OSError("first"))
    with pytest.raises(OSError, match="first"):
        await racing


@pytest.mark.parametrize("steps", range(6))
async def test_cancelled_race_discards_all_connections(steps: int) -> None:
    attempts = Attempts()
    attempts.stubborn = True
    racing = attempts.race(0.001)
    await attempts.until(2)
    attempts.begun[1].set_result("second")
    await turns(steps)
    finished = racing.done()
    racing.cancel()
    await asyncio.wait({racing})
    await attempts.settled()
    if finished:
        assert racing.result() == "second"
    else:
        assert racing.cancelled()
        assert sorted(attempts.discarded) == ["second", "too late"]


# -- backoff -----------------------------------------------------------------------------------------------------------

TIMING = replace(DialTiming(), backoff_min_seconds=0.001, backoff_max_seconds=0.004, wanted_seconds=0.03)


def dialer(attempt: Callable[[], float], timing: DialTiming = TIMING) -> Dialer:
    async def begin(_: Dialer) -> float:
        return attempt()

    return Dialer(begin, Outbox(LIMITS["control"]), timing)


async def test_dialling_stops_when_nothing_is_sent() -> None:
    times = []
    loop = asyncio.get_running_loop()
    began = loop.time()
    async with asyncio.timeout(HUNG):
        await dialer(lambda: times.append(loop.time()) or 0.0).run()  # type: ignore[func-returns-value]
    assert loop.time() - began >= 0.03
    assert 1 <= len(times) <= 40  # hundreds without backoff


async def test_held_link_is_redialled_indefinitely() -> None:
    enough = asyncio.Event()
    seen = []

    def attempt() -> float:
        seen.append(1)
        if len(seen) == 30:
            enough.set()
        return 0.0

    held = dialer(attempt, replace(TIMING, wanted_seconds=0.0))
    held.held = True
    running = asyncio.create_task(held.run())
    async with asyncio.timeout(HUNG):
        await enough.wait()
    running.cancel()
    await asyncio.wait({running})


async def test_hurry_interrupts_the_backoff() -> None:
    twice = asyncio.Event()
    seen = []

    def attempt() -> float:
        seen.append(1)
        if len(seen) == 2:
            twice.set()
        return 0.0

    slow = dialer(attempt, replace(DialTiming(), backoff_min_seconds=3600.0, backoff_max_seconds=3600.0))
    running = asyncio.create_task(slow.run())
    await turns()
    slow.hurry()
    async with asyncio.timeout(HUNG):
        await twice.wait()
    running.cancel()
    await asyncio.wait({running})


async def test_queued_payloads_are_dropped_after_a_failed_attempt() -> None:
    failing = dialer(lambda: 0.0)
    failing.outbox.put(b"heartbeat")
    await failing.run()
    assert (len(failing.outbox), failing.outbox.dropped) == (0, 1)


@pytest.mark.parametrize(("stood", "most"), [(0.0, 12), (99.0, 1000)], ids=["fails", "stood"])
async def test_backoff_grows_only_while_links_fail(stood: float, most: int) -> None:
    seen: list[int] = []
    timing = replace(DialTiming(), backoff_min_seconds=0.001, backoff_max_seconds=1.0, wanted_seconds=0.5)
    await dialer(lambda: seen.append(1) or stood, timing).run()  # type: ignore[func-returns-value]
    assert len(seen) <= most
    assert (len(seen) > 20) is (stood > 0)
