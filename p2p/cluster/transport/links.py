"""Carries payloads between nodes over WebSockets on the node's HTTP port (``GET /peer/link?channel=…``)."""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import Counter
from collections.abc import Callable, Collection, Container
from functools import partial
from typing import Any, Protocol

import aiohttp
from aiohttp import web

from p2p.cluster.transport import Channel, OnLink, OnReceive, check_size, ignore
from p2p.cluster.transport.dialer import Dialer, DialTiming
from p2p.cluster.transport.handshake import Handshake
from p2p.cluster.transport.hello import DONE, REFUSED, STOPPING, LinkHello, encode
from p2p.cluster.transport.link import LinkEnd, PeerLink, Socket
from p2p.cluster.transport.link_table import LinkTable
from p2p.cluster.transport.outbox import LIMITS, Outbox
from p2p.system.ids import NodeId, VoterId, node_of
from p2p.system.tasks import run_periodically, spawn
from p2p.system.tls import describe_error

log = logging.getLogger(__name__)

RAFT: tuple[str, ...] = ("control", "log")


class Consumer(Protocol):
    """The receiver for a channel other than Raft's."""

    def link_message(self, link: PeerLink, payload: bytes) -> None: ...
    def link_down(self, link: PeerLink) -> None: ...


class PeerLinks:
    """All links of the node `voter`, whose process has the nonce `boot`.

    There are no links while `cluster` is empty (see `adopt`). `resolve` returns a node's current address or None, and
    must be quick. A node that `is_far` gets longer limits. The token is sent to every node that is dialled, and is
    never logged.

    All methods and callbacks run on one event loop, and no callback runs inside `send`. `on_receive` must be quick and
    must not raise. `on_link` is called once for each change.
    """

    def __init__(
        self,
        *,
        cluster: str,
        voter: VoterId,
        boot: str,
        resolve: Callable[[NodeId], str | None],
        is_far: Callable[[NodeId], bool] = lambda node: False,
        token: str | None = None,
        tls: ssl.SSLContext | None = None,
        timing: DialTiming | None = None,
    ) -> None:
        self.on_receive: OnReceive = ignore
        self.on_link: OnLink = ignore
        self.on_clone: Callable[[VoterId], None] = ignore  # called whenever a cloned voter is rejected
        self.counts: Counter[str] = Counter()
        self._voter = voter
        self._resolve = resolve
        self._is_far = is_far
        self._timing = timing or DialTiming()
        self._table = LinkTable()
        self._handshake = Handshake(
            cluster=cluster,
            voter=voter,
            boot=boot,
            token=token,
            tls=tls,
            timing=self._timing,
            rivals=self._table.rivals,
            displace=self._displace,
            on_clone=self._met_clone,
        )
        self.refused: Counter[str] = self._handshake.refused  # by `HelloRefused.kind`
        self._dialers: dict[tuple[str, str], Dialer] = {}  # by voter, or by node where it is held, and channel
        self._held: dict[str, frozenset[NodeId]] = {}
        self._consumers: dict[str, Consumer] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        self._handlers: set[asyncio.Task[Any]] = set()
        self._running = False
        self._quiet = asyncio.Event()  # no link is open
        self._quiet.set()

    # -- called by the node ----------------------------------------------------------------------------------------

    async def start(self) -> None:
        """Dials the nodes that are held."""
        await self._handshake.start()
        self._running = True
        spawn(self._tasks, self._sweep())
        for channel, nodes in self._held.items():
            self.hold(nodes, channels=(channel,))

    async def stop(self) -> None:
        """Sends what is queued, within `DialTiming.close_seconds`, and closes everything. Idempotent."""
        self._running = False
        for link in self._table.links:
            link.shut(STOPPING, "this node is stopping")
        self._handshake.refuse_new()
        for dialer in self._dialers.values():
            if dialer.link is None:
                dialer.end()
        await self._quiet.wait()
        for task in self._tasks:
            task.cancel()
        while self._tasks or self._handlers:
            await asyncio.gather(*self._tasks, *self._handlers, return_exceptions=True)
        await self._handshake.close()

    def send(self, to: VoterId, channel: Channel, payload: bytes) -> None:
        """Never blocks; drops what cannot be sent. Raises PayloadTooLarge."""
        check_size(payload)
        link = self._table.best.get((to, channel))
        if link is not None:
            link.send(payload)
            if link.dialed:
                return
        dialer = self._dialer_of(to, channel)
        if dialer is not None:
            dialer.want()
            if link is None:
                dialer.outbox.put(payload)
        elif link is None:
            self.counts["dropped"] += 1

    def hold(self, nodes: Collection[NodeId], *, channels: Collection[str] = RAFT) -> None:
        """Keeps these channels open to exactly these nodes, even when idle, so that they can reach this node."""
        for channel in channels:
            self._held[channel] = frozenset(nodes)
            for (target, other), dialer in self._dialers.items():
                if other == channel:
                    dialer.held = target in self._held[channel]
            if self._running:
                for node in nodes:
                    dialer = self._dialers.get((node, channel)) or self._dial(node, channel)
                    dialer.held = True

    def retune(self) -> None:
        """Adjusts the open links to their peers' current distances."""
        for link in self._table.links:
            link.tune(self._far_seconds(link.node))

    def adopt(self, cluster: str) -> None:
        self._handshake.cluster = cluster
        for link in self._table.links:
            link.shut(REFUSED, "cluster: this node has joined another")

    def use_token(self, token: str | None) -> None:
        """Sets the token for new links. Open links are not affected."""
        self._handshake.use_token(token)

    def lock_out(self, nodes: Collection[str]) -> None:
        """Cuts all links with exactly these nodes, and accepts no new ones."""
        self._handshake.removed = nodes
        self._cut(nodes)

    def reject_outdated(self, nodes: Container[str]) -> None:
        """Like `lock_out`, for the nodes of old releases."""
        self._handshake.outdated = nodes
        self._cut(nodes)

    def _cut(self, nodes: Container[str]) -> None:
        for link in self._table.links:
            if link.node in nodes:
                link.disown()

    def carry(self, channel: str, consumer: Consumer) -> None:
        """Adds a channel with its receiver. To be called before `start`."""
        self._consumers[channel] = consumer

    def newest(self, node: NodeId, channel: str) -> PeerLink | None:
        return self._table.newest(node, channel)

    def peers(self) -> list[dict[str, Any]]:
        return [
            {
                "voter": link.voter,
                "channel": link.channel,
                "dialed": link.dialed,
                "seconds": round(link.age, 3),
                "sent": link.sent,
                "received": link.received,
                "queued_bytes": link.outbox.bytes,
                "clock_ahead_ms": link.clock_ahead_ms,
            }
            for link in self._table.links
        ]

    def totals(self) -> dict[str, int]:
        """Counters since the start: payloads ``sent received dropped``, ``frames`` sent, ``dials``, ``dial_failures``,
        ``broken`` links, ``refused``."""
        links, dialers = self._table.links, self._dialers.values()
        waiting = {id(box): box for box in (*(link.outbox for link in links), *(dialer.outbox for dialer in dialers))}
        return {
            "sent": self.counts["sent"] + sum(link.sent for link in links),
            "received": self.counts["received"] + sum(link.received for link in links),
            "frames": self.counts["frames"] + sum(link.frames_sent for link in links),
            "dropped": self.counts["dropped"] + sum(box.dropped for box in waiting.values()),
            "dials": self.counts["dials"],
            "dial_failures": self.counts["dial_failures"],
            "broken": self.counts["broken"],
            "refused": self.refused.total(),
        }

    # -- dialling --------------------------------------------------------------------------------------------------

    def _dialer_of(self, to: VoterId, channel: str) -> Dialer | None:
        """The dialer for this voter, made if needed; None if the voter is not to be dialled."""
        dialer = self._dialers.get((to, channel))
        if dialer is not None or not self._running:
            return dialer
        node = node_of(to)
        if node in self._held.get(channel, ()) or to == self._voter or self._resolve(node) is None:
            return None
        return self._dial(to, channel)

    def _dial(self, target: str, channel: str) -> Dialer:
        outbox = Outbox(LIMITS[channel])
        dialer = self._dialers[target, channel] = Dialer(partial(self._attempt, target, channel), outbox, self._timing)

        async def run() -> None:
            try:
                await dialer.run()
            finally:
                del self._dialers[target, channel]
                self.counts["dropped"] += outbox.dropped

        dialer.task = spawn(self._tasks, run())
        return dialer

    async def _attempt(self, target: str, channel: str, dialer: Dialer) -> float:
        """Dials and runs one link. Returns how many seconds it was open."""
        node = node_of(VoterId(target))
        address = self._resolve(node)
        if address is None or not self._handshake.cluster or not self._running:
            return 0.0
        self.counts["dials"] += 1
        far_seconds = self._far_seconds(node)
        try:
            ws = await self._handshake.connect(
                address, channel, own=partial(spawn, self._tasks), far_seconds=far_seconds
            )
        except (aiohttp.ClientError, OSError, ValueError) as error:
            self._failed(node, address, error)
            return 0.0
        peer = await self._handshake.greet(ws, target, channel, address, far_seconds)
        if peer is None:
            return 0.0
        link = self._link(ws, channel, peer, dialed=True, outbox=dialer.outbox)
        dialer.link = link
        try:
            await self._live(link)
        finally:
            dialer.link = None
            dialer.wanted_at = max(dialer.wanted_at, link.sent_at)
        return link.age

    def _failed(self, node: NodeId, address: str, error: Exception) -> None:
        self.counts["dial_failures"] += 1
        self._handshake.log_limited(("dial", node), "cannot dial %s at %s: %s", node, address, describe_error(error))
        cause = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
        if isinstance(cause, ConnectionError) and self._table.refused(node):
            self.on_link(node, False)

    # -- being dialled ---------------------------------------------------------------------------------------------

    async def serve(self, request: web.Request, *, untrusted: str | None = None) -> web.WebSocketResponse[bool]:
        """The handler of ``GET /peer/link``, after the check that the caller may use it. `untrusted` is the name in a
        worker's credential, which opens no channel of Raft."""
        if not self._running:
            raise web.HTTPServiceUnavailable(reason="this node is stopping")
        ws = self._handshake.upgrade()
        task = asyncio.current_task()
        assert task is not None
        self._handlers.add(task)
        try:
            await ws.prepare(request)
            await self._accept(ws, request.query.get("channel", ""), str(request.remote), untrusted)
        finally:
            self._handlers.discard(task)
        return ws

    async def _accept(self, ws: Socket, channel: str, remote: str, untrusted: str | None) -> None:
        known = channel in self._consumers or (channel in RAFT and untrusted is None)
        peer = await self._handshake.accept(ws, channel=channel, known=known, remote=remote, only=untrusted)
        if peer is None:
            return
        link = self._link(ws, channel, peer, dialed=False, outbox=Outbox(LIMITS[channel]))
        link.untrusted = untrusted is not None
        for (target, other), dialer in self._dialers.items():
            if other == channel and node_of(VoterId(target)) == link.node:
                dialer.hurry()
        await self._live(link, encode(self._handshake.hello(peer.sender)))

    # -- both ------------------------------------------------------------------------------------------------------

    def _far_seconds(self, node: NodeId) -> float:
        return self._timing.far_extra_seconds if self._is_far(node) else 0.0

    def _link(self, ws: Socket, channel: str, peer: LinkHello, *, dialed: bool, outbox: Outbox) -> PeerLink:
        """Opens the link. Nothing is awaited between the last check of its peer and this."""
        consumer = self._consumers.get(channel)
        link = PeerLink(
            ws,
            channel=channel,
            peer=peer,
            dialed=dialed,
            outbox=outbox,
            deliver=consumer.link_message if consumer is not None else self._deliver,
            close_seconds=self._timing.close_seconds,
        )
        link.tune(self._far_seconds(link.node))
        self._quiet.clear()
        if self._table.add(link):
            self.on_link(link.node, True)
        if not self._running:
            link.shut(STOPPING, "this node is stopping")
        return link

    async def _live(self, link: PeerLink, greeting: bytes | None = None) -> None:
        end = LinkEnd(None, "it was cancelled")
        try:
            end = await link.run(greeting)
        except Exception:
            log.exception("closing the %s link with %s: a message could not be handled", link.channel, link.voter)
        finally:
            self._forget(link, end)

    def _forget(self, link: PeerLink, end: LinkEnd) -> None:
        if link not in self._table:
            return  # it was displaced by a newer process of its voter
        self.counts.update(sent=link.sent, received=link.received, frames=link.frames_sent)
        if not link.dialed:
            self.counts["dropped"] += link.outbox.dropped
        news = self._table.remove(link, broken=end.broken)
        consumer = self._consumers.get(link.channel)
        if consumer is not None:
            consumer.link_down(link)
        if not len(self._table):
            self._quiet.set()
        if not self._running:
            return
        if end.broken:
            self.counts["broken"] += 1
            key = ("broken", link.voter, link.channel)
            self._handshake.log_limited(key, "%s link with %s: %s", link.channel, link.voter, end.reason)
        if news:
            self.on_link(link.node, False)

    def _deliver(self, link: PeerLink, payload: bytes) -> None:
        self.on_receive(link.voter, payload)

    def _met_clone(self, voter: VoterId) -> None:
        self.on_clone(voter)

    def _displace(self, link: PeerLink) -> None:
        self._forget(link, LinkEnd(None, "its voter has been restarted"))
        link.disown()

    async def _sweep(self) -> None:
        """Closes idle outgoing links."""
        idle = self._timing.idle_seconds

        async def close_idle() -> None:
            for dialer in self._dialers.values():
                link = dialer.link
                if link is not None and not dialer.held and link.idle_seconds > idle:
                    link.shut(DONE, "idle")

        await run_periodically(close_idle, idle / 4, wait_first=True)
