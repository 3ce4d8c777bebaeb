"""Delivers the queue's pending notifications, at least once each, and journals the outcome for each destination.

Only the retry times are kept in memory, so a new leader continues where the journal ends. After a failure both the
delivery and its server pause, with exponential backoff. The first pause keeps one bad message from blocking the others,
and the second keeps an outage from costing a timeout per message.
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
from collections import Counter, defaultdict
from collections.abc import Hashable
from typing import NamedTuple

from coordination.backoff import doubled
from coordination.jobs.records import DeliveryState
from coordination.jobs.values import notify
from coordination.leader.dispatcher import Dispatcher
from coordination.queue import commands as c
from coordination.queue.tables.notifications import FAILED, PENDING, SENT, Notification
from coordination.reads import notifications as wording
from p2p.features.notifications.destinations import EMAIL, Destinations, NotificationDestination
from p2p.monitoring.alerting.delivery.channel import Sink
from p2p.monitoring.alerting.delivery.notice import AlertNotice, DeliveryFailed

log = logging.getLogger(__name__)

PAGE = 20  # notifications per journal entry, and so the most that a new leader repeats
GIVE_UP_MS = 86_400_000
SERVER_PAUSES_MS, DELIVERY_PAUSES_MS = (1_000, 60_000), (2_000, 600_000)  # the first and the longest of each
UNROUTED = "-"  # stands for the destination of a notification that has none

Deliveries = dict[str, tuple[DeliveryState, str]]


class _Pause(NamedTuple):
    until_ms: int = 0
    failures: int = 0  # in a row
    error: str = ""


class NotificationSender:
    """Runs on the leader. `stats` counts the deliveries by outcome."""

    def __init__(self, dispatcher: Dispatcher, destinations: Destinations, node: str, stats: Counter[str]) -> None:
        self._dispatcher, self._destinations, self._node, self._stats = dispatcher, destinations, node, stats
        self._pauses: dict[Hashable, _Pause] = {}  # by server, and by (job number, n, destination)
        self._next_ms = math.inf

    async def send_pending(self) -> float | None:
        """Makes one pass. Returns the seconds until the next is due, or None if nothing is pending. Raises Refused and
        OutcomeUnknown."""
        dispatcher, after, self._next_ms = self._dispatcher, (0, 0, 0), math.inf
        while page := await self._page(after):
            await self._send_page(page)
            after = page[-1][:3]
        if self._next_ms == math.inf:
            self._pauses.clear()
            return None
        return max(self._next_ms - dispatcher.mono_ms(), 0) / 1000

    async def _page(self, after: tuple[int, int, int]) -> list[Notification]:
        return await self._dispatcher.ask(lambda reader: reader.notifications.pending(after, PAGE))

    async def _send_page(self, page: list[Notification]) -> None:
        """Sends to all servers concurrently, and to each in order."""
        work: defaultdict[str, list[tuple[Notification, NotificationDestination, Deliveries]]] = defaultdict(list)
        outcomes: list[Deliveries] = []
        for notification in page:
            deliveries = {to: how for to, how in notification.deliveries.items() if how[0] != PENDING}
            outcomes.append(deliveries)
            for destination in self._plan(notification, deliveries):
                work[destination.server].append((notification, destination, deliveries))
        async with asyncio.TaskGroup() as group:
            for items in work.values():
                group.create_task(self._send_each(items))
        settled = (
            self._settled(notification, deliveries) for notification, deliveries in zip(page, outcomes, strict=True)
        )
        self._dispatcher.check_leads()
        if changes := tuple(filter(None, settled)):
            await self._dispatcher.propose(c.SettleNotifications(self._dispatcher.now_ms(), changes))

    def _plan(self, notification: Notification, deliveries: Deliveries) -> list[NotificationDestination]:
        """The destinations that have yet to get this notification. Records a lack of destinations in `deliveries`."""
        routes = self._destinations.of(notification.facts["user"], notification.facts["notify"])
        problem = "; ".join(routes.problems)
        waiting = dict.fromkeys(_unavailable(notification, routes.destinations), f"not configured on {self._node}")
        if not routes.destinations and not waiting:
            waiting[UNROUTED] = problem
        if waiting:  # the user may add an address, or the next leader may have the channel
            deliveries |= {to: (PENDING, why) for to, why in waiting.items()}
            self._retry_at(self._dispatcher.mono_ms() + DELIVERY_PAUSES_MS[1])
        elif problem and notify.addresses(notification.facts["notify"]):
            deliveries["e-mail"] = (FAILED, problem)
        return [destination for destination in routes.destinations if destination.sink.name not in deliveries]

    async def _send_each(self, items: list[tuple[Notification, NotificationDestination, Deliveries]]) -> None:
        for notification, destination, deliveries in items:
            leads = self._dispatcher.leads
            deliveries[destination.sink.name] = await self._send(notification, destination) if leads else (PENDING, "")

    async def _send(
        self, notification: Notification, destination: NotificationDestination
    ) -> tuple[DeliveryState, str]:
        """Tries one delivery unless it is paused, and returns its state and error."""
        key, server = (notification.seq, notification.n, destination.sink.name), destination.server
        pause = max(self._pauses.get(key, _Pause()), self._pauses.get(server, _Pause()))
        if pause.until_ms > self._dispatcher.mono_ms():
            self._retry_at(pause.until_ms)
            return notification.deliveries.get(destination.sink.name) or (PENDING, f"not tried yet: {pause.error}")
        state: DeliveryState = SENT
        why = ""
        try:
            await _deliver(destination.sink, notice_of(notification, self._node))
        except DeliveryFailed as error:
            state, why = PENDING if error.retry else FAILED, str(error)
            if key not in self._pauses and server not in self._pauses:
                log.warning(
                    "%s: cannot send the notification of %s: %s", destination.sink.name, notification.facts["id"], why
                )
            if error.retry:
                self._pause(key, DELIVERY_PAUSES_MS, error)
            if error.retry and not error.only_this:
                self._pause(server, SERVER_PAUSES_MS, error)
        if state != PENDING:
            self._pauses.pop(key, None)
            self._pauses.pop(server, None)
        self._stats["postponed" if state == PENDING else state] += 1
        return state, why

    def _pause(self, key: Hashable, bounds_ms: tuple[int, int], error: DeliveryFailed) -> None:
        failures = self._pauses.get(key, _Pause()).failures + 1
        length = max(doubled(bounds_ms[0], failures, bounds_ms[1]), int(error.retry_after * 1000))
        until = self._dispatcher.mono_ms() + length
        self._pauses[key] = _Pause(until, failures, str(error))
        self._retry_at(until)

    def _retry_at(self, at_ms: int) -> None:
        self._next_ms = min(self._next_ms, at_ms)

    def _settled(self, notification: Notification, deliveries: Deliveries) -> c.Settled | None:
        """The item for the journal, or None if nothing has changed."""
        if self._dispatcher.now_ms() - notification.at_ms >= GIVE_UP_MS:
            for to, (state, why) in deliveries.items():
                if state == PENDING:
                    deliveries[to] = (FAILED, f"gave up after a day: {why}")
                    self._pauses.pop((notification.seq, notification.n, to), None)
        states = {state for state, _ in deliveries.values()}
        state = PENDING if PENDING in states else FAILED if FAILED in states else SENT
        if (state, deliveries) == (notification.state, notification.deliveries):
            return None
        return c.Settled(notification.seq, notification.n, state, json.dumps(deliveries, sort_keys=True))


def _unavailable(notification: Notification, destinations: list[NotificationDestination]) -> list[str]:
    """The pending destinations that this leader does not have. An address that the user has replaced is not one."""
    names = {UNROUTED, *(destination.sink.name for destination in destinations)}
    has_email = any(destination.channel == EMAIL for destination in destinations)
    pending = [to for to, (state, _) in notification.deliveries.items() if state == PENDING and to not in names]
    return [to for to in pending if not (has_email and to.startswith("e-mail"))]


async def _deliver(sink: Sink, notice: AlertNotice) -> None:
    """Raises only DeliveryFailed, so that one notification cannot stop the others."""
    try:
        await sink.send(notice)
    except DeliveryFailed:
        raise
    except Exception as error:  # its message may contain a webhook's URL
        raise DeliveryFailed(type(error).__name__, retry=False) from None


def notice_of(notification: Notification, node: str) -> AlertNotice:
    """The notice for the channels. It has the fields of an alert too, which existing receivers may rely on."""
    facts, at = notification.facts, notification.at_ms / 1000
    job = {
        "job": facts["id"],
        "name": facts["name"] or "",
        "user": facts["user"] or "",
        "event": facts["event"],
        "job_state": facts["state"],
        "subject": wording.subject(notification),
        "command": wording.next_step(notification),
        **facts.get("counts", {}),
    }
    severity = "warning" if facts["event"] in (notify.FAIL, notify.WARNING) else "info"
    key = f"job/{facts['id']}/{notification.n}"
    return AlertNotice(
        "job", key, f"job_{facts['event']}", severity, wording.summary(notification), "notify", node, at, at, job=job
    )
