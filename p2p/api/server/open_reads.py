"""Closes the connections of reads whose credential becomes invalid while they are in progress.

Event streams, followed logs, port forwards and downloads can last for days. The connection is aborted, so that the
client does not take a partial response for a complete one. It learns the reason when it reconnects.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager

CHECK_SECONDS = 1.0


class OpenReads:
    """The reads in progress on one node. Use it only on the event loop."""

    def __init__(self) -> None:
        self._open: dict[asyncio.Transport, Callable[[], bool]] = {}
        self._timer: asyncio.TimerHandle | None = None

    @contextmanager
    def watching(self, connection: asyncio.Transport, is_allowed: Callable[[], bool]) -> Iterator[None]:
        """Aborts the connection if `is_allowed` becomes false during the block."""
        self._open[connection] = is_allowed
        self._schedule()
        try:
            yield
        finally:
            del self._open[connection]

    def _schedule(self) -> None:
        if self._open and self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(CHECK_SECONDS, self._check)

    def _check(self) -> None:
        self._timer = None
        self._schedule()
        self.check_now()

    def check_now(self) -> None:
        for connection, is_allowed in list(self._open.items()):
            # A handler can outlast its connection. Python 3.11.2 cannot abort a TLS connection that was closed twice.
            if not connection.is_closing() and not is_allowed():
                connection.abort()
