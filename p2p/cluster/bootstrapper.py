"""Sends the requests that get a blank node into a cluster, as `p2p.cluster.bootstrap` decides."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Sequence

from coordination.findings import readiness
from p2p.cluster import bootstrap
from p2p.cluster.bootstrap import BootstrapHello
from p2p.cluster.lock_out import REMOVED
from p2p.cluster.peer_client import PeerClient, PeerRefused, PeerUnreachable
from p2p.cluster.refused_nodes import CLOCK, ROTATED, SPEAKS, UNTRUSTED
from p2p.raft.driver import Driver
from p2p.raft.effects import Config
from p2p.raft.storage.identity import new_cluster_id
from p2p.system.ids import ClusterId, DiskId, NodeId, voter_id
from p2p.system.tls import NOT_OURS

log = logging.getLogger(__name__)

AGREED_SECONDS = 6.0  # after agreeing to another founder, a node does not found a cluster for this long
FOUNDING_SECONDS = 4.0  # the deadline for founding, counted from the request for agreement
ATTEMPT_SECONDS = 0.5  # the pause between two attempts
LOG_EVERY_SECONDS = 5.0
REQUEST_SECONDS = 2.0
OBJECTING_SECONDS = 3.0  # a node that objects still responds for this long, so that its peers can stop as well
OBJECTS = "it must not found the cluster, and stops with the reason"


class WouldFound(Exception):
    """This node has an objection to a new cluster, and there is none to join. The message is the objection."""


class Bootstrapper:
    """`hello` describes this node. `on_member` is called once the replica has persisted the cluster id.
    With an `objection`, the node may join a cluster, but neither founds one nor agrees that another node does."""

    def __init__(
        self,
        hello: Callable[[], BootstrapHello],
        *,
        address: str | None,
        max_clock_skew_seconds: float,
        peers: PeerClient,
        driver: Callable[[], Driver],
        on_member: Callable[[ClusterId], None],
        objection: str = "",
    ) -> None:
        self._hello, self._address, self._max_clock_skew_seconds = hello, address, max_clock_skew_seconds
        self._peers, self._driver, self._on_member = peers, driver, on_member
        self._objection = objection
        self._objects_until: float | None = None  # monotonic; set once all peers have turned out to be blank
        self.waiting_for: str | None = None if hello().cluster else "querying its peers"  # why it is in no cluster yet
        self.waiting_code = readiness.JOINING  # the code of that reason
        self._agreed_at = float("-inf")  # monotonic
        self._founding = False
        self._rejection = ""  # why a peer rejected this node's credentials in the current attempt
        self._mismatch = ""  # the code of a wrong token or clock that the current attempt has found
        self.founders: tuple[NodeId, ...] = ()  # if this process founded the cluster: this node and those that agreed

    async def run(self) -> None:
        """Returns when this node belongs to a cluster, however long that takes. Raises WouldFound."""
        logged, logged_at = "", 0.0
        while not self._hello().cluster:
            if not self._hello().addresses:
                if self._objection:
                    raise WouldFound(self._objection)
                await self._found([self._hello().node])
                break
            why, self.waiting_code = await self.attempt()
            self.waiting_for = why
            if why and (why != logged or time.monotonic() - logged_at > LOG_EVERY_SECONDS):
                logged, logged_at = why, time.monotonic()
                log.info("waiting: %s", why)
            if why:
                await asyncio.sleep(ATTEMPT_SECONDS)
        self.waiting_for = None

    async def attempt(self) -> bootstrap.WaitForPeers:
        """Tries once to found or join a cluster. The reason is empty if that succeeded. Raises WouldFound."""
        self._rejection = self._mismatch = ""
        replies = await self._ask_everybody()
        decision = bootstrap.decide(self._hello(), replies)
        if self._objection and not isinstance(decision, bootstrap.JoinCluster):
            if bootstrap.are_all_blank(self._hello(), replies):
                self._objects_until = self._objects_until or time.monotonic() + OBJECTING_SECONDS
            if self._objects_until is not None:
                if time.monotonic() >= self._objects_until:
                    raise WouldFound(self._objection)
                return bootstrap.WaitForPeers(OBJECTS, readiness.JOINING)
        match decision:
            case bootstrap.WaitForPeers(why, code) | bootstrap.RefuseToForm(why, code):
                return bootstrap.WaitForPeers(self._rejection or why, self._mismatch or code)
            case bootstrap.JoinCluster(cluster, through):
                return bootstrap.WaitForPeers(await self._join(cluster, through), readiness.JOINING)
            case bootstrap.FoundCluster(members, others):
                self._founding = True
                try:
                    return bootstrap.WaitForPeers(await self._found_with(members, others), readiness.JOINING)
                finally:
                    self._founding = False

    async def confirms(self, members: list[tuple[str, str]]) -> str:
        """Returns an objection, or "" as a promise not to found a cluster for AGREED_SECONDS."""
        me = self._hello().node
        if self._objection and not self._hello().cluster:
            return f"{me} says: {OBJECTS}"
        if self._founding:
            return f"{me} is about to found a cluster itself"
        replies = {} if self._hello().cluster else await self._ask_everybody()
        if self._founding:
            return f"{me} is about to found a cluster itself"
        seen = tuple(sorted((NodeId(node), DiskId(disk)) for node, disk in members))
        why = bootstrap.confirms(self._hello(), replies, seen)
        if not why:
            self._agreed_at = time.monotonic()
        return why

    # -- founding and joining ------------------------------------------------------------------------------------

    async def _found_with(self, members: Sequence[tuple[NodeId, DiskId]], others: Sequence[str]) -> str:
        began = time.monotonic()
        if began - self._agreed_at < AGREED_SECONDS:
            return "another node is about to found the cluster"
        for why in await asyncio.gather(*(self._request_agreement(address, members) for address in others)):
            if why:
                return f"not all nodes agree to found the cluster: {why}"
        if time.monotonic() - began > FOUNDING_SECONDS:
            return "the agreement timed out"
        await self._found([node for node, _ in members])
        return ""

    async def _found(self, founders: Sequence[NodeId]) -> None:
        me, cluster = self._hello(), new_cluster_id()
        await asyncio.wrap_future(self._driver().found(cluster, Config((voter_id(me.node, me.disk),))))
        self.founders = tuple(founders)
        self._on_member(cluster)
        log.info("founded cluster %s", cluster)

    async def _join(self, cluster: ClusterId, through: tuple[str, ...]) -> str:
        await asyncio.wrap_future(self._driver().join(cluster))
        self._on_member(cluster)
        log.info("joined cluster %s through %s", cluster, ", ".join(through))
        return ""

    # -- requests to the other nodes -----------------------------------------------------------------------------

    async def _request_agreement(self, address: str, members: Sequence[tuple[NodeId, DiskId]]) -> str:
        body = {"members": [list(member) for member in members]}
        try:
            response = await self._peers.call("POST", address, "/peer/genesis", body, seconds=REQUEST_SECONDS)
            return str(response["why"])
        except (PeerUnreachable, PeerRefused) as error:
            return str(error)
        except (KeyError, TypeError):
            return f"{address} is not a node of this version"

    async def _ask_everybody(self) -> dict[str, BootstrapHello | str]:
        """Queries the peers transitively. Maps each address to its reply or the reason for a failure."""
        replies: dict[str, BootstrapHello | str] = {}
        me = self._hello()
        while (wanted := sorted(bootstrap.to_ask(me, replies) - set(replies))) and not bootstrap.too_many(me, replies):
            for address, reply in zip(wanted, await asyncio.gather(*map(self.ask, wanted)), strict=True):
                # Behind NAT, a node often cannot reach its own advertised address.
                replies[address] = me if isinstance(reply, str) and address == self._address else reply
        return replies

    async def ask(self, address: str) -> BootstrapHello | str:
        """Returns the description of the node at this address, or the reason why it cannot be used."""
        me = self._hello()
        about = {CLOCK: str(me.time_ms), SPEAKS: str(me.protocol)}  # lets the peer report a mismatch too
        try:
            answer = await self._peers.call("GET", address, "/peer/hello", seconds=REQUEST_SECONDS, headers=about)
            hello = BootstrapHello.from_wire(answer)
        except PeerRefused as error:
            if error.status == 401 and error.field != REMOVED:
                self._mismatch = readiness.WRONG_TOKEN
            if error.field in (REMOVED, ROTATED, UNTRUSTED):
                self._rejection = error.detail
                return error.detail
            if error.status == 401:
                return "it rejects this node's token: give all nodes the same --auth-token-file"
            return f"it responds with {error}"
        except PeerUnreachable as error:
            why = str(error).partition(": ")[2] or str(error)
            if why == NOT_OURS:
                self._mismatch = readiness.WRONG_TOKEN
                return f"{why}: give all nodes the same --auth-token-file"
            return why
        except (KeyError, TypeError):
            return "it is not a node of this version"
        if hello.protocol != me.protocol:
            return f"it speaks protocol {hello.protocol}, this node {me.protocol}: run the same version on both"
        skew = abs(hello.time_ms - self._hello().time_ms) / 1000
        if skew > self._max_clock_skew_seconds:
            self._mismatch = readiness.WRONG_CLOCK
            return f"its clock is {skew:.0f} s off from this node's: set both by NTP"
        return hello
