"""Real Gossip instances on loopback HTTP servers, with helpers that wait for their views to converge."""

from __future__ import annotations

import asyncio
import hmac
import random
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import msgpack
from aiohttp import web

from coordination.queue.commands import LEVEL
from p2p.cluster.membership.config import MembershipConfig
from p2p.cluster.membership.member import MalformedMessage, State
from p2p.cluster.transport.gossip import Gossip, GossipBusy, GossipStopped
from p2p.system.ids import ClusterId, DiskId, NodeId
from tests.support.patience import HUNG
from tests.support.ports import free_port
from tests.support.servers.serving import Served

CURRENT = {"entries": LEVEL}  # peers reject a member that announces no recent release
# The default timings, five times as fast. A dead node is detected in about a second.
FAST = MembershipConfig(
    probe_interval_seconds=0.2,
    probe_timeout_seconds=0.1,
    gossip_interval_seconds=0.04,
    push_pull_seconds=2.0,
    reconnect_seconds=2.0,
    anchor_fresh_seconds=0.7,
    anchor_retry_seconds=2.0,  # anchors are late on a busy machine, and dropping two leaves too few
)


@dataclass
class Peer:
    """One node: a Gossip instance and its HTTP server."""

    name: str
    gossip: Gossip
    token: str | None = None
    served: Served | None = None
    seen: list[Any] = field(default_factory=list)
    description: dict[str, Any] = field(default_factory=dict)
    requests: int = 0
    changed: asyncio.Event = field(default_factory=asyncio.Event)

    @property
    def address(self) -> str:
        assert self.gossip.me.address is not None
        return self.gossip.me.address

    async def serve(self, port: int) -> None:
        async def gossip(request: web.Request) -> web.Response:
            self.requests += 1
            given = request.headers.get("Authorization", "")
            if self.token is not None and not hmac.compare_digest(given, f"Bearer {self.token}"):
                return web.Response(status=401)
            try:
                return web.Response(body=await self.gossip.handle(await request.read()))
            except MalformedMessage:
                return web.Response(status=400)
            except (GossipBusy, GossipStopped):
                return web.Response(status=503)

        async def capabilities(request: web.Request) -> web.Response:
            node = request.query.get("node")
            found = self.description if node is None else {"asked_for": node}
            return web.Response(body=msgpack.packb(found))

        app = web.Application(client_max_size=32 << 20)
        app.router.add_post("/peer/gossip", gossip)
        app.router.add_get("/peer/capabilities", capabilities)
        self.served = Served(app, port=port)
        await self.served.start()

    async def kill(self) -> None:
        """Stop without announcing the departure."""
        if self.served is not None:
            await self.served.stop()
        await self.gossip.stop(leave=False)

    async def stop(self) -> None:
        await self.gossip.stop()
        if self.served is not None:
            await self.served.stop()

    def state_of(self, name: str) -> State | None:
        member = self.gossip.member(NodeId(name))
        return None if member is None else member.state


class Cluster:
    """Starts peers and stops them at the end of a test."""

    def __init__(self) -> None:
        self.peers: dict[str, Peer] = {}
        self.all: list[Peer] = []
        self._news = asyncio.Event()

    async def start(
        self,
        name: str,
        *,
        dialable: bool = True,
        token: str | None = None,
        cluster: str = "",
        port: int | None = None,
        **options: Any,
    ) -> Peer:
        port = port or free_port()
        options.setdefault("figures", FAST)
        options.setdefault("meta", CURRENT)
        options.setdefault("disk", DiskId(f"disk-{name}"))
        gossip = Gossip(
            NodeId(name),
            address=f"127.0.0.1:{port}" if dialable else None,
            cluster=ClusterId(cluster),
            token=token,
            draw=random.Random(name),
            **options,
        )
        peer = Peer(name, gossip, token)
        gossip.on_change = lambda *told: self._note(peer, ("change", *told))
        gossip.on_update = lambda *told: self._note(peer, ("update", *told))
        gossip.on_hint = lambda hint: self._note(peer, ("hint", hint))
        gossip.on_conflict = lambda conflict: self._note(peer, ("conflict", conflict))
        gossip.on_refused = lambda refusal: self._note(peer, ("refused", refusal))
        gossip.on_joined = lambda joined: self._note(peer, ("joined", joined))
        gossip.on_broken = lambda error: self._note(peer, ("broken", error))
        self.peers[name] = peer
        self.all.append(peer)
        await gossip.start()
        if dialable:
            await peer.serve(port)
        return peer

    def _note(self, peer: Peer, what: tuple[Any, ...]) -> None:
        peer.seen.append(what)
        self._news.set()

    async def until(self, true: Callable[[], bool]) -> None:
        """Wait for a condition, checking it after every event from a peer and at least once a second."""
        async with asyncio.timeout(HUNG):
            while not true():
                self._news.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(1.0):
                        await self._news.wait()

    async def end(self) -> None:
        for peer in self.all:
            await peer.kill()
        assert not any(kind == "broken" for peer in self.all for kind, *_ in peer.seen)
