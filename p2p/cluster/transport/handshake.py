"""The handshake that makes a connection a link: each side sends a hello, and either side may refuse with a reason.

The rules are in `hello` and `ensure_only_one`. `links` and `dialer` decide which links there are and when to dial. The
token is sent to every node that is dialled, and is never logged.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Coroutine
from functools import partial
from typing import Any

import aiohttp
from aiohttp import web
from yarl import URL

from coordination.http.endpoint import bearer
from p2p.cluster.transport import MAX_FRAME_BYTES
from p2p.cluster.transport.dialer import Timing, race
from p2p.cluster.transport.greeting import answers_ping, close, receive_hello
from p2p.cluster.transport.hello import (
    DONE,
    REFUSED,
    STOPPING,
    UNPROVEN,
    WIRE_VERSION,
    Hello,
    HelloRefused,
    check,
    close_reason,
    encode,
)
from p2p.cluster.transport.link import Link, Socket, sever, tune
from p2p.cluster.transport.rate_limited_log import RateLimitedLog
from p2p.ids import VoterId

log = logging.getLogger(__name__)

PATH = "/peer/link"
Own = Callable[[Coroutine[Any, Any, Any]], asyncio.Task[Any]]


class Handshake:
    """This node's identity, and the two ways to a link: `connect` and `greet` for a node that is dialled, `upgrade` and
    `accept` for one that dials.

    `rivals` gives the links that another process of a voter has, and `displace` removes one. `on_clone` is called for
    every voter that is refused because another living process is the same voter. `greet` and `accept` await nothing
    after their last check, so its result holds until the caller awaits something."""

    def __init__(
        self,
        *,
        cluster: str,
        voter: VoterId,
        boot: str,
        token: str | None,
        tls: ssl.SSLContext | None,
        timing: Timing,
        rivals: Callable[[VoterId, str], list[Link]],
        displace: Callable[[Link], None],
        on_clone: Callable[[VoterId], None],
    ) -> None:
        self.cluster, self.voter, self._boot = cluster, voter, boot
        self.refused: Counter[str] = Counter()  # by `HelloRefused.kind`
        self._headers = bearer(token)
        self._tls = tls
        self._timing = timing
        self._rivals, self._displace, self._on_clone = rivals, displace, on_clone
        self._limited_log = RateLimitedLog(log, timing.log_every_seconds, time.monotonic)
        self._unidentified: set[Any] = set()  # accepted sockets on which no hello has come yet
        self._closing = False
        self._session: aiohttp.ClientSession | None = None

    async def start(self) -> None:
        """Once."""
        assert self._session is None, "a node's links start once"
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, force_close=True, socket_factory=_tuned_socket),
            cookie_jar=aiohttp.DummyCookieJar(),
            timeout=aiohttp.ClientTimeout(total=None),
            headers=self._headers,
        )

    def refuse_new(self) -> None:
        """The node is stopping: ends the connections on which no hello has come yet."""
        self._closing = True
        for connection in self._unidentified:
            sever(connection)

    async def close(self) -> None:
        """After the last dial."""
        if self._session is not None:
            await self._session.close()

    def hello(self, to: str) -> Hello:
        """This node's own hello."""
        return Hello(WIRE_VERSION, self.cluster, self.voter, to, self._boot, time.time_ns() // 1_000_000)

    def log_limited(self, key: object, text: str, *values: object, level: int = logging.INFO) -> None:
        """Logs a line, but not the same one again and again."""
        self._limited_log.log(level, str(key), text, *values)

    # -- dialling --------------------------------------------------------------------------------------------------

    async def connect(self, address: str, channel: str, *, own: Own) -> Socket:
        """A new connection, before the hellos. Raises ClientError, OSError, ValueError (not an address)."""
        timing = self._timing

        def discard(ws: Socket) -> None:
            own(close(ws, timing.close_seconds, code=DONE, reason=b"the other attempt was faster"))

        async with asyncio.timeout(timing.connect_seconds):
            attempt = partial(self._connect, address, channel)
            return await race(attempt, timing.second_attempt_seconds, own=own, discard=discard)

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

    async def greet(self, ws: Socket, target: str, channel: str, address: str) -> Hello | None:
        """Exchanges the hellos on a connection that this node dialled, and returns the peer's. None: refused or failed,
        and the connection is closed."""
        ours = self.hello(target)
        try:
            async with asyncio.timeout(self._timing.hello_seconds):
                await ws.send_bytes(encode(ours))
                peer = await receive_hello(ws)
                await self._admit(peer, ours, _always_alive)  # its hello answers ours, so it is alive
                return peer
        except HelloRefused as refused:
            await self._refuse(ws, refused, f"{target} at {address}")
        except (aiohttp.ClientError, OSError) as error:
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
        """The answer to a peer's request for a WebSocket."""
        return web.WebSocketResponse(
            timeout=self._timing.close_seconds,
            autoping=False,
            heartbeat=self._timing.ping_seconds,
            compress=False,
            max_msg_size=MAX_FRAME_BYTES + 1,
        )

    async def accept(self, ws: Socket, *, channel: str, known: bool, remote: str) -> Hello | None:
        """The hello of a peer that has dialled this node, whose own hello is still to be sent. None: refused or failed,
        and the connection is closed."""
        connection = ws.get_extra_info("socket")
        if connection is not None:
            tune(connection)
        self._unidentified.add(connection)
        if self._closing:
            sever(connection)
        try:
            async with asyncio.timeout(self._timing.hello_seconds):
                peer = await receive_hello(ws)
                if not known:
                    raise HelloRefused("channel", f"there is no channel {channel!a} here")
                await self._admit(peer, self.hello(""), partial(answers_ping, ws, self._timing.proof_seconds))
                return peer
        except HelloRefused as refused:
            await self._refuse(ws, refused, remote)
        except (aiohttp.ClientError, OSError):
            # A port scanner, the slower of two attempts, or a peer that died: not worth a line in the log.
            await close(ws, self._timing.close_seconds, code=UNPROVEN, reason=b"no hello in time")
        finally:
            self._unidentified.discard(connection)
        return None

    # -- both ------------------------------------------------------------------------------------------------------

    async def _admit(self, peer: Hello, ours: Hello, is_alive: Callable[[], Awaitable[bool]]) -> None:
        """Raises HelloRefused, or ConnectionError if the peer has gone meanwhile."""
        check(peer, ours)
        try:
            if peer.sender == self.voter:
                raise HelloRefused("clone", f"you are {peer.sender}, and so am I: one of us is a copy")
            await ensure_only_one(
                peer,
                rivals=partial(self._rivals, peer.sender, peer.boot),
                is_alive=is_alive,
                displace=self._displace,
                proof_seconds=self._timing.proof_seconds,
            )
        except HelloRefused:
            self._on_clone(peer.sender)
            raise

    async def _refuse(self, ws: Socket, refused: HelloRefused, who: str) -> None:
        self.refused[refused.kind] += 1
        self.log_limited((refused.kind, who), "no link with %s: %s", who, refused, level=logging.WARNING)
        await close(ws, self._timing.close_seconds, code=REFUSED, reason=close_reason(refused))


async def _always_alive() -> bool:
    return True


def _tuned_socket(address: Any) -> socket.socket:
    family, kind, protocol, _, _ = address
    connection = socket.socket(family, kind, protocol)
    tune(connection)
    return connection


async def ensure_only_one(
    peer: Hello,
    *,
    rivals: Callable[[], list[Link]],
    is_alive: Callable[[], Awaitable[bool]],
    displace: Callable[[Link], None],
    proof_seconds: float,
) -> None:
    """Returns when no link of another process of the peer is left. `rivals` lists those links, `displace` removes one,
    and `is_alive` pings the new process. Nothing is awaited after the last check. Raises HelloRefused (another process
    is alive) or ConnectionResetError (the new one has gone).

    A voter that sends a new boot id while its old links are open was either restarted or copied. Only a ping that is
    answered *after* the hello proves that a second process is alive: earlier messages may have waited in this node's
    buffers while their senders died."""
    while standing := rivals():
        proofs = await asyncio.gather(*(rival.alive(proof_seconds) for rival in standing))
        if any(proofs):
            if not await is_alive():
                raise ConnectionResetError("it was gone before it could be let in")
            raise HelloRefused("clone", f"{peer.sender} is here already and lives: one is a copy")
        for rival in standing:
            displace(rival)
