"""Loads renewed certificates without a restart, and raises an alert before a certificate expires."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable

from coordination.alert_catalogue import TLS_EXPIRES, TLS_FILES
from coordination.alerts import AlertBook
from p2p.loops.base import Loop
from p2p.system.tls import Tls, TlsError

log = logging.getLogger(__name__)

INTERVAL_SECONDS = 10.0
SOON_SECONDS = 14 * 86_400.0


class TlsWatchLoop(Loop):
    name = "TlsWatchLoop"

    def __init__(
        self, tls: Tls, alerts: AlertBook, now_ms: Callable[[], int], on_reload: Callable[[], Awaitable[None]]
    ) -> None:
        super().__init__(INTERVAL_SECONDS)
        self._tls, self._alerts, self._now_ms = tls, alerts, now_ms
        self._problem = ""
        self._on_reload = on_reload

    async def turn(self) -> None:
        try:
            if await asyncio.to_thread(self._tls.refresh):
                self._problem = ""
                self.stats["renewed"] += 1
                log.info("reloaded the certificate, which is valid until %s", _date(self._tls.expires_at))
                await self._on_reload()
        except TlsError as error:
            self._problem = f"{error}; this node keeps using its previous certificate"
            log.error("%s", self._problem)
        breaches = {TLS_FILES.name: self._problem} if self._problem else {}
        if self._tls.expires_at - time.time() < SOON_SECONDS:
            breaches[TLS_EXPIRES.name] = f"the certificate of this node expires on {_date(self._tls.expires_at)}"
        self._alerts.reconcile(TLS_FILES.source, breaches, self._now_ms())


def _date(seconds: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(seconds))
