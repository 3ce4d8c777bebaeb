"""A fake node that keeps connections alive, and an address that never responds."""

from __future__ import annotations

import socket
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http.client import parse_headers

from coordination.http.endpoint import abort
from tests.support.patience import HUNG


class KeptNode:
    """Responds with the request's path. `requests` has each one's connection number and path. A connection in `stale`
    is closed when its next request has been read."""

    def __init__(self, server: socket.socket, tls: ssl.SSLContext | None) -> None:
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{server.getsockname()[1]}"
        self.connections: list[socket.socket] = []
        self.requests: list[tuple[int, str]] = []
        self.stale: set[int] = set()
        self.before_handshake: Callable[[], object] = lambda: None
        self._server = server
        self._tls = tls

    def accept(self) -> None:
        threads = []
        with suppress(OSError):
            while True:
                sock, _ = self._server.accept()
                self.connections.append(sock.dup())
                threads.append(threading.Thread(target=self._serve, args=(sock, len(threads)), daemon=True))
                threads[-1].start()
        for sock, thread in zip(self.connections, threads, strict=True):
            abort(sock)
            thread.join(HUNG)
            sock.close()

    def _serve(self, plain: socket.socket, number: int) -> None:
        with plain, suppress(OSError):
            self.before_handshake()
            sock = self._tls.wrap_socket(plain, server_side=True) if self._tls else plain
            with sock, sock.makefile("rb") as stream:
                while line := stream.readline():
                    path = line.split()[1]
                    stream.read(int(parse_headers(stream)["Content-Length"] or 0))
                    self.requests.append((number, path.decode()))
                    if number in self.stale:
                        break
                    body = b'{"path": "%s"}' % path
                    length = len(body) + (path == b"/endless")
                    sock.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s" % (length, body))
        abort(self.connections[number])


@contextmanager
def kept_node(tls: ssl.SSLContext | None = None) -> Iterator[KeptNode]:
    with socket.create_server(("127.0.0.1", 0)) as server:
        node = KeptNode(server, tls)
        thread = threading.Thread(target=node.accept, daemon=True)
        thread.start()
        try:
            yield node
        finally:
            abort(server)
            thread.join(HUNG)


@contextmanager
def silent_url() -> Iterator[str]:
    """Like a machine without power: Linux drops the packets for a listener whose queue is full."""
    with socket.create_server(("127.0.0.1", 0), backlog=0) as server, socket.create_connection(server.getsockname()):
        yield f"http://127.0.0.1:{server.getsockname()[1]}"
