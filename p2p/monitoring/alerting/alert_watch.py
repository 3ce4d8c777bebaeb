"""Copies alerts and events from the leader, saves them to disk, and raises an alert when there is no leader.

Every node with a copy of the queue long-polls the leader for active alerts and new events
(`coordination.leader.monitoring.leader_events`). The next leader therefore knows the alerts, and every node publishes
the events that only the leader produces (docs/decisions/0023).
"""

from __future__ import annotations

import asyncio
import json
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

from config.atomic_files import write_atomically
from config.settings import Settings
from coordination.alert_catalogue import NO_LEADER, STOOD_STILL
from coordination.alerts import AlertBook
from coordination.events import Event, EventBus
from coordination.leader.monitoring.leader_events import HeardUpTo, LeaderEvents
from p2p.cluster.leader_tracker import Deposed, KnownLeader, LeaderTracker
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.loops.base import Loop
from p2p.monitoring.alerting.detectors.no_leader import LOOK

INTERVAL_SECONDS = 2.0
ASK_SECONDS = 3.0  # the leader holds the request for 2 s if there is nothing new
GATHER_SECONDS = 0.02  # events within this time are batched into the next response
CERTAIN_SECONDS = 10.0  # how long the no_leader alert waits for its cause to be known
PAUSE_ALERT_SECONDS = 5.0  # how long the alert about a freeze stays active
FILE = "alerts.json"
HEARD_KEY = "heard_ms"  # a separate row with the time of the newest leader event received


class AlertWatchLoop(Loop):
    name = "AlertWatchLoop"

    def __init__(
        self,
        alerts: AlertBook,
        leader_events: LeaderEvents,
        bus: EventBus,
        leadership: LeaderTracker,
        peers: PeerClient,
        *,
        settings: Settings,
        leads: Callable[[], bool],
        votes: Callable[[], bool],
        leaderless: Callable[[], bool],
        now_ms: Callable[[], int],
        no_leader_text: Callable[[], str],
        stats: Counter[str],
        long_pause: Callable[[], tuple[float, float]],
    ) -> None:
        super().__init__(INTERVAL_SECONDS)
        self._alerts, self._leader_events, self._bus, self._node = alerts, leader_events, bus, settings.node_id
        self._leadership, self._peers = leadership, peers
        self._position = HeardUpTo()  # in the leader's events; valid for one process of one leader
        self._leads, self._votes, self._leaderless, self._now_ms = leads, votes, leaderless, now_ms
        self._file = settings.data_dir / FILE
        self._no_leader_seconds, self._no_leader_text = settings.alerts.no_leader_seconds, no_leader_text
        self._leaderless_since: float | None = None
        self._saved = (alerts.changes, leader_events.newest_ms)
        self.stats = stats
        self._long_pause = long_pause  # the duration of this process's last freeze, and the seconds since

    async def turn(self) -> None:
        self._check_leader()
        self._check_pause()
        copied = self._votes() and not self._leads() and await self._copy_from_leader()
        await self.save()
        if copied:
            await asyncio.sleep(GATHER_SECONDS)
            self.poke()

    def _check_leader(self) -> None:
        """Only voters raise this alert. A worker may itself be cut off, and there may be hundreds of them."""
        if not (self._votes() and self._leaderless()):
            self._leaderless_since = None
        elif self._leaderless_since is None:
            self._leaderless_since = time.monotonic()
        since, breaches = self._leaderless_since, {}
        late = time.monotonic() - since - self._no_leader_seconds if since is not None else -1.0
        if late >= 0 and ((text := self._no_leader_text()) or late >= CERTAIN_SECONDS):
            breaches[NO_LEADER.name] = text or f"there is no leader. {LOOK}"
        self._alerts.reconcile(NO_LEADER.source, breaches, self._now_ms())

    def _check_pause(self) -> None:
        """Reports that this node was frozen, which may explain a change of leader."""
        seconds, ago = self._long_pause()
        breaches = {}
        if ago < PAUSE_ALERT_SECONDS:
            breaches[STOOD_STILL.name] = (
                f"{self._node} was frozen for {seconds:.0f} s and has resumed: its process was stopped, or its "
                "machine was suspended or out of memory or CPU time. For details: dmesg -T | tail"
            )
        self._alerts.reconcile(STOOD_STILL.source, breaches, self._now_ms())

    async def _copy_from_leader(self) -> bool:
        """Returns whether to poll again immediately."""
        leader = self._leadership.leader
        if leader.node is None or leader.address is None:
            return False
        try:
            response = await self._leadership.unless_deposed(self._ask(leader.address))
        except Deposed:
            return True
        except (PeerUnreachable, PeerRefused):
            self.stats["copies_failed"] += 1
            return False
        return isinstance(response, dict) and self._apply(response, leader)

    async def _ask(self, address: str) -> Any:
        position = self._position
        query = f"by={quote(self._node, safe='')}"
        if position.life:
            query += f"&life={quote(position.life, safe='')}&number={position.number}&changes={position.changes}"
        return await self._peers.call("GET", address, f"/peer/alerts?{query}", seconds=ASK_SECONDS, patient=True)

    def _apply(self, response: dict[str, Any], leader: KnownLeader) -> bool:
        rows, events = response.get("alerts"), response.get("events")
        if not (isinstance(rows, list) and isinstance(events, list)):
            return False
        if self._leadership.leader != leader or self._leads():
            return False
        self._alerts.replace_shadow(rows)
        self._bus.publish(self._leader_events.news(filter(None, map(_event, events))))
        try:
            self._position = HeardUpTo(str(response["life"]), int(response["number"]), int(response["changes"]))
        except (KeyError, TypeError, ValueError):
            return False
        return True

    async def save(self) -> None:
        """Writes the alerts and the time of the newest leader event, if they have changed. The file is not flushed, so
        an alert may be sent twice after a power failure."""
        state = (self._alerts.changes, self._leader_events.newest_ms)
        if state == self._saved:
            return
        rows = [*self._alerts.as_json(), {HEARD_KEY: state[1]}]
        try:
            await asyncio.to_thread(lambda: write_atomically(self._file, json.dumps(rows).encode()))
        except OSError as error:
            self._errors.last = f"{self._file}: {error.strerror}"
            return  # a full disk has its own alert, and the next iteration retries
        self._saved = state


def _event(value: Any) -> Event | None:
    """None for an event that this release does not know."""
    try:
        return Event.parse(value)
    except (KeyError, TypeError, ValueError, AttributeError):
        return None


def load(data_dir: Path) -> tuple[list[Any], int | None]:
    """Returns the saved alerts and the time of the newest leader event (unix ms), ignoring an unreadable file."""
    try:
        saved = json.loads((data_dir / FILE).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return [], None
    rows = saved if isinstance(saved, list) else []
    heard_ms = [row[HEARD_KEY] for row in rows if isinstance(row, dict) and isinstance(row.get(HEARD_KEY), int)]
    return [row for row in rows if not (isinstance(row, dict) and HEARD_KEY in row)], heard_ms[0] if heard_ms else None
