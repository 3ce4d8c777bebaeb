"""Turns a connection into a link. Each side sends a hello, and either may reject the other with a reason."""

from __future__ import annotations

import asyncio
import logging
import os
import ssl
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Container, Coroutine
from functools import partial
from typing import Any

import aiohttp
from aiohttp import WSMsgType, web
from yarl import URL

from coordination.http.endpoint import bearer
from coordination.releases import why_too_old
from p2p.cluster.slow_peers import Connector, Patience
from p2p.cluster.transport import MAX_FRAME_BYTES
from p2p.cluster.transport.dialer import DialTiming, race
from p2p.cluster.transport.hello import (
    DONE,
    REFUSED,
    STOPPING,
    UNPROVEN,
    WIRE_VERSION,
    HelloRefused,
    LinkHello,
    check,
    close_reason,
    decode,
    encode,
    refusal,
)
from p2p.cluster.transport.link import PeerLink, Socket, sever
from p2p.cluster.transport.rate_limited_log import RateLimitedLog
from p2p.system.ids import VoterId

log = logging.getLogger(__name__)

PATH = "/peer/link"
Own = Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]]


class Handshake:
    """Outgoing links use `connect` and `greet`, and incoming ones `upgrade` and `accept`.

    `rivals` lists the links of another process of a voter, `displace` removes one, and `on_clone` reports a rejected
    duplicate. `greet` and `accept` await nothing after their last check, so it holds until the caller awaits.
    """

    def __init__(
        self,
        *,
        cluster: str,
        voter: VoterId,
        boot: str,
        token: str | None,
        tls: ssl.SSLContext | None,
        timing: DialTiming,
        rivals: Callable[[VoterId, str], list[PeerLink]],
        displace: Callable[[PeerLink], None],
        on_clone: Callable[[VoterId], None],
    ) -> None:
        self.cluster, self.voter, self._boot = cluster, voter, boot
        self.refused: Counter[str] = Counter()  # by `HelloRefused.kind`
        self.removed: Container[str] = ()  # the nodes that are locked out
        self.outdated: Container[str] = ()
        self._headers = bearer(token)
        self._tls = tls
        self._timing = timing
        self._patience = Patience()
        self._rivals, self._displace, self._on_clone = rivals, displace, on_clone
        self._limited_log = RateLimitedLog(log, timing.log_every_seconds, time.monotonic)
        self._unidentified: set[Any] = set()  # accepted sockets on which no hello has come yet
        self._closing = False
        self._session: aiohttp.ClientSession | None = None

    async def start(self) -> None:
        assert self._session is None, "a node's links start once"
        self._session = aiohttp.ClientSession(
            connector=Connector(self._patience, limit=0, force_close=True),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(total=None),
            headers=self._headers,
        )

    def refuse_new(self) -> None:
        """Closes the connections that have sent no hello yet, at shutdown."""
        self._closing = True
        for connection in self._unidentified:
            sever(connection)

    async def close(self) -> None:
        if self._session is not None:
            await self._session.close()

    def use_token(self, token: str | None) -> None:
        self._headers |= bearer(token)
        if self._session is not None:
            self._session.headers.update(bearer(token))

    def hello(self, to: str) -> LinkHello:
        return LinkHello(WIRE_VERSION, self.cluster, self.voter, to, self._boot, time.time_ns() // 1_000_000)

    def log_limited(self, key: object, text: str, *values: object, level: int = logging.INFO) -> None:
        self._limited_log.log(level, str(key), text, *values)

    # -- dialling --------------------------------------------------------------------------------------------------

    async def connect(self, address: str, channel: str, *, own: Own, far_seconds: float) -> Socket:
        """A new connection, before the hellos. Raises ClientError, OSError, ValueError (not an address)."""
        timing, extra = self._timing, self._patience.extra_seconds(address)

        def discard(ws: Socket) -> None:
            own(close(ws, timing.close_seconds, code=DONE, reason=b"the other attempt was faster"))

        try:
            async with asyncio.timeout(timing.connect_seconds + extra + far_seconds):
                attempt = partial(self._connect, address, channel)
                return await race(attempt, timing.second_attempt_seconds + extra, own=own, discard=discard)
        except TimeoutError:
            self._patience.timed_out(address, extra)
            raise

    async def _connect(self, address: str, channel: str) -> Socket:
        assert self._session is not None
        scheme = "http" if self._tls is None else "https"
        return await self._session.ws_connect(
            URL.build(scheme=scheme, authority=address, path=PATH, query={"channel": channel}),
            ssl=self._tls or True,
            timeout=aiohttp.ClientWSTimeout(ws_close=self._timing.close_seconds),
            autoping=False,
            heartbeat=self._timing.ping_seconds,
            max_msg_size=MAX_FRAME_BYTES + 1,
        )

    async def greet(self, ws: Socket, target: str, channel: str, address: str, far_seconds: float) -> LinkHello | None:
        """Exchanges hellos on an outgoing connection. Returns the peer's, or None after closing the connection."""
        ours, extra = self.hello(target), self._patience.extra_seconds(address)
        try:
            async with asyncio.timeout(self._timing.hello_seconds + extra + far_seconds):
                await ws.send_bytes(encode(ours))
                peer = await receive_hello(ws)
                await self._admit(peer, ours, _always_alive)  # it has just replied, so it is alive
                return peer
        except HelloRefused as refused:
            await self._refuse(ws, refused, f"{target} at {address}")
        except (aiohttp.ClientError, OSError) as error:
            if isinstance(error, TimeoutError):
                self._patience.timed_out(address, extra)
            self.log_limited(
                ("no hello", target), "no %s link with %s: %s", channel, target, str(error) or "no hello in time"
            )
            await close(ws, self._timing.close_seconds, code=UNPROVEN, reason=b"no hello in time")
        except asyncio.CancelledError:
            await close(ws, self._timing.close_seconds, code=STOPPING, reason=b"stopping")
            raise
        return None

    # -- being dialled ---------------------------------------------------------------------------------------------

    def upgrade(self) -> web.WebSocketResponse[bool]:
        return web.WebSocketResponse(
            timeout=self._timing.close_seconds,
            autoping=False,
            heartbeat=self._timing.ping_seconds,
            compress=False,
            max_msg_size=MAX_FRAME_BYTES + 1,
        )

    async def accept(
        self, ws: Socket, *, channel: str, known: bool, remote: str, only: str | None = None
    ) -> LinkHello | None:
        """Receives and checks the hello on an incoming connection, which must name the node `only` if that is given.
        Returns None after closing the connection."""
        connection = ws.get_extra_info("socket")
        self._unidentified.add(connection)
        if self._closing:
            sever(connection)
        extra = self._patience.extra_seconds(remote)
        try:
            async with asyncio.timeout(self._timing.hello_seconds + extra):
                peer = await receive_hello(ws)
                if not known:
                    raise HelloRefused("channel", f"there is no channel {channel!a} here")
                if only not in (None, peer.node):
                    raise HelloRefused("node", f"your credential is that of {only}")
                await self._admit(peer, self.hello(""), partial(answers_ping, ws, self._timing.proof_seconds))
                return peer
        except HelloRefused as refused:
            await self._refuse(ws, refused, remote)
        except (aiohttp.ClientError, OSError) as error:
            if isinstance(error, TimeoutError):
                self._patience.timed_out(remote, extra)
            # A port scanner, the slower of two attempts, or a peer that died: not worth a line in the log.
            await close(ws, self._timing.close_seconds, code=UNPROVEN, reason=b"no hello in time")
        finally:
            self._unidentified.discard(connection)
        return None

    # -- both ------------------------------------------------------------------------------------------------------

    async def _admit(self, peer: LinkHello, ours: LinkHello, is_alive: Callable[[], Awaitable[bool]]) -> None:
        """Raises HelloRefused, or ConnectionError if the peer has gone meanwhile."""
        check(peer, ours)
        try:
            if peer.sender == self.voter:
                raise HelloRefused("clone", f"you are {peer.sender}, and so am I: one of us is a copy")
            await self._ensure_only_one(peer, is_alive)
        except HelloRefused:
            self._on_clone(peer.sender)
            raise
        if peer.node in self.removed:
            raise HelloRefused("removed", f"{peer.node} was removed from the cluster")
        if peer.node in self.outdated:
            raise HelloRefused("version", why_too_old(peer.node))

    async def _ensure_only_one(self, peer: LinkHello, is_alive: Callable[[], Awaitable[bool]]) -> None:
        """Displaces the links of the peer's previous process. Nothing is awaited after the last check.

        A new boot id while old links are open means a restart or a clone. Only a pong *after* the hello proves that
        both are alive, since earlier messages may have been buffered. Raises HelloRefused for a clone, or
        ConnectionResetError if the new process has gone.
        """
        while standing := self._rivals(peer.sender, peer.boot):
            proofs = await asyncio.gather(*(rival.alive(self._timing.proof_seconds) for rival in standing))
            if any(proofs):
                if not await is_alive():
                    raise ConnectionResetError("the peer disconnected during the handshake")
                raise HelloRefused("clone", f"{peer.sender} is already connected and alive: one is a copy")
            for rival in standing:
                self._displace(rival)

    async def _refuse(self, ws: Socket, refused: HelloRefused, who: str) -> None:
        self.refused[refused.kind] += 1
        self.log_limited((refused.kind, who), "no link with %s: %s", who, refused, level=logging.WARNING)
        await close(ws, self._timing.close_seconds, code=REFUSED, reason=close_reason(refused))


async def _always_alive() -> bool:
    return True


async def receive_hello(ws: Socket) -> LinkHello:
    """Waits for the peer's hello, replying to pings meanwhile. Raises HelloRefused or ConnectionError."""
    while True:
        message = await ws.receive()
        if message.type is WSMsgType.BINARY:
            return decode(message.data)
        if message.type is WSMsgType.PING:
            await ws.pong(bytes(message.data))
        elif message.type is WSMsgType.PONG:
            continue
        elif message.type is WSMsgType.CLOSE and message.data >= 4000:
            raise refusal(str(message.extra))
        elif message.type is WSMsgType.TEXT:
            raise HelloRefused("hello", "this is not a hello: a text frame")
        else:
            raise ConnectionResetError("the connection ended before the hello")


async def answers_ping(ws: Socket, timeout: float) -> bool:
    """Whether the peer responds to a ping now. It may have died while its hello waited in a buffer."""
    nonce = os.urandom(8)
    try:
        async with asyncio.timeout(timeout):
            await ws.ping(nonce)
            while True:
                message = await ws.receive()
                if message.type is WSMsgType.PONG and bytes(message.data) == nonce:
                    return True
                if message.type not in (WSMsgType.PING, WSMsgType.PONG):
                    return False
    except (OSError, aiohttp.ClientError):
        return False


async def close(ws: Socket, timeout: float, *, code: int, reason: bytes) -> None:
    """Closes without waiting for a peer that does not read."""
    try:
        async with asyncio.timeout(timeout):
            await ws.close(code=code, message=reason)
    except (OSError, aiohttp.ClientError):
        pass  # the peer is gone or unresponsive
