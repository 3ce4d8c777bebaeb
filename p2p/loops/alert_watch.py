"""Copies alerts and events from the leader, keeps them on disk, and raises an alert when there is no leader.

Only the leader decides about the cluster's alerts. Every node with a copy of the queue has a request open there, which
returns the standing alerts and the events since the last response (`coordination.leader.leader_events`). So the next
leader knows them, and every node publishes the events that only the leader makes (docs/decisions/0023). Each node also
saves what it knows to a file, for its own next start.
"""

from __future__ import annotations

import asyncio
import json
import logging
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any
from urllib.parse import quote

from config.settings import Settings
from coordination.alert_catalogue import NO_LEADER, STOOD_STILL
from coordination.alerts import AlertBook
from coordination.events import Event, EventBus
from coordination.leader.leader_events import HeardUpTo, LeaderEvents
from p2p.alerting.detectors.no_leader import LOOK
from p2p.cluster.leader_tracker import Deposed, Leader, LeaderTracker
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.loops.base import Loop

log = logging.getLogger(__name__)

INTERVAL_SECONDS = 2.0
ASK_SECONDS = 3.0  # the leader takes two of them if there is nothing new
GATHER_SECONDS = 0.02  # events of this time come together with the next response
CERTAIN_SECONDS = 10.0  # by then it is known why there is no leader, or cannot be told
PAUSE_TOLD_SECONDS = 5.0  # then it is over, and stays in the events
FILE = "alerts.json"
HEARD_KEY = "heard_ms"  # in a row of its own: the time of the newest event of a leader that this node has


class AlertWatchLoop(Loop):
    """Each turn: check that this voter has seen a leader lately, wait for the leader's next events, and save what has
    changed. If the leader answered, the next turn follows at once."""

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
        told: Counter[str],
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
        self.stats = told
        self._long_pause = long_pause  # how long this process last stood still, and how many seconds ago that ended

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
        """Whoever looks afterwards finds out why there was another leader: this node was frozen."""
        seconds, ago = self._long_pause()
        breaches = {}
        if ago < PAUSE_TOLD_SECONDS:
            breaches[STOOD_STILL.name] = (
                f"{self._node} was frozen for {seconds:.0f} s and goes on since: its process was stopped, or its "
                "machine slept or had no memory or processor time left. See what it did then: dmesg -T | tail"
            )
        self._alerts.reconcile(STOOD_STILL.source, breaches, self._now_ms())

    async def _copy_from_leader(self) -> bool:
        """Whether to ask again at once."""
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
        try:
            return await self._peers.call("GET", address, f"/peer/alerts?{query}", seconds=ASK_SECONDS)
        except PeerRefused as error:
            if error.status != 400:
                raise
        return await self._peers.call("GET", address, "/peer/alerts", seconds=ASK_SECONDS)  # of an earlier release

    def _apply(self, response: dict[str, Any], leader: Leader) -> bool:
        rows, events = response.get("alerts"), response.get("events")
        if not isinstance(rows, list) or self._leadership.leader != leader or self._leads():
            return False
        self._alerts.replace_shadow(rows)
        if not isinstance(events, list):
            return False
        self._bus.publish(self._leader_events.news(filter(None, map(_event, events))))
        try:
            self._position = HeardUpTo(str(response["life"]), int(response["number"]), int(response["changes"]))
        except (KeyError, TypeError, ValueError):
            return False
        return True

    async def save(self) -> None:
        """Writes the alerts and the time of the newest leader event, if they have changed."""
        state = (self._alerts.changes, self._leader_events.newest_ms)
        if state == self._saved:
            return
        try:
            await asyncio.to_thread(_write, self._file, [*self._alerts.as_json(), {HEARD_KEY: state[1]}])
        except OSError as error:
            self.last_error = f"{self._file}: {error.strerror}"
            return  # a full disk has an alert of its own; the next turn tries again
        self._saved = state


def _event(value: Any) -> Event | None:
    """None for an event that this release does not know."""
    try:
        return Event.parse(value)
    except (KeyError, TypeError, ValueError, AttributeError):
        return None


def load(data_dir: Path) -> tuple[list[Any], int | None]:
    """The alerts that this node saved before its restart, and the time of the newest leader event that it had (unix ms;
    None if it had none). An unreadable file counts as missing."""
    try:
        saved = json.loads((data_dir / FILE).read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return [], None
    rows = saved if isinstance(saved, list) else []
    heard_ms = [row[HEARD_KEY] for row in rows if isinstance(row, dict) and isinstance(row.get(HEARD_KEY), int)]
    return [row for row in rows if not (isinstance(row, dict) and HEARD_KEY in row)], heard_ms[0] if heard_ms else None


def _write(file: Path, rows: list[dict[str, Any]]) -> None:
    """Writes all rows or none. There is no fsync: after a power cut an alert may be sent twice."""
    draft = file.with_suffix(".new")
    draft.write_text(json.dumps(rows), encoding="utf-8")
    draft.replace(file)
