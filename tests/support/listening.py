"""Listens to a node's ``GET /events``, so that tests need not poll."""

from __future__ import annotations

import contextlib
import http.client
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.support.nodes import NodeProcess

LOOK_SECONDS = 1.0  # poll anyway after this long, since some changes (a backoff expiring) have no event


class Listener:
    """The event stream of one node."""

    def __init__(self, connection: http.client.HTTPConnection, credentials: dict[str, str]) -> None:
        self._stream: http.client.HTTPResponse | None = None
        with contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", "/events", headers=credentials)
            self._stream = connection.getresponse()

    def wait(self, job: str) -> bool:
        """Wait for an event about the job. Returns False if the stream closes or times out."""
        with contextlib.suppress(OSError, http.client.HTTPException):
            while self._stream is not None and (line := self._stream.readline()):
                if job.encode() in line:
                    return True
        if self._stream is None:
            time.sleep(LOOK_SECONDS / 10)  # the node is down, so there is nothing to wait on
        return False


@contextlib.contextmanager
def listening(node: NodeProcess) -> Iterator[Listener]:
    """Open the stream. No event after this point is missed."""
    connection = node.connection(LOOK_SECONDS)
    try:
        yield Listener(connection, node.credentials)
    finally:
        connection.close()
