"""Raises an alert on a node whose ``archive.url`` is not the leader's, because only the leader writes the archive."""

from __future__ import annotations

from collections.abc import Callable

from coordination.alert_catalogue import ARCHIVE_DIFFERS, AlertName
from coordination.alerts import AlertBook
from p2p.cluster.leader_tracker import LeaderTracker
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable

RESPONSE_SECONDS = 2.0


class LeaderCheck:
    """Queries each leader once. Its setting changes only with a restart, which starts a new term."""

    def __init__(
        self, url: str, leadership: LeaderTracker, peers: PeerClient, alerts: AlertBook, now_ms: Callable[[], int]
    ) -> None:
        self._url, self._leadership, self._peers, self._alerts, self._now_ms = url, leadership, peers, alerts, now_ms
        self._checked: object = None
        self._breaches: dict[AlertName, str] = {}

    async def run(self, *, leads: bool) -> None:
        leader = self._leadership.leader
        if leads:
            self._breaches = {}
        elif leader != self._checked and leader.address is not None:
            try:
                url = (await self._peers.call("GET", leader.address, "/admin/archive", seconds=RESPONSE_SECONDS))["url"]
            except PeerRefused as error:
                if error.status != 404:
                    return
                url = None  # a leader of an earlier release
            except PeerUnreachable:
                return
            theirs = f"archives to {url}" if url else "has no archive.url"
            message = f"nothing is written to {self._url}, because the leader {leader.node} {theirs}"
            self._checked, self._breaches = leader, {} if url == self._url else {ARCHIVE_DIFFERS.name: message}
        self._alerts.reconcile(ARCHIVE_DIFFERS.source, self._breaches, self._now_ms())
