"""Makes the costly requests of a route run one at a time.

They share one interpreter lock and one reader thread, so running them together would be no faster. It would multiply
the node's memory, and every small read would wait behind all of them.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web

from p2p.api.server.context import context

FEW_ROWS = 100


@asynccontextmanager
async def turn(request: web.Request, rows: float = math.inf, *, line: str = "") -> AsyncIterator[None]:
    """Waits for the earlier requests of this route and `line`, unless this one has few `rows`. The block must not wait
    for a client or, in a read, for another node. Raises ConnectionResetError if the client has left meanwhile."""
    if rows <= FEW_ROWS:
        yield
        return
    async with context(request).turns[request.match_info.route.resource, line]:
        await asyncio.sleep(0)  # without this, blocks that never wait would all run before the loop's next poll
        if request.transport is None or request.transport.is_closing():
            raise ConnectionResetError("the client disconnected")
        yield
