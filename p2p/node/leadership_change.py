"""Handles this node's gain and loss of leadership.

A new leader may serve clients only once it has applied every acknowledged entry. It then takes over the cluster's
alerts and opens its dispatcher. A deposed leader closes the dispatcher immediately. `Cluster` makes one call at a time,
cancels it on the next change, and retries it after an exception.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from coordination.alert_catalogue import NODE_CORDONED
from coordination.alerts import AlertBook
from coordination.leader.dispatcher import Dispatcher
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.monitoring.alerting.delivery.notifier import AlertNotifier
from p2p.node.shutdown import Shutdown, ShutdownRequested
from p2p.raft.driver import Driver, NotLeader, Stopped
from p2p.system.tasks import wait_for_event

log = logging.getLogger("p2p.node")  # operators search the log for this name

LOG_EVERY_SECONDS = 5.0
LOOK_SECONDS = 0.2


class LeadershipChange:
    def __init__(
        self,
        driver: Driver,
        dispatcher: Dispatcher,
        leadership: LeaderTracker,
        alerts: AlertBook,
        alert_sender: AlertNotifier,
        now_ms: Callable[[], int],
        *,
        before_leading: Callable[[], Awaitable[None]],
    ) -> None:
        self._driver, self._dispatcher, self._leadership = driver, dispatcher, leadership
        self._alerts, self._alert_sender, self._now_ms = alerts, alert_sender, now_ms
        self._has_led = asyncio.Event()
        self._before_leading = before_leading  # no request is served until it is done
        self.on_leading: Callable[[], None] = lambda: None

    async def on_gained(self) -> None:
        caught_up = asyncio.wrap_future(self._driver.read_index())
        try:
            while not (await asyncio.wait([caught_up], timeout=LOG_EVERY_SECONDS))[0]:
                view = self._driver.view
                log.info("replaying the journal: entry %d of %d", view.applied_index, view.commit_index)
            caught_up.result()
        except NotLeader:
            if self._driver.view.established:
                raise  # still the leader, so no other change follows and this call must be retried
            return  # deposed meanwhile: another change follows
        except Stopped:
            return
        finally:
            caught_up.cancel()
        await self._before_leading()
        self._alerts.on_leadership_gained(self._now_ms())
        await self._dispatcher.begin_term()
        self._clear_old_cordon_alerts()
        self._leadership.wake_waiting()
        self._has_led.set()
        self.on_leading()

    async def on_lost(self) -> None:
        """Hands over the alerts first, because the next leader reports whatever the end of the term clears."""
        self._alerts.on_leadership_lost()
        self._alert_sender.on_leadership_lost()
        self._dispatcher.end_term()

    async def wait_for_first(self, is_sole_voter: Callable[[], bool], shutdown: Shutdown) -> None:
        """Waits until this node is the leader, if it is the sole voter. Raises ShutdownRequested."""
        while is_sole_voter() and not self._has_led.is_set():
            if not await wait_for_event(self._has_led, LOOK_SECONDS) and shutdown.requested:
                raise ShutdownRequested

    # -- alerts about nodes that the leader has cordoned for their failures -------------------------------------------

    def on_cordoned(self, node: str, why: str) -> None:
        """Raises the alert about a node; clears it if `why` is empty."""
        message = f"node {node} was cordoned: {why}; once that is fixed: p2pctl nodes uncordon {node}" if why else ""
        self._alerts.update(NODE_CORDONED.about(node), message, self._now_ms())

    def _clear_old_cordon_alerts(self) -> None:
        """Clears the last leader's alerts about nodes that are in service again."""
        for name in self._alerts.names(NODE_CORDONED.source):
            if name.removeprefix(NODE_CORDONED.name) not in self._dispatcher.maintenance.cordoned:
                self._alerts.clear_alert(name, self._now_ms())
