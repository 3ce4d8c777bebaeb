"""Two-way byte streams over a WebSocket, a tunnel or a socket, and the copying between two of them."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import Protocol

import aiohttp
from aiohttp import web

from p2p.cluster.transport.streams import TunnelError, TunnelStream
from p2p.system.tasks import cancel_all

CHUNK_BYTES = 256 << 10
DRAIN_SECONDS = 30.0  # for the last data of a stream that has closed
BROKEN = (OSError, aiohttp.ClientError, TunnelError)


class ByteStream(Protocol):
    """All methods may raise `BROKEN`."""

    async def read(self) -> bytes:
        """Returns no bytes at the end."""

    async def write(self, data: bytes) -> None: ...

    async def close(self) -> None: ...


class OverWebSocket:
    def __init__(self, connection: web.WebSocketResponse | aiohttp.ClientWebSocketResponse) -> None:
        self._connection = connection

    def keep_alive(self) -> None:
        """Breaks an idle stream after a minute without a response from the other host. A WebSocket's pings would wait
        behind data that a program is slow to read."""
        if (own := self._connection.get_extra_info("socket")) is not None:
            own.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            for option, value in ((socket.TCP_KEEPIDLE, 10), (socket.TCP_KEEPINTVL, 5), (socket.TCP_KEEPCNT, 10)):
                own.setsockopt(socket.IPPROTO_TCP, option, value)

    async def read(self) -> bytes:
        while (message := await self._connection.receive()).type is aiohttp.WSMsgType.BINARY:
            if message.data:
                return bytes(message.data)
        return b""

    async def write(self, data: bytes) -> None:
        await self._connection.send_bytes(data)

    async def close(self) -> None:
        await self._connection.close()


class OverTunnel:
    def __init__(self, stream: TunnelStream) -> None:
        self._stream = stream

    async def read(self) -> bytes:
        return await self._stream.read()

    async def write(self, data: bytes) -> None:
        await self._stream.send(data)

    async def close(self) -> None:
        self._stream.end()


class OverSocket:
    def __init__(self, connection: socket.socket) -> None:
        self._connection, self._loop = connection, asyncio.get_running_loop()

    async def read(self) -> bytes:
        await asyncio.sleep(0)  # a socket that is always ready would otherwise block the event loop
        return await self._loop.sock_recv(self._connection, CHUNK_BYTES)

    async def write(self, data: bytes) -> None:
        await self._loop.sock_sendall(self._connection, data)

    async def close(self) -> None:
        self._connection.close()


async def splice(first: ByteStream, second: ByteStream, stop: asyncio.Event) -> None:
    """Copies in both directions until either stream has been read to its end, or `stop` is set."""
    copying = [asyncio.create_task(_copy(*pair)) for pair in ((first, second), (second, first))]
    tasks = [*copying, asyncio.create_task(stop.wait())]
    try:
        await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel_all(tasks)


async def close(stream: ByteStream) -> None:
    with suppress(*BROKEN):
        await stream.close()


async def _copy(source: ByteStream, target: ByteStream) -> None:
    with suppress(*BROKEN):
        while data := await source.read():
            try:
                await target.write(data)
            except BROKEN:
                await asyncio.sleep(DRAIN_SECONDS)  # the other direction ends first, unless its reader has stalled
                return
