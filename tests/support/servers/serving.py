"""An aiohttp server on loopback, without a node, whose shutdown leaves no connection open."""

from __future__ import annotations

import asyncio
import socket
from typing import Any

from aiohttp import web


class Served:
    """An application that is served from `start` to `stop`, once."""

    def __init__(self, app: web.Application, *, port: int = 0, **options: Any) -> None:
        self.port = port
        self._app, self._options = app, {"access_log": None, "shutdown_timeout": 0.1} | options
        self._runner: web.AppRunner | None = None
        self._listener: socket.socket | None = None

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    async def start(self) -> None:
        self._runner = web.AppRunner(self._app, **self._options)
        await self._runner.setup()
        self._listener = socket.create_server(("127.0.0.1", self.port), backlog=128)
        await web.SockSite(self._runner, self._listener).start()
        self.port = self._listener.getsockname()[1]

    async def stop(self) -> None:
        """Idempotent."""
        if self._runner is None or self._listener is None:
            return
        # Python 3.11 leaks a connection that is accepted in the loop iteration in which its server closes (CPython
        # gh-109564), so stop accepting first.
        asyncio.get_running_loop().remove_reader(self._listener.fileno())
        for _ in range(3):
            await asyncio.sleep(0)
        runner, self._runner = self._runner, None
        await runner.cleanup()
