"""Delivers notices to one receiver in order, with retries.

A notice is tried at least once, and retried with jittered exponential backoff (or the receiver's Retry-After) until it
is `give_up_seconds` old. It is then postponed so that other notices can be tried. One postponed notice is retried every
1 to 10 minutes until the receiver responds. An outage is logged only when it starts and when it is over.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable
from typing import Protocol

from tenacity import AsyncRetrying, RetryCallState, retry_if_exception, stop_before_delay
from tenacity import wait_random_exponential as jittered

from p2p.monitoring.alerting.delivery.notice import AlertNotice, DeliveryFailed
from p2p.monitoring.alerting.delivery.outbox import NoticeOutbox, NoticeOutcome
from p2p.system.tasks import wait_for_event

log = logging.getLogger(__name__)

FIRST_PAUSE_SECONDS, LONGEST_PAUSE_SECONDS = 1.0, 60.0
POSTPONED_PAUSES = (60.0, 600.0)  # bounds of the pause between retries of postponed notices, in `pause_seconds`


class Sink(Protocol):
    """Sends one notice once. `name` is logged and must not contain a secret."""

    name: str

    async def send(self, notice: AlertNotice) -> None:
        """Raises DeliveryFailed."""

    async def close(self) -> None: ...


class AlertChannel:
    """Not thread-safe. `run` continues until `finish` is called or it is cancelled."""

    def __init__(
        self,
        sink: Sink,
        *,
        give_up_seconds: float,
        on_settled: Callable[[AlertNotice], None],
        stats: Counter[str],
        pause_seconds: float = FIRST_PAUSE_SECONDS,
    ) -> None:
        self.sink, self.outbox = sink, NoticeOutbox()
        self._give_up_seconds, self._on_settled, self._stats = give_up_seconds, on_settled, stats
        self._jitter = jittered(multiplier=pause_seconds, max=LONGEST_PAUSE_SECONDS)
        self._wake, self._closing = asyncio.Event(), asyncio.Event()
        self._postponed_pauses = [pause_seconds * pauses for pauses in POSTPONED_PAUSES]
        self._pause_seconds, self._requested_seconds = self._postponed_pauses[0], 0.0
        self._given_up, self._unreachable = 0, False  # since the receiver last responded

    def put(self, notice: AlertNotice) -> None:
        dropped = self.outbox.dropped
        self.outbox.put(notice)
        if self.outbox.dropped > dropped:
            self._stats["alerts_dropped"] += 1
            if not dropped:
                log.warning("%s: too many alerts are queued; the oldest are dropped", self.sink.name)
        self._report()
        self._wake.set()

    def finish(self) -> None:
        """Makes `run` deliver the queued notices without pauses, and then return."""
        self.outbox.resume()
        self._closing.set()
        self._wake.set()

    async def run(self) -> None:
        while True:
            notice = self.outbox.begin()
            if notice is None:
                if self._closing.is_set():
                    return
                await self._wait()
                continue
            try:
                outcome = await self._deliver(notice)
            except asyncio.CancelledError:
                self.outbox.put_back()
                raise
            if outcome is not NoticeOutcome.DELIVERED and self._closing.is_set():
                self.outbox.put_back()
                return
            if outcome is not None:
                self.outbox.end(outcome)
            self._report()

    async def _wait(self) -> None:
        """Waits for a new notice, or until it is time to try a postponed one."""
        self._wake.clear()
        pause = max(self._pause_seconds, self._requested_seconds) if self.outbox.postponed else None
        if not await wait_for_event(self._wake, pause):
            self._pause_seconds = min(2 * self._pause_seconds, self._postponed_pauses[1])
            self.outbox.resume(just_one=True)

    async def _deliver(self, notice: AlertNotice) -> NoticeOutcome | None:
        """Returns None if the notice was postponed."""
        remaining_seconds = max(notice.at + self._give_up_seconds - time.time(), 0.0)
        maybe_delivered, out_of_time = False, stop_before_delay(remaining_seconds)
        try:
            async for attempt in AsyncRetrying(
                retry=retry_if_exception(
                    lambda error: isinstance(error, DeliveryFailed) and error.retry and not notice.void
                ),
                wait=self._pause,
                stop=lambda state: self._closing.is_set() or out_of_time(state),
                sleep=self._sleep,
                reraise=True,
            ):
                with attempt:
                    if notice.void:  # since the last try; the next leader may already have cleared the alert
                        raise DeliveryFailed("another node is the leader", retry=False)
                    try:
                        await self.sink.send(notice)
                    except DeliveryFailed as error:
                        maybe_delivered = maybe_delivered or error.maybe_delivered
                        self._stats["alert_tries_failed"] += 1
                        raise
        except DeliveryFailed as error:
            return self._failed(notice, error, maybe_delivered)
        except Exception as error:
            # The channel must survive any error. The message may contain the URL, so only the type is used.
            return self._failed(notice, DeliveryFailed(type(error).__name__, retry=False), maybe_delivered)
        self._stats["alerts_told"] += 1
        if self._unreachable or self._given_up:
            lost = f"; {self._given_up} alerts were not delivered" if self._given_up else ""
            log.warning("%s is responding again%s", self.sink.name, lost)
            self._given_up, self._unreachable = 0, False
            self._pause_seconds, self._requested_seconds = self._postponed_pauses[0], 0.0
        self.outbox.resume()
        return NoticeOutcome.DELIVERED

    def _failed(self, notice: AlertNotice, error: DeliveryFailed, maybe_delivered: bool) -> NoticeOutcome | None:
        if self._closing.is_set():
            return NoticeOutcome.UNDELIVERED
        if notice.void:
            return NoticeOutcome.DELIVERED if maybe_delivered else NoticeOutcome.UNDELIVERED
        first_failure = not self._unreachable and not self._given_up
        if error.retry and notice.state != "standing":
            self._stats["alerts_put_off"] += 1
            if first_failure:
                log.error("%s: cannot yet report that %s is %s: %s", self.sink.name, notice.key, notice.state, error)
            self._unreachable, self._requested_seconds = True, error.retry_after
            self.outbox.postpone(maybe_delivered=maybe_delivered)
            return None
        self._stats["alerts_given_up"] += 1
        if first_failure:
            log.error("%s: gave up reporting that %s is %s: %s", self.sink.name, notice.key, notice.state, error)
        self._given_up += 1
        return NoticeOutcome.DELIVERED if maybe_delivered else NoticeOutcome.UNDELIVERED

    def _pause(self, state: RetryCallState) -> float:
        error = state.outcome.exception() if state.outcome is not None else None
        return max(self._jitter(state), error.retry_after if isinstance(error, DeliveryFailed) else 0.0)

    async def _sleep(self, seconds: float) -> None:
        """Returns early when this node stops."""
        await wait_for_event(self._closing, seconds)

    def _report(self) -> None:
        for notice in self.outbox.settled:
            self._on_settled(notice)
        self.outbox.settled.clear()
