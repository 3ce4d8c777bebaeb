"""A server on loopback that records every byte that it receives."""

from __future__ import annotations

import socketserver
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress

PLAIN_NODE = b'HTTP/1.1 200 OK\r\nContent-Length: 16\r\nConnection: close\r\n\r\n{"status": "ok"}'
Response = bytes | Callable[[bytes], bytes]


class Recorder(socketserver.TCPServer):
    """Sends `response` on each connection. `received` has the first bytes of each one that sent any."""

    def __init__(self, response: Response) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.response, self.received = response, []
        self.address = f"127.0.0.1:{self.server_address[1]}"

    def finish_request(self, request, client_address) -> None:
        with suppress(OSError):
            if data := request.recv(1 << 16):
                self.received.append(data)
                request.sendall(self.response(data) if callable(self.response) else self.response)

    def saw(self, text: str) -> bool:
        return text.encode() in b"".join(self.received)


@contextmanager
def recording(response: Response = PLAIN_NODE) -> Iterator[Recorder]:
    with Recorder(response) as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.005,))
        thread.start()
        try:
            yield server
        finally:
            server.shutdown()
            thread.join()
