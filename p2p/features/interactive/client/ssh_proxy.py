"""Connects the standard streams, which belong to an ssh client, to a new ssh server inside a job."""

from __future__ import annotations

import asyncio
import sys
from contextlib import suppress
from functools import partial

from p2p.cli.client import CliClient
from p2p.cli.output.terminal import write_bytes
from p2p.features.interactive import protocol
from p2p.features.interactive.client import keyboard
from p2p.features.interactive.client.connection import InteractiveConnection, connect
from p2p.system import portable
from p2p.system.tasks import cancel_all

CHUNK_BYTES = 256 << 10
INPUT, OUTPUT = 0, 1


async def relay(client: CliClient, job: str, rank: int | None) -> None:
    """Returns when either side closes. Raises CliError."""
    if sys.platform == "linux":
        from p2p.worker.task_hosting.pipes import enlarge

        enlarge(INPUT)
        enlarge(OUTPUT)
    async with connect(client, job, protocol.SSH, rank=rank) as connection:
        directions = [asyncio.create_task(_send(connection)), asyncio.create_task(_receive(connection))]
        await asyncio.wait(directions, return_when=asyncio.FIRST_COMPLETED)
        await cancel_all(directions)


async def _send(connection: InteractiveConnection) -> None:
    if portable.WINDOWS:  # its event loop cannot wait for an inherited pipe
        read = keyboard.KeyboardInput().read
    else:
        reader = asyncio.StreamReader(CHUNK_BYTES)
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        read = partial(reader.read, CHUNK_BYTES)
    with suppress(OSError):
        while data := await read():
            await connection.write(data)


async def _receive(connection: InteractiveConnection) -> None:
    """A write blocks only briefly, because ssh always reads from its proxy."""
    with suppress(OSError):
        while data := await connection.read():
            write_bytes(OUTPUT, data)  # if ssh gave one socket as both streams, `_send` has made it non-blocking
