"""The frames that are exchanged before a link is open. `hello` decides whether a peer is accepted."""

from __future__ import annotations

import asyncio
import os

import aiohttp
from aiohttp import WSMsgType

from p2p.cluster.transport.hello import Hello, HelloRefused, decode, refusal
from p2p.cluster.transport.link import Socket


async def receive_hello(ws: Socket) -> Hello:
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
