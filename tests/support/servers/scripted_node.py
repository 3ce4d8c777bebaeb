"""A fake node on loopback that sends scripted responses over real sockets and records the requests."""

from __future__ import annotations

import json
import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from http.client import HTTPMessage, parse_headers
from typing import Any, NamedTuple

from tests.support.patience import HUNG


class Request(NamedTuple):
    method: str
    path: str
    headers: HTTPMessage
    body: bytes


Step = bytes | Callable[[Request], bytes]
HANG_UP = b""  # read the request, and close the connection without a response
CRASH = b"crash"  # the same, and stop listening


@dataclass
class ScriptedNode:
    url: str
    requests: list[Request] = field(default_factory=list)

    @property
    def keys(self) -> list[str | None]:
        return [request.headers["Idempotency-Key"] for request in self.requests]


def reply(status: int = 200, **body: Any) -> bytes:
    raw = json.dumps(body).encode()
    return b"HTTP/1.1 %d X\r\nConnection: close\r\nContent-Length: %d\r\n\r\n%s" % (status, len(raw), raw)


@contextmanager
def scripted(*steps: Step) -> Iterator[ScriptedNode]:
    """Each connection gets the next step, and the last step repeats."""

    def serve() -> None:
        with suppress(OSError):
            while True:
                connection, _ = server.accept()
                connection.settimeout(HUNG)
                with connection, connection.makefile("rb") as stream, suppress(OSError, ValueError):
                    method, path, _ = stream.readline().decode().split()
                    headers = parse_headers(stream)
                    request = Request(method, path, headers, stream.read(int(headers["Content-Length"] or 0)))
                    step = steps[min(len(node.requests), len(steps) - 1)]
                    node.requests.append(request)
                    response = step(request) if callable(step) else step
                    if response == CRASH:
                        server.shutdown(socket.SHUT_RDWR)
                        return
                    connection.sendall(response)

    with socket.create_server(("127.0.0.1", 0)) as server:
        node = ScriptedNode(f"http://127.0.0.1:{server.getsockname()[1]}")
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        try:
            yield node
        finally:
            with suppress(OSError):
                server.shutdown(socket.SHUT_RDWR)
            thread.join(HUNG)
