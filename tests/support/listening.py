"""What a node tells on ``GET /events``, so that a test need not ask again and again."""

from __future__ import annotations

import contextlib
import http.client
import time
from collections.abc import Iterator
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from tests.support.nodes import NodeProcess

LOOK_SECONDS = 1.0  # after which one looks all the same: that a backoff is over, say, is no event


class Listener:
    """The stream of one node, as long as it goes."""

    def __init__(self, connection: http.client.HTTPConnection, credentials: dict[str, str]) -> None:
        self._stream: http.client.HTTPResponse | None = None
        with contextlib.suppress(OSError, http.client.HTTPException):
            connection.request("GET", "/events", headers=credentials)
            self._stream = connection.getresponse()

    def wait(self, job: str) -> bool:
        """Until something is told of the job. False: this node tells nothing any more, or nothing now."""
        with contextlib.suppress(OSError, http.client.HTTPException):
            while self._stream is not None and (line := self._stream.readline()):
                if job.encode() in line:
                    return True
        if self._stream is None:
            time.sleep(LOOK_SECONDS / 10)  # it is down: there is no signal to wait for
        return False


@contextlib.contextmanager
def listening(node: NodeProcess) -> Iterator[Listener]:
    """Nothing is missed that happens from its beginning on."""
    connection = node.connection(LOOK_SECONDS)
    try:
        yield Listener(connection, node.credentials)
    finally:
        connection.close()
