"""Rotates the cluster token, on the leader.

No request fails, because each step waits until every running node has taken the one before it:

1. `prepare`: all nodes store the new token and accept it. The caller then saves it.
2. `activate`: all nodes send the new token. Only then does the old token's grace time begin. That time is for
   clients: a node that has missed the rotation is rejected, because the others could not verify it.

The caller supplies the token to both, so either can be repeated with the next leader.
"""

from __future__ import annotations

import asyncio
import logging
import math
from typing import Annotated

from typing_extensions import TypedDict

from coordination.errors import Refused
from coordination.jobs.names import shortened_list
from coordination.responses import At, says
from p2p.access import token_delivery
from p2p.access.cluster_token import KIND, MOST_KNOWN, NAME, ClusterToken, Digests, digest
from p2p.access.records import AccessRecords, RecordChange
from p2p.access.secrets import Secrets
from p2p.cluster.cluster import Cluster

log = logging.getLogger(__name__)

IN_FLIGHT_SECONDS = 2.0  # the shortest grace time, for requests that a node sent just before it switched
SWITCH_SECONDS = 30.0  # added to the grace time until all nodes have switched
MOST_PENDING, MOST_FORMER = 10, 100


class PreparedToken(TypedDict):
    nodes: Annotated[list[str], says("the nodes that have the new token")]
    missed: Annotated[list[str], says("the nodes that are down")]


class ActivatedToken(PreparedToken):
    old_valid_until: At


class Rotation:
    """Its methods raise Refused and OutcomeUnknown. After 503 or an unknown outcome, repeat the call."""

    def __init__(self, token: ClusterToken, access: AccessRecords, cluster: Cluster, secrets: Secrets) -> None:
        self._token, self._access, self._cluster, self._secrets = token, access, cluster, secrets

    async def prepare(self, new: str) -> PreparedToken:
        stored = await self._stored()
        # The record does not apply if all nodes were restarted with another token.
        first = {"serial": stored["serial"] if stored else 0, "current": digest(self._current())}
        digests = stored if stored and self._token.digests else {**first, "pending": [], "former": []}
        if digest(new) == digests["current"] or digest(new) in dict(digests["former"]):
            raise Refused(409, "the cluster has used this token before; choose another", field="token")
        if digest(new) not in digests["pending"]:
            pending = [*digests["pending"], digest(new)][-MOST_PENDING:]
            digests = await self._write({**digests, "pending": pending}, stored)
        return await self._deliver(new, digests)

    async def activate(self, new: str, grace_seconds: float) -> ActivatedToken:
        digests, grace_seconds = await self._stored(), max(grace_seconds, IN_FLIGHT_SECONDS)
        if digests is None or digest(new) not in (digests["current"], *digests["pending"]):
            raise Refused(409, "this token was not prepared, or another rotation has replaced it", field="token")
        if digest(new) != digests["current"]:
            await self._deliver(new, digests)  # a node may have started meanwhile
            switched_at = self._token.now() + SWITCH_SECONDS
            replaced = _replaced(digests, new, switched_at + grace_seconds)
            replaced = {**replaced, "nodes_until": switched_at, "former_cas": self._endorsing(new)}
            digests = await self._write(replaced, digests, *await self._secrets.rewrap(new))
        delivered = await self._deliver(new, digests)
        now = self._token.now()
        nodes_until = min(digests.get("nodes_until", math.inf), now + IN_FLIGHT_SECONDS)
        finished = {**_replaced(digests, new, now + grace_seconds), "nodes_until": nodes_until}
        digests = await self._write(finished, digests)
        log.warning("the cluster token was rotated")
        return {**delivered, "old_valid_until": digests["former"][-1][1]}

    async def repair(self) -> None:
        """Journals a rotation again that this node knows of, but that was lost in a recovery of the cluster."""
        own = self._token.digests
        if own is None or own == self._access.get(KIND, NAME):
            return
        stored = (await self._access.stored(KIND)).get(NAME)
        if stored is None or stored["serial"] < own["serial"]:
            await self._write(own, stored, *await self._secrets.rewrap(self._current()))

    def _endorsing(self, new: str) -> list[list[str]]:
        """The record's `former_cas` once the current token is replaced."""
        from coordination.http import token_authority  # a node without a token does not need its memory

        old = token_authority.of(self._current())
        earlier = [list(pair) for pair in self._token.former_authorities]
        return [[old.pem, old.endorse(token_authority.of(new))], *earlier][:MOST_KNOWN]

    def _current(self) -> str:
        if self._token.current is None:
            raise Refused(409, "this cluster has no token; start its nodes with --auth-token-file")
        return self._token.current

    async def _stored(self) -> Digests | None:
        self._current()
        await self._access.refresh()
        await self.repair()
        return (await self._access.stored(KIND)).get(NAME)

    async def _write(self, digests: Digests, stored: Digests | None, *more: RecordChange) -> Digests:
        written = {**digests, "serial": max(digests["serial"] + 1, round(self._token.now() * 1000))}
        try:
            await self._access.change(RecordChange(KIND, NAME, written, stored), *more)
        except Refused as error:
            if error.status == 409 and (await self._access.stored(KIND)).get(NAME) != stored:
                raise Refused(503, "another rotation is in progress") from None
            raise
        return written

    async def _deliver(self, new: str, digests: Digests) -> PreparedToken:
        cluster, serial = self._cluster, digests["serial"]
        nodes = sorted(str(member.node) for member in token_delivery.receivers(cluster))
        sending = (token_delivery.send(self._token, self._access, cluster, node, new, serial) for node in nodes)
        if failures := [why for why in await asyncio.gather(*sending) if why]:
            raise Refused(503, f"not every running node has the new token: {shortened_list(failures)}")
        known = {*(str(member.node) for member in token_delivery.holders(cluster)), *cluster.voting()}
        return {"nodes": nodes, "missed": sorted(known.difference(nodes, cluster.lock_out.nodes))}


def _replaced(digests: Digests, new: str, until: float) -> Digests:
    """The record in which `new` is current, and every earlier token expires at `until` at the latest."""
    former = dict(digests["former"])
    pending = digests["pending"]
    if digest(new) != digests["current"]:
        former |= dict.fromkeys(
            [*(token_digest for token_digest in pending if token_digest != digest(new)), digests["current"]], until
        )
        pending = []
    kept = [[token_digest, min(its, until)] for token_digest, its in former.items()][-MOST_FORMER:]
    return {**digests, "current": digest(new), "pending": pending, "former": kept}
