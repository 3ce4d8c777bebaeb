"""Counts the nodes' CPU time only while a client waits for them.

Idle nodes use more CPU time during the start of ``p2pctl`` than a small read costs them, and not evenly.
"""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from socketserver import BaseRequestHandler, ThreadingTCPServer

CHUNK_BYTES = 1 << 20


class Relay(ThreadingTCPServer):
    """Passes connections on to `port`. `seconds` is the advance of `clock` from each request to its response."""

    daemon_threads = True

    def __init__(self, port: int, clock: Callable[[], float]) -> None:
        super().__init__(("127.0.0.1", 0), _Connection)
        self.port, self.seconds, self.url = port, 0.0, f"http://127.0.0.1:{self.server_address[1]}"
        self._clock, self._counted_until, self._lock = clock, 0.0, threading.Lock()

    def note(self, since: float | None = None) -> float:
        """Returns the clock's time, and counts the part after `since` that no other connection has counted."""
        with self._lock:
            now = self._clock()
            if since is not None:
                self.seconds += now - max(since, self._counted_until)
                self._counted_until = now
            return now


class _Connection(BaseRequestHandler):
    server: Relay

    def handle(self) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self.server.port)) as node:
            for end in (node, self.request):
                end.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            since = None
            while True:
                source, *_ = select.select([node, self.request], [], [])[0]
                if not (chunk := source.recv(CHUNK_BYTES)):
                    return
                since = self.server.note(since if source is node else None)
                (self.request if source is node else node).sendall(chunk)


@contextmanager
def relay_to(port: int, clock: Callable[[], float]) -> Iterator[Relay]:
    with Relay(port, clock) as relay:
        threading.Thread(target=relay.serve_forever, args=(0.02,)).start()
        try:
            yield relay
        finally:
            relay.shutdown()
