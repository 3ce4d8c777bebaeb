"""Stopping the server leaves no connection open."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress

import pytest
from aiohttp import web

from p2p.api.server.listener import listen
from tests.support.patience import HUNG


@pytest.mark.parametrize("turns", range(6))
async def test_connection_that_arrives_while_the_server_stops_is_closed(turns: int) -> None:
    """Accepting a connection takes several turns of the event loop, and the server stops after each of them."""
    listener = socket.create_server(("127.0.0.1", 0))
    stop = await listen(web.Application(), listener)
    with socket.create_connection(listener.getsockname()) as client:
        client.setblocking(False)
        for _ in range(turns):
            await asyncio.sleep(0)
        await stop()
        with suppress(ConnectionResetError):  # it was never accepted
            assert await asyncio.wait_for(asyncio.get_running_loop().sock_recv(client, 1), HUNG) == b""
