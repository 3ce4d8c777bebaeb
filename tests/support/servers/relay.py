"""A TCP relay on loopback that keeps every byte that passes, as a listener on the network would."""

from __future__ import annotations

import select
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress


class Relay(socketserver.ThreadingTCPServer):
    """`streams` has the bytes of each direction of each connection."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.address, self._port = f"127.0.0.1:{self.server_address[1]}", port
        self.streams: list[bytearray] = []

    def finish_request(self, request, client_address) -> None:
        with suppress(OSError), socket.create_connection(("127.0.0.1", self._port)) as target:
            ways = {request: (target, bytearray()), target: (request, bytearray())}
            self.streams += [kept for _, kept in ways.values()]
            while True:
                for source in select.select(list(ways), [], [])[0]:
                    if not (data := source.recv(1 << 16)):
                        return
                    destination, kept = ways[source]
                    kept += data
                    destination.sendall(data)


@contextmanager
def relay_to(port: int) -> Iterator[Relay]:
    with Relay(port) as relay:
        thread = threading.Thread(target=relay.serve_forever, args=(0.01,))
        thread.start()
        try:
            yield relay
        finally:
            relay.shutdown()
            thread.join()
