"""Brings a node that missed a rotation of the cluster token up to date, or reports that it needs its operator."""

from __future__ import annotations

import logging
import random
import time
from collections.abc import Callable

from coordination.alert_catalogue import TOKEN_OUTDATED
from coordination.alerts import AlertBook
from coordination.wording import clock
from p2p.access import sealed_tokens
from p2p.access.cluster_token import KIND, NAME, ClusterToken
from p2p.access.records import AccessRecords, AccessRecordsCopy
from p2p.access.rotation import Rotation
from p2p.access.token_delivery import FETCH_PATH, REQUEST_SECONDS
from p2p.cluster.cluster import Cluster
from p2p.cluster.peer_client import PeerRefused, PeerUnreachable
from p2p.cluster.refused_nodes import NEEDS_NEW
from p2p.loops.base import Loop

log = logging.getLogger(__name__)

INTERVAL_SECONDS = 5.0
RETRY_SECONDS = 1.0
MOST_ASKED = 3  # peers in one iteration


class TokenWatchLoop(Loop):
    name = "TokenWatchLoop"

    def __init__(
        self,
        token: ClusterToken,
        access: AccessRecords,
        cluster: Cluster,
        rotation: Rotation,
        alerts: AlertBook,
        leads: Callable[[], bool],
    ) -> None:
        super().__init__(INTERVAL_SECONDS)
        self._token, self._access, self._cluster, self._rotation = token, access, cluster, rotation
        self._alerts, self._leads = alerts, leads
        self._rejected_by: str | None = None  # the address of a peer which reported that the token was rotated
        self._began = 0.0  # of the last iteration, monotonic
        self._message = ""

    def on_rotated(self, address: str) -> None:
        self._rejected_by = address
        if time.monotonic() - self._began > RETRY_SECONDS:
            self.poke()

    async def turn(self) -> None:
        self._began, rejected_by, self._rejected_by = time.monotonic(), self._rejected_by, None
        if rejected_by is not None:
            self._token.try_newest()
        if self._cluster.settings.tls_ca is not None and (rejected_by is not None or self._token.is_outdated):
            others = [m.address for m in self._cluster.members() if m.state.here and m.address]
            for address in [rejected_by] if rejected_by else random.sample(others, min(len(others), MOST_ASKED)):
                if address != self._cluster.address and await self._fetch(address):
                    break
        self._report()
        if self._leads():
            await self._rotation.repair()

    async def _fetch(self, address: str) -> bool:
        try:
            response = await self._cluster.peers.call(
                "POST", address, FETCH_PATH, {}, seconds=REQUEST_SECONDS, patient=True
            )
        except (PeerUnreachable, PeerRefused):
            return False
        # The records come first: the node must know who was removed meanwhile before it sends the new token to anyone.
        await self._access.take(AccessRecordsCopy(**response["access"]))
        await sealed_tokens.remember(self._token, self._cluster.settings.data_dir, response["token"])
        self._token.follow(self._access.get(KIND, NAME))
        log.info("the cluster token was rotated; got the new one from %s", address)
        return True

    def _report(self) -> None:
        until = self._token.expiry_of(self._token.current or "")
        node = self._cluster.settings.node_id
        message = f"node {node} is rejected from {clock(until)}: {NEEDS_NEW}" if until is not None else ""
        if message and message != self._message:
            log.error("%s", message)
        self._message = message
        self._alerts.update(TOKEN_OUTDATED.name, message, round(self._token.now() * 1000))
