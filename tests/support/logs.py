"""Reads a job's log as a program would: by byte offset, across as many responses as needed."""

from __future__ import annotations

import http.client
import time
from collections.abc import Iterator
from urllib.parse import urlencode

from tests.support.nodes import NodeProcess, overdue
from tests.support.patience import HUNG


def numbered(begin: int, end: int) -> bytes:
    """The output of `NUMBERS` between two offsets. Each line is eight digits and a newline."""
    whole = b"".join(b"%08d\n" % n for n in range(begin // 9, end // 9 + 1))
    return whole[begin % 9 :][: end - begin]


# Writes numbered lines until a file exists. Arguments: the file, lines per write, and seconds between writes.
NUMBERS = (
    "import os, sys, time\n"
    "gate, at_once, pause, n = sys.argv[1], int(sys.argv[2]), float(sys.argv[3]), 0\n"
    "while not os.path.exists(gate):\n"
    "    os.write(1, b''.join(b'%08d\\n' % (n + k) for k in range(at_once)))\n"
    "    n += at_once\n"
    "    time.sleep(pause)\n"
)


class Reader:
    """Follows a log stream, and resumes from its offset after a disconnection."""

    def __init__(self, node: NodeProcess, job: str, **query: object) -> None:
        self.node, self.job, self.query = node, job, query
        self.at = 0
        self.skipped = 0  # bytes that were dropped before it could read them

    def pieces(self, **more: object) -> Iterator[bytes]:
        """Yield the chunks of one response as they arrive. Connection errors propagate."""
        query = urlencode({"offset": self.at, **self.query, **more})
        connection = http.client.HTTPConnection(self.node.host, self.node.port, timeout=HUNG)
        try:
            connection.request("GET", f"/jobs/{self.job}/logs?{query}")
            response = connection.getresponse()
            if response.status != 200:
                raise http.client.HTTPException(f"{response.status}: {response.read()!r}")
            begins = int(response.headers["X-P2P-Log-Offset"])
            self.skipped += begins - self.at
            self.at = begins
            while piece := response.read1(1 << 16):
                yield piece
                self.at += len(piece)
        finally:
            connection.close()

    def all(self) -> Iterator[tuple[int, bytes]]:
        """Yield (offset, bytes) until the log is complete, reconnecting after errors."""
        began = time.monotonic()
        while True:
            try:
                for piece in self.pieces(follow=1):
                    yield self.at, piece
                return
            except (http.client.HTTPException, OSError) as error:
                assert not overdue(began), f"the log did not end: {error!r}"
                time.sleep(0.05)
