"""The aiohttp server, adapted so that protocol errors are reported and logged like all other errors.

Malformed HTTP never reaches `app.guard`. By default aiohttp would respond in plain text and log a traceback each time,
which would let any client fill the log.
"""

from __future__ import annotations

import asyncio
import logging
import socket
import ssl
import time
from collections.abc import Awaitable, Callable
from typing import Any

from aiohttp import web

from p2p.api.server.errors import ProblemError
from p2p.api.server.tls_listener import TlsListener
from p2p.cluster.transport.rate_limited_log import RateLimitedLog

log = logging.getLogger(__name__)

BACKLOG = 1024
KEEPALIVE_SECONDS = 75.0
SHUTDOWN_SECONDS = 1.0
MAX_MESSAGE = 200


async def listen(
    app: web.Application, listener: socket.socket, *, tls: ssl.SSLContext | None = None
) -> Callable[[], Awaitable[None]]:
    """Serves `app` on a listening socket. Returns a function that stops the server."""
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=SHUTDOWN_SECONDS)
    await runner.setup()
    server = runner.server
    assert server is not None
    loop = asyncio.get_running_loop()

    def new_connection() -> asyncio.BaseProtocol:
        return _Connection(server, loop=loop)

    if tls is not None:
        tls_listener = TlsListener(listener, new_connection, tls, log_refusal=_log_refusal)
        tls_listener.open()
        close = tls_listener.close
    else:
        plain_server = await loop.create_server(new_connection, sock=listener, backlog=BACKLOG)

        async def close() -> None:
            # Asyncio sets up an accepted connection one turn later, and leaks it if the server has closed by then.
            loop.remove_reader(listener)
            await asyncio.sleep(0)
            plain_server.close()

    async def stop() -> None:
        await close()
        await runner.cleanup()

    return stop


_refusals = RateLimitedLog(log, 10.0, time.monotonic)


def _log_refusal(cause: str, sentence: str) -> None:
    """Logs a rejected connection, at most once per cause in ten seconds. This keeps a client from filling the unrotated
    log, or from hiding another cause."""
    _refusals.log(logging.INFO, cause, "%s", sentence)


class _Connection(web.RequestHandler):
    """One connection to this node."""

    def __init__(self, server: web.Server, *, loop: asyncio.AbstractEventLoop) -> None:
        # None is how aiohttp spells "no access log"; its annotation has no such case.
        no_log: Any = None
        super().__init__(server, loop=loop, access_log=no_log, keepalive_timeout=KEEPALIVE_SECONDS)

    def handle_error(
        self,
        request: web.BaseRequest,
        status: int = 500,
        exc: BaseException | None = None,
        message: str | None = None,
    ) -> web.StreamResponse:
        """Responds to an error that aiohttp found. Malformed HTTP is logged as one line, and anything else with its
        traceback."""
        if isinstance(exc, ConnectionError) or request.writer.output_size > 0:
            raise ConnectionError("the connection is closed, or the response has started")
        if 400 <= status < 500:
            reason = " ".join((message or "this is not HTTP").split())[:MAX_MESSAGE]
            _log_refusal("request", f"refused a request from {request.remote}: {reason!a}")
            problem = ProblemError(status, reason, field="(request)")
        else:
            log.error("unexpected error while handling a request", exc_info=exc)
            problem = ProblemError(503, "internal error; see the node's log for the cause")
        response = problem.response()
        response.force_close()
        return response

    def log_exception(self, *arguments: Any, **details: Any) -> None:
        """Ignores a truncated or undecodable body. It was already reported, and aiohttp raises again when draining
        it."""
        if not isinstance(details.get("exc_info"), web.RequestPayloadError):
            super().log_exception(*arguments, **details)
