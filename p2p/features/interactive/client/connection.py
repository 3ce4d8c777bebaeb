"""A byte stream to a new process inside a running job, through any node. See `p2p.features.interactive.routes`."""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from http import HTTPStatus
from urllib.parse import quote

import aiohttp

from config import submitter
from coordination.http.endpoint import OWN_LEVEL, bearer
from p2p.cli.client import PATIENCE_SECONDS, PAUSE_SECONDS, CliClient
from p2p.system.errors import CliError, CommandFailed, TargetUnreachable
from p2p.system.tasks import in_thread

HANDSHAKE_SECONDS = 20.0
ENTER_SECONDS = 90.0  # the job's node gives up earlier
CLOSE_SECONDS = 2.0


class InteractiveConnection:
    """One task may read while another writes. A broken connection reads as its end."""

    def __init__(self, socket: aiohttp.ClientWebSocketResponse, job: str) -> None:
        self._socket, self._unread = socket, b""
        self.job = job

    async def read(self) -> bytes:
        """Returns no bytes at the end."""
        data, self._unread = self._unread, b""
        if data:
            return data
        message = await self._socket.receive()
        return message.data if message.type is aiohttp.WSMsgType.BINARY else b""

    async def write(self, data: bytes) -> None:
        """Discards the data if the connection is broken, which `read` reports."""
        with suppress(OSError, aiohttp.ClientError):
            await self._socket.send_bytes(data)

    async def confirm(self) -> None:
        """Reads the line with which the stream starts. Raises CliError."""
        received = b""
        while b"\n" not in received:
            if not (data := await self.read()):
                raise TargetUnreachable(f"the connection to job {self.job} was closed")
            received += data
        line, _, self._unread = received.partition(b"\n")
        if problem := json.loads(line):
            raise CommandFailed(problem["detail"], status=problem["status"])


@asynccontextmanager
async def connect(
    client: CliClient, job: str, program: str, *, rank: int | None = None, patience: float = PATIENCE_SECONDS
) -> AsyncIterator[InteractiveConnection]:
    """Starts one of `p2p.features.interactive.protocol.PROGRAMS` in the job with this whole id. If a node responds, a
    temporary problem is retried for `patience` seconds. Raises CliError."""
    until = time.monotonic() + patience
    while True:
        async with AsyncExitStack() as stack:
            try:
                connection = await _connect(stack, client, job, program, rank)
            except CliError as error:
                if not is_temporary(error) or time.monotonic() >= until:
                    raise
            else:
                yield connection
                return
        await asyncio.sleep(PAUSE_SECONDS)


def is_temporary(error: CliError) -> bool:
    return isinstance(error, TargetUnreachable) or (
        isinstance(error, CommandFailed) and error.status in (502, 503, 504)
    )


async def _connect(
    stack: AsyncExitStack, client: CliClient, job: str, program: str, rank: int | None
) -> InteractiveConnection:
    query = "" if rank is None else f"?rank={rank}"
    found = await in_thread(client.get, f"/jobs/{quote(job, safe='')}/entrance{query}")
    node = client.connection.node  # it has just responded
    url = f"{node.url}/enter/{quote(found['node'], safe='')}/{found['job']}/{found['attempt']}/{program}"
    headers = OWN_LEVEL | bearer(client.connection.token) | submitter.header_of(os.environ)
    session = await stack.enter_async_context(aiohttp.ClientSession(timeout=aiohttp.ClientTimeout()))
    try:
        async with asyncio.timeout(HANDSHAKE_SECONDS):
            closing = aiohttp.ClientWSTimeout(ws_close=CLOSE_SECONDS)
            socket = await session.ws_connect(url, headers=headers, ssl=node.tls or True, timeout=closing)
        connection = InteractiveConnection(await stack.enter_async_context(socket), found["job"])
        async with asyncio.timeout(ENTER_SECONDS):
            await connection.confirm()
    except aiohttp.WSServerHandshakeError as error:
        hint = "a proxy in front of the node must pass WebSockets on" if error.status <= HTTPStatus.BAD_REQUEST else ""
        raise CommandFailed(
            f"{node.url} rejected the connection (HTTP {error.status})", hint, status=error.status
        ) from None
    except (TimeoutError, OSError, aiohttp.ClientError) as error:
        raise TargetUnreachable(f"the node at {node.url} does not respond: {str(error) or 'timed out'}") from None
    return connection
