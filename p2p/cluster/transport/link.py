"""One open socket between two nodes, with one reader task and one writer task.

Payloads queued while the writer is busy are batched. If the peer stops reading, the outbox drops payloads, and the
kernel closes the connection once data stays unacknowledged for two seconds (TCP_USER_TIMEOUT), or longer if
the peer is far.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import time
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, TypeAlias

import aiohttp
from aiohttp import WSMsgType, web

from p2p.cluster.transport import TransportError, ignore
from p2p.cluster.transport.hello import DONE, LinkHello
from p2p.cluster.transport.outbox import Outbox
from p2p.system.ids import NodeId, VoterId

# Quoted, because these classes are generic only since aiohttp 3.14.
Socket: TypeAlias = "aiohttp.ClientWebSocketResponse[bool] | web.WebSocketResponse[bool]"
TCP_USER_TIMEOUT_MS = 2_000
MAX_CONTROL_FRAMES = 64  # queued pings and pongs; further ones are dropped
_LENGTH = struct.Struct(">I")


@dataclass(frozen=True, slots=True)
class LinkEnd:
    """How a link ended. `code` is that of the close frame; None: the link broke."""

    code: int | None
    reason: str

    @property
    def broken(self) -> bool:
        """True unless the link was closed because it was not needed any more."""
        return self.code != DONE


class PeerLink:
    """`deliver` gets every payload, in order, on the event loop. `run` returns when the link has ended."""

    def __init__(
        self,
        ws: Socket,
        *,
        channel: str,
        peer: LinkHello,
        dialed: bool,
        outbox: Outbox,
        deliver: Callable[[PeerLink, bytes], None],
        close_seconds: float,
    ) -> None:
        self._ws = ws
        self._socket = ws.get_extra_info("socket")
        self._deliver = deliver
        self._close_seconds = close_seconds
        self.outbox = outbox
        self.channel, self.dialed = channel, dialed
        self.voter: VoterId = peer.sender
        self.node: NodeId = peer.node
        self.boot = peer.boot
        self.untrusted = False  # the peer has dialled with a worker's credential
        # the peer's clock offset, less the network delay
        self.clock_ahead_ms = peer.time_ms - time.time_ns() // 1_000_000
        self._now = asyncio.get_running_loop().time
        self.opened_at = self.sent_at = self.heard_at = self._now()
        self.sent = self.received = self.frames_sent = 0
        self._control_frames: deque[tuple[WSMsgType, bytes]] = deque()
        self._awaited_pongs: dict[bytes, asyncio.Future[bool]] = {}
        self._idle: asyncio.Future[None] | None = None  # the writer waits on it
        self._ending: LinkEnd | None = None

    def send(self, payload: bytes) -> bool:
        """Returns False if the outbox is full and this payload was dropped."""
        self.sent_at = self._now()
        fits = self.outbox.put(payload)
        self._wake()
        return fits

    def shut(self, code: int, reason: str) -> None:
        """Closes when the queue has been sent, but within `close_seconds`. `run` returns then."""
        if self._ending is None:
            self._ending = LinkEnd(code, reason)
            self._wake()
            asyncio.get_running_loop().call_later(self._close_seconds, self.sever)

    def disown(self) -> None:
        """Closes at once, and ignores payloads that still arrive."""
        self._deliver = ignore
        self.sever()

    def sever(self) -> None:
        sever(self._socket)

    def tune(self, extra_seconds: float) -> None:
        """Sets the socket's options. Data may stay unacknowledged for `extra_seconds` longer than usual."""
        if self._socket is None:
            return
        timeout_ms = TCP_USER_TIMEOUT_MS + round(extra_seconds * 1000)
        with suppress(OSError):  # already closed
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, timeout_ms)

    async def alive(self, timeout: float) -> bool:
        """Whether the peer responds to a ping now."""
        nonce = os.urandom(8)
        pong: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        self._awaited_pongs[nonce] = pong
        self._queue_control(WSMsgType.PING, nonce)
        try:
            async with asyncio.timeout(timeout):
                return await pong
        except TimeoutError:
            return False
        finally:
            del self._awaited_pongs[nonce]

    @property
    def age(self) -> float:
        return self._now() - self.opened_at

    @property
    def idle_seconds(self) -> float:
        """Seconds since a payload was sent or received."""
        return self._now() - max(self.sent_at, self.heard_at)

    async def run(self, greeting: bytes | None = None) -> LinkEnd:
        """Sends the greeting, then reads until the link ends. Always closes the socket."""
        writer = asyncio.create_task(self._write(greeting))
        try:
            end = await self._read()
        finally:
            if self._ending is None:
                writer.cancel()
            try:
                async with asyncio.timeout(self._close_seconds):
                    await asyncio.wait({writer})
                    await self._ws.close()
            except TimeoutError:
                pass  # the peer is not reading
            self.sever()
            writer.cancel()
            await asyncio.wait({writer})
            self.outbox.clear()
            for pong in self._awaited_pongs.values():
                if not pong.done():
                    pong.set_result(False)
        return self._ending or end

    async def _read(self) -> LinkEnd:
        receive, now = self._ws.receive, self._now
        while True:
            message = await receive()
            if message.type is WSMsgType.BINARY:
                self.heard_at = now()
                try:
                    payloads = unpack_frame(message.data)
                except BadFrame as error:
                    return LinkEnd(None, str(error))
                self.received += len(payloads)
                for payload in payloads:
                    self._deliver(self, payload)
            elif message.type is WSMsgType.PING:
                self._queue_control(WSMsgType.PONG, message.data)
            elif message.type is WSMsgType.PONG:
                pong = self._awaited_pongs.get(bytes(message.data))
                if pong is not None and not pong.done():
                    pong.set_result(True)
            else:
                return _end_of(message)

    async def _write(self, greeting: bytes | None) -> None:
        """Runs until the link ends. The reader reports a broken socket."""
        ws, outbox = self._ws, self.outbox
        try:
            if greeting is not None:
                await ws.send_bytes(greeting)
            while True:
                if self._control_frames:
                    kind, data = self._control_frames.popleft()
                    await (ws.pong(data) if kind is WSMsgType.PONG else ws.ping(data))
                elif batch := outbox.take():
                    self.sent += len(batch)
                    self.frames_sent += 1
                    await ws.send_bytes(pack_frame(batch))
                elif self._ending is not None:
                    await ws.close(code=self._ending.code or DONE, message=self._ending.reason.encode())
                    return
                else:
                    self._idle = asyncio.get_running_loop().create_future()
                    await self._idle
        except (OSError, aiohttp.ClientError):
            self.sever()

    def _queue_control(self, kind: WSMsgType, data: bytes) -> None:
        if len(self._control_frames) < MAX_CONTROL_FRAMES:
            self._control_frames.append((kind, bytes(data)))
            self._wake()

    def _wake(self) -> None:
        idle = self._idle
        if idle is not None and not idle.done():
            idle.set_result(None)


def _end_of(message: Any) -> LinkEnd:
    if message.type is WSMsgType.CLOSE:
        return LinkEnd(message.data, str(message.extra or "closed by the peer"))
    if message.type is WSMsgType.TEXT:
        return LinkEnd(None, "a text frame, which no version sends")
    return LinkEnd(None, str(message.data) if message.data else "the connection broke")


def sever(connection: Any) -> None:
    """Shuts down the underlying socket, which works even if the peer does not read."""
    if connection is None:
        return
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        pass  # already closed


class BadFrame(TransportError):
    """A message whose size does not match its length prefixes."""


def pack_frame(payloads: Sequence[bytes]) -> bytes:
    """One WebSocket message, with each payload after its length as four big-endian bytes."""
    if len(payloads) == 1:
        return _LENGTH.pack(len(payloads[0])) + payloads[0]
    parts: list[bytes] = []
    for payload in payloads:
        parts += (_LENGTH.pack(len(payload)), payload)
    return b"".join(parts)


def unpack_frame(frame: bytes) -> list[bytes]:
    """The payloads of a message. Raises BadFrame."""
    payloads = []
    at, end = 0, len(frame)
    while at < end:
        start = at + 4
        if start > end:
            raise BadFrame("a message ends within a length")
        at = start + _LENGTH.unpack_from(frame, at)[0]
        payloads.append(frame[start:at])
    if at != end:
        raise BadFrame("a message ends within a payload")
    return payloads
