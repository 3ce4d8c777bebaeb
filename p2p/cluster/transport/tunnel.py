"""HTTP requests to an outbound-only node, over the ``tunnel`` link that it holds open to each anchor.

The node replays each request to its own HTTP port on loopback with the cluster's token, and streams the response back.
It gives a two-way stream to `Tunnel.on_connect` instead.

The tunnel of an untrusted node carries requests only towards that node, and its anchor checks the responses.
"""

from __future__ import annotations

import asyncio
import itertools
import logging
import math
import re
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterable
from contextlib import suppress
from typing import Any, Self

import aiohttp
import msgpack
from yarl import URL

from coordination.http.endpoint import bearer
from p2p.cluster.transport.headers import Headers, of_answer, of_request, of_untrusted_answer
from p2p.cluster.transport.hello import REFUSED
from p2p.cluster.transport.link import PeerLink
from p2p.cluster.transport.links import PeerLinks
from p2p.cluster.transport.streams import (
    CREDIT,
    DATA,
    END,
    HEAD,
    OPEN,
    RESET,
    NoTunnel,
    TunnelBusy,
    TunnelError,
    TunnelFailed,
    TunnelLost,
    TunnelMisused,
    TunnelStream,
    TunnelTimeout,
    reset_error,
)
from p2p.system.ids import NodeId
from p2p.system.tasks import spawn

log = logging.getLogger(__name__)

CHANNEL = "tunnel"
MAX_STREAMS = 512  # on one link, each way; each warm worker of an executor holds one, and needs another to get a call
MAX_HEAD_BYTES = 64 * 1024
MAX_UNTRUSTED_BYTES = 4 << 20  # of an untrusted node's response that is read whole
LOOPBACK_CONNECT_SECONDS = 5.0
OPENING_SECONDS, LOOK_SECONDS = 3.0, 0.05  # the longest wait for a tunnel that is about to open, and its steps
CONNECT, CONNECTED = "CONNECT", 101
_METHOD = re.compile(r"[A-Z]{1,16}")
_PATH = re.compile(r"/[!-~]*")


class TunnelResponse:
    """A streaming response. Use ``async with``: until it is read or closed, the request keeps running remotely."""

    def __init__(self, stream: TunnelStream, status: int, headers: Headers, *, most_bytes: float = math.inf) -> None:
        self.status, self._most_bytes = status, most_bytes
        self.headers = headers  # from the node's server, without hop-by-hop ones
        self.chunks: AsyncIterator[bytes] = stream.chunks()  # raises TunnelError if the response is truncated
        self.stream = stream

    async def read(self) -> bytes:
        body = bytearray()
        async for chunk in self.chunks:
            body += chunk
            if len(body) > self._most_bytes:
                raise TunnelFailed(f"the response is larger than {self._most_bytes} bytes")
        return bytes(body)

    def close(self) -> None:
        self.stream.close("cancelled", "the response is no longer wanted")

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        self.close()


class _Side:
    """The streams of one link. The side that dialled the link gives its requests odd numbers, the other even ones."""

    def __init__(self, link: PeerLink) -> None:
        self.link = link
        self.streams: dict[int, TunnelStream] = {}
        self.serving: dict[int, asyncio.Task[None]] = {}
        self.opened = 0  # outgoing requests in progress
        self.accepted = 0  # incoming requests in progress
        self._numbers = itertools.count(1 if link.dialed else 2, 2)

    def open(self) -> TunnelStream:
        """Raises TunnelBusy."""
        if self.opened >= MAX_STREAMS:
            raise TunnelBusy(f"{MAX_STREAMS} requests to node {self.link.node} are in progress")
        self.opened += 1
        return self._add(next(self._numbers), self._closed)

    def accept(self, number: int) -> TunnelStream:
        """Raises TunnelMisused."""
        if number in self.streams or number % 2 == self.link.dialed:
            raise TunnelMisused(f"stream {number} is not the peer's to open")
        self.accepted += 1
        return self._add(number, self._served)

    def _add(self, number: int, done: Callable[[TunnelStream], None]) -> TunnelStream:
        stream = self.streams[number] = TunnelStream(number, self.write, done)
        return stream

    def _closed(self, stream: TunnelStream) -> None:
        self.opened -= 1
        self.streams.pop(stream.number, None)

    def _served(self, stream: TunnelStream) -> None:
        self.accepted -= 1
        self.streams.pop(stream.number, None)

    def write(self, frame: list[Any]) -> None:
        """Sends a frame, or closes the link if its queue is full, because no frame may be lost."""
        if not self.link.send(msgpack.packb(frame)):
            self.link.sever()


class Tunnel:
    """Both ends of all tunnels. Incoming requests go to `base_url` with `token`, or are rejected if it is None."""

    def __init__(
        self, links: PeerLinks, *, base_url: str | None, token: str | None = None, tls: ssl.SSLContext | None = None
    ) -> None:
        self._links, self._tls = links, tls
        self._base_url = base_url.rstrip("/") if base_url is not None else None
        self._token = token
        self._sides: dict[PeerLink, _Side] = {}
        self._tasks: set[asyncio.Task[Any]] = set()
        self._session: aiohttp.ClientSession | None = None
        self.on_connect: dict[str, Callable[[str, TunnelStream], Awaitable[None]]] = {}  # by the start of the path
        self.is_opening: Callable[[NodeId], bool] = lambda node: False  # whether a missing tunnel is worth a wait
        links.carry(CHANNEL, self)

    async def start(self) -> None:
        """To be called before the links start."""
        self._session = aiohttp.ClientSession(
            connector=aiohttp.TCPConnector(limit=0, ssl=self._tls or True),
            cookie_jar=aiohttp.DummyCookieJar(),
            auto_decompress=False,
            skip_auto_headers=("Accept", "Accept-Encoding", "Content-Type", "User-Agent"),
        )

    async def stop(self) -> None:
        """Call before the links stop. Pending requests raise TunnelLost."""
        for side in list(self._sides.values()):
            self._lose(side, "this node is stopping")
        await asyncio.gather(*self._tasks, return_exceptions=True)
        if self._session is not None:
            await self._session.close()

    def use_token(self, token: str | None) -> None:
        self._token = token

    def hold(self, anchors: Collection[NodeId]) -> None:
        """Keeps a tunnel open to exactly these nodes, for a node that cannot be dialled."""
        self._links.hold(anchors, channels=(CHANNEL,))

    def reaches(self, node: NodeId) -> bool:
        """Whether the node holds a tunnel to this one."""
        return self._links.newest(node, CHANNEL) is not None

    async def open(
        self,
        node: NodeId,
        method: str,
        path_qs: str,
        *,
        headers: Iterable[tuple[str, str]] = (),
        body: bytes = b"",
        timeout: float,
        only_trusted: bool = False,
    ) -> TunnelResponse:
        """Sends a request and waits up to `timeout` seconds for the response's head. The body has no timeout.
        If the node is about to open its tunnel, the request first waits for that, for no longer than `timeout`.

        After NoTunnel, TunnelBusy or ValueError nothing was sent. After TunnelTimeout, TunnelLost or TunnelFailed the
        request may have been executed.
        """
        if not _METHOD.fullmatch(method) or not _PATH.fullmatch(path_qs):
            raise ValueError(f"not a request: {method!a} {path_qs!a}")
        with suppress(TimeoutError):
            async with asyncio.timeout(min(timeout, OPENING_SECONDS)):
                while not self.reaches(node) and self.is_opening(node):  # noqa: ASYNC110 - time is one of the conditions
                    await asyncio.sleep(LOOK_SECONDS)
        link = self._links.newest(node, CHANNEL)
        if link is None or (only_trusted and link.untrusted):
            raise NoTunnel(f"node {node} holds no tunnel open to this node")
        head = of_request(headers)
        if sum(len(name) + len(value) for name, value in head) + len(path_qs) > MAX_HEAD_BYTES:
            raise ValueError(f"the request's head is larger than {MAX_HEAD_BYTES} bytes")
        side = self._side(link)
        stream = side.open()
        try:
            async with asyncio.timeout(timeout):
                side.write([OPEN, stream.number, method, path_qs, head, len(body)])
                if body:
                    spawn(self._tasks, _pump(stream, body))
                if link.untrusted:
                    return _from_untrusted(stream, method, *await stream.head())
                return TunnelResponse(stream, *await stream.head())
        except TimeoutError:
            raise TunnelTimeout(f"node {node} did not start to respond within {timeout:g} s") from None
        finally:
            if not stream.answered:
                stream.close("cancelled", "the caller stopped waiting")

    async def connect(self, node: NodeId, path: str, *, timeout: float) -> TunnelStream | None:
        """Opens a two-way stream, which the caller must end. Returns None if the node's release has no such streams.
        Raises TunnelError."""
        response = await self.open(node, CONNECT, path, timeout=timeout)
        if response.status == CONNECTED:
            return response.stream
        response.close()
        return None

    # -- from the link ---------------------------------------------------------------------------------------------

    def link_message(self, link: PeerLink, payload: bytes) -> None:
        side = self._side(link)
        try:
            kind, number, *rest = msgpack.unpackb(payload)
            self._take(side, kind, number, rest)
        except (TunnelMisused, ValueError, TypeError, OverflowError, msgpack.exceptions.UnpackException) as error:
            log.warning("closing the tunnel with %s: %s", link.voter, error)
            link.shut(REFUSED, f"tunnel: {error}"[:100])

    def link_down(self, link: PeerLink) -> None:
        if link in self._sides:
            self._lose(self._sides[link], f"the tunnel with node {link.node} broke")

    def _take(self, side: _Side, kind: int, number: int, rest: list[Any]) -> None:
        if kind == OPEN:
            if side.link.untrusted:  # the request would be replayed with the cluster token
                raise TunnelMisused("an untrusted node cannot send requests through its tunnel")
            self._accept(side, number, *rest)
            return
        stream = side.streams.get(number)
        if stream is None:
            return  # the stream has ended here, and the other end did not know yet
        if kind == DATA:
            stream.on_data(*rest)
        elif kind == CREDIT:
            stream.on_credit(*rest)
        elif kind == END:
            stream.on_end()
        elif kind == HEAD and number not in side.serving:
            status, headers = rest
            stream.on_head(int(status), tuple((str(name), str(value)) for name, value in headers))
        elif kind == RESET:
            stream.fail(reset_error(*rest))
            if number in side.serving:
                side.serving[number].cancel()
        else:
            raise TunnelMisused(f"a frame of kind {kind!a}")

    def _accept(self, side: _Side, number: int, method: str, path: str, headers: list[list[str]], length: int) -> None:
        if not isinstance(length, int) or length < 0:
            raise TunnelMisused("invalid body length")
        stream = side.accept(number)
        if self._base_url is None or not _METHOD.fullmatch(method) or not _PATH.fullmatch(path):
            stream.close("failed", "this node takes no such request through a tunnel")
        elif side.accepted > MAX_STREAMS:
            stream.close("busy", f"{MAX_STREAMS} requests from this tunnel are in progress")
        else:
            pairs = [(str(name), str(value)) for name, value in headers]
            serving = (
                self._serve_stream(side, stream, path)
                if method == CONNECT
                else self._perform(side, stream, method, path, pairs, length)
            )
            task = side.serving[number] = spawn(self._tasks, serving)
            task.add_done_callback(lambda _: side.serving.pop(number, None))

    async def _serve_stream(self, side: _Side, stream: TunnelStream, path: str) -> None:
        try:
            if serve := next((handler for prefix, handler in self.on_connect.items() if path.startswith(prefix)), None):
                side.write([HEAD, stream.number, CONNECTED, []])
                await serve(path, stream)
                stream.end()
        finally:
            stream.close("failed", "this node is starting or stopping")

    async def _perform(
        self, side: _Side, stream: TunnelStream, method: str, path: str, headers: list[tuple[str, str]], length: int
    ) -> None:
        """Replays a tunnelled request to this node's own port, and sends the response back."""
        assert self._session is not None
        sent = [*of_request(headers), *bearer(self._token).items()]
        if length:
            sent.append(("Content-Length", str(length)))
        try:
            async with self._session.request(
                method,
                URL(f"{self._base_url}{path}", encoded=True),
                headers=sent,
                data=stream.body(length) if length else None,
                allow_redirects=False,
                timeout=aiohttp.ClientTimeout(total=None, sock_connect=LOOPBACK_CONNECT_SECONDS),
            ) as response:
                side.write([HEAD, stream.number, response.status, of_answer(response.headers.items())])
                async for chunk in response.content.iter_any():
                    await stream.send(chunk)
            stream.end()
        except TunnelError:
            pass  # the requesting node has gone
        except (aiohttp.ClientError, OSError, ValueError) as error:
            stream.close("failed", f"{type(error).__name__}: {error}")
        finally:
            stream.close("failed", "the request was given up")

    # -- both ------------------------------------------------------------------------------------------------------

    def _side(self, link: PeerLink) -> _Side:
        side = self._sides.get(link)
        if side is None:
            side = self._sides[link] = _Side(link)
        return side

    def _lose(self, side: _Side, why: str) -> None:
        self._sides.pop(side.link, None)
        for stream in list(side.streams.values()):
            stream.fail(TunnelLost(why))
        for task in side.serving.values():
            task.cancel()


def _from_untrusted(stream: TunnelStream, method: str, status: int, headers: Headers) -> TunnelResponse:
    """Raises TunnelFailed for a redirect, a demand for a token, and any status that has no body. Bytes that followed
    such a status, or the response to HEAD, would be read as the next response on the connection that relays them."""
    is_usual = status in (200, 201, 202, 206) or (400 <= status < 600 and status not in (401, 407))
    if not is_usual and (method, status) != (CONNECT, CONNECTED):
        stream.close("cancelled", "the status is not allowed")
        raise TunnelFailed("it responded with a status that an untrusted node may not use")
    response = TunnelResponse(stream, status, of_untrusted_answer(headers), most_bytes=MAX_UNTRUSTED_BYTES)
    if method == "HEAD":
        response.chunks = _no_chunks()
    return response


async def _no_chunks() -> AsyncIterator[bytes]:
    for chunk in list[bytes]():
        yield chunk


async def _pump(stream: TunnelStream, body: bytes) -> None:
    """Sends a request's body as fast as the other end reads it."""
    with suppress(TunnelError):  # the caller gets the error while it waits for the response
        await stream.send(body)
