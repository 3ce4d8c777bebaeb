"""Distributes alert events from any thread to the channels, and starts and stops the channels.

Alerts below `min_severity` are not sent. Notices that cannot be delivered promptly at shutdown remain marked as unsent,
and are sent after the next start.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from config.settings import AlertSettings, SmtpSettings
from coordination.events import Event
from p2p.monitoring.alerting.delivery.channel import FIRST_PAUSE_SECONDS, AlertChannel, Sink
from p2p.monitoring.alerting.delivery.command import Command
from p2p.monitoring.alerting.delivery.mail import Mail
from p2p.monitoring.alerting.delivery.notice import OF_ALERTS, AlertNotice, rank
from p2p.monitoring.alerting.delivery.webhook import Webhook
from p2p.system.tasks import cancel_all, run_periodically

log = logging.getLogger(__name__)

FLUSH_SECONDS = 2.0


class AlertNotifier:
    """`on_settled(name, since, severity)` is called once every channel has settled the notice of a raised alert.
    `standing` returns the active alerts, for reminders."""

    def __init__(
        self,
        settings: AlertSettings,
        node: str,
        *,
        on_settled: Callable[[str, float, str], None] = lambda name, since, severity: None,
        standing: Callable[[], Iterable[Mapping[str, Any]]] = lambda: (),
        pause_seconds: float = FIRST_PAUSE_SECONDS,
        smtp: SmtpSettings | None = None,
    ) -> None:
        self._settings, self._node = settings, node
        self._on_settled, self._standing = on_settled, standing
        self.stats: Counter[str] = Counter()
        self._channels = [
            AlertChannel(
                sink,
                give_up_seconds=settings.give_up_seconds,
                on_settled=self._settled,
                stats=self.stats,
                pause_seconds=pause_seconds,
            )
            for sink in (*webhook_sinks(settings), *command_sinks(settings), *_mail_sinks(settings, smtp))
        ]
        self._loop: asyncio.AbstractEventLoop | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._repeating: asyncio.Task[None] | None = None

    def waiting(self) -> int:
        """The number of queued notices in all channels."""
        return sum(len(channel.outbox) for channel in self._channels)

    def on_events(self, batch: list[tuple[int, Event]]) -> None:
        """An EventBus listener. May be called on any thread."""
        events = [event for _, event in batch if event.type in OF_ALERTS]
        ours = [event for event in events if event.fields.get("leader", self._node) == self._node]
        notices = [notice for event in ours if (notice := AlertNotice.of_event(event, self._node)) is not None]
        if not notices or self._loop is None:
            return
        try:
            self._loop.call_soon_threadsafe(self._distribute, notices)
        except RuntimeError:
            pass  # the event loop is closed: this node has stopped

    async def start(self) -> None:
        """Must be called before `on_events` is subscribed."""
        self._loop = asyncio.get_running_loop()
        self._tasks = {asyncio.create_task(c.run(), name=f"alerts-{c.sink.name}") for c in self._channels}
        if self._settings.repeat_seconds is not None and self._channels:
            self._repeating = asyncio.create_task(self._repeat(self._settings.repeat_seconds), name="alerts-repeat")

    async def stop(self) -> None:
        """Delivers what it can within FLUSH_SECONDS, then stops."""
        if self._repeating is not None:
            self._repeating.cancel()
            await asyncio.wait([self._repeating])
        await asyncio.sleep(0)  # lets the channels receive events that were just published
        for channel in self._channels:
            channel.finish()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=FLUSH_SECONDS)
            await cancel_all(self._tasks)
        waiting = self.waiting()
        if waiting:
            log.warning("%d alerts could not be delivered before this node stopped", waiting)
        for channel in self._channels:
            await channel.sink.close()

    def _distribute(self, notices: list[AlertNotice]) -> None:
        for notice in notices:
            if rank(notice.severity) < rank(self._settings.min_severity) or not self._channels:
                self._delivered(notice)
                continue
            if notice.was and rank(notice.was) < rank(self._settings.min_severity):
                notice.was = ""  # no receiver saw the alert with that severity
            notice.open = len(self._channels)
            for channel in self._channels:
                channel.put(notice)

    def on_leadership_lost(self) -> None:
        """May be called on any thread. Takes effect after the events published so far have reached the channels."""
        if self._loop is not None:
            for channel in self._channels:
                self._loop.call_soon_threadsafe(channel.outbox.void_cluster_alerts)

    def _settled(self, notice: AlertNotice) -> None:
        notice.open -= 1
        if notice.open == 0 and not notice.void:
            self._delivered(notice)

    def _delivered(self, notice: AlertNotice) -> None:
        if notice.state != "cleared":
            self._on_settled(notice.alert, notice.since, notice.severity)

    async def _repeat(self, seconds: float) -> None:
        async def remind() -> None:
            now = time.time()
            rows = [row for row in self._standing() if now - row["since"] >= seconds / 2]
            self._distribute([AlertNotice.of("standing", row, self._node, now) for row in rows])

        await run_periodically(remind, seconds, wait_first=True)


def webhook_sinks(settings: AlertSettings) -> list[Sink]:
    timeout = settings.timeout_seconds
    return [Webhook(url.get_secret_value(), n, timeout_seconds=timeout) for n, url in enumerate(settings.webhooks, 1)]


def command_sinks(settings: AlertSettings) -> list[Sink]:
    return [Command(settings.command, timeout_seconds=settings.timeout_seconds)] if settings.command else []


def _mail_sinks(settings: AlertSettings, smtp: SmtpSettings | None) -> list[Sink]:
    """Each address has its own channel, so that a rejected one does not affect the others."""
    return [Mail(smtp, to, timeout_seconds=settings.timeout_seconds) for to in settings.emails] if smtp else []
