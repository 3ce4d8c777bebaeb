"""Connects the standard streams, which belong to an ssh client, to a new ssh server inside a job."""

from __future__ import annotations

import asyncio
import os
import sys
import threading
from contextlib import suppress

from p2p.cli.client import Client
from p2p.cli.output.terminal import write_bytes
from p2p.features.interactive import protocol
from p2p.features.interactive.client.connection import Connection, connect
from p2p.system import portable
from p2p.system.tasks import cancel_all

CHUNK_BYTES = 256 << 10
INPUT, OUTPUT = 0, 1


async def relay(client: Client, job: str, rank: int | None) -> None:
    """Returns when either side closes. Raises CliError."""
    if sys.platform == "linux":
        from p2p.worker.steps.pipes import enlarge

        enlarge(INPUT)
        enlarge(OUTPUT)
    async with connect(client, job, protocol.SSH, rank=rank) as connection:
        directions = [asyncio.create_task(_send(connection)), asyncio.create_task(_receive(connection))]
        await asyncio.wait(directions, return_when=asyncio.FIRST_COMPLETED)
        await cancel_all(directions)


async def _send(connection: Connection) -> None:
    reader, loop = asyncio.StreamReader(CHUNK_BYTES), asyncio.get_running_loop()
    if portable.WINDOWS:
        threading.Thread(target=_read_blocking, args=(loop, reader), daemon=True).start()
    else:
        await loop.connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
    with suppress(OSError):
        while data := await reader.read(CHUNK_BYTES):
            await connection.write(data)


def _read_blocking(loop: asyncio.AbstractEventLoop, reader: asyncio.StreamReader) -> None:
    """The event loop of Windows cannot wait for an inherited pipe. The windows of ssh limit what is buffered."""
    with suppress(RuntimeError):  # the loop is closed
        with suppress(OSError):
            while data := os.read(INPUT, CHUNK_BYTES):
                loop.call_soon_threadsafe(reader.feed_data, data)
        loop.call_soon_threadsafe(reader.feed_eof)


async def _receive(connection: Connection) -> None:
    """A write blocks only briefly, because ssh always reads from its proxy."""
    with suppress(OSError):
        while data := await connection.read():
            write_bytes(OUTPUT, data)  # if ssh gave one socket as both streams, `_send` has made it non-blocking
