"""Connections from the other nodes of a gang to its first node, at the port that the gang has reserved there.

They use mutual TLS with the attempt's key, so only processes of the same attempt can connect. Only the first node must
be reachable, as for any gang.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

from p2p.features.engines import meeting
from p2p.features.engines.credentials import meeting_context
from p2p.features.engines.job import EngineMember

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]
CONNECT_SECONDS = 10.0
# Keeps an idle connection open through NAT. A dead node is detected by the queue, so this tolerates 15 minutes.
_KEEP_ALIVE = {"idle_seconds": 30, "interval_seconds": 30, "probes": 30}


async def serve(
    member: EngineMember, handle: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]]
) -> asyncio.Server:
    """Accepts connections on the first node. Raises ConnectionError if the port is in use."""
    listener = meeting.listen(member)
    meeting.keep_alive(listener, **_KEEP_ALIVE)  # accepted connections inherit it
    return await asyncio.start_server(handle, sock=listener, ssl=meeting_context(member.key, server=True))


async def connect(member: EngineMember, slow: Callable[[str], None] = lambda reason: None) -> Streams:
    """Connects to the first node, which may start much later. `slow` gets the error once, after a minute."""
    context, loop = meeting_context(member.key, server=False), asyncio.get_running_loop()
    warn_at: float | None = loop.time() + 60
    while True:
        try:
            async with asyncio.timeout(CONNECT_SECONDS):
                reader, writer = await asyncio.open_connection(member.address, member.port, ssl=context)
        except OSError as error:
            if warn_at is not None and loop.time() > warn_at:
                warn_at = None
                slow(str(error) or "timed out")
            await asyncio.sleep(meeting.AGAIN_SECONDS)
        else:
            meeting.keep_alive(writer.get_extra_info("socket"), **_KEEP_ALIVE)
            return reader, writer
