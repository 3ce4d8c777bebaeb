"""HTTP for bulk data: a connection that is used again, on the thread of whoever reads from it.

The event loop of a node has heartbeats and votes to send, so files never pass through it on the way in: a thread reads
them from its own socket, hashes and writes them, all of which lets other threads run.
"""

from __future__ import annotations

import http.client
import json
import socket
import ssl
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any

SILENCE_SECONDS = 20.0
CONNECT_SECONDS = 3.0
AWAY_SECONDS, PAUSE_SECONDS = 30.0, 0.2  # see `Link.post_again`
NOT_NOW = 503
BYTES = "application/octet-stream"
DIRECT = "X-P2P-Direct"  # the node that is asked passes the request on to nobody


class LinkBroken(Exception):
    """The node does not answer, or its answer broke off."""


class LinkRefused(Exception):
    """The node has refused the request: the status and its sentence."""

    def __init__(self, status: int, detail: str) -> None:
        super().__init__(detail)
        self.status = status


@dataclass(frozen=True)
class Address:
    """A way to a node. `prefix` stands before each path, where another node passes the requests on."""

    node: str
    connect: Callable[[], http.client.HTTPConnection]
    headers: Mapping[str, str] = field(default_factory=dict)
    prefix: str = ""


def address(
    node: str, host_and_port: str, *, token: str | None, tls: ssl.SSLContext | None, prefix: str = ""
) -> Address:
    """The way to a node from another one."""

    def connect() -> http.client.HTTPConnection:
        if tls is None:
            return http.client.HTTPConnection(host_and_port, timeout=CONNECT_SECONDS)
        return http.client.HTTPSConnection(host_and_port, timeout=CONNECT_SECONDS, context=tls)

    return Address(node, connect, {DIRECT: "1"} | ({"Authorization": f"Bearer {token}"} if token else {}), prefix)


class Link:
    """One connection to one node, for one thread. Only `end` may be called by others."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self._connection: http.client.HTTPConnection | None = None
        self._socket: socket.socket | None = None
        self._ended = False

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = self._socket = None

    def end(self) -> None:
        """Breaks off what another thread does with this link, and all that it would do."""
        self._ended = True
        if (sock := self._socket) is not None:
            with suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # TLS's own may not be called while somebody reads

    @contextmanager
    def get(self, path: str) -> Iterator[http.client.HTTPResponse]:
        """A 200 answer, to be read to its end. Raises LinkBroken, also for what fails while it is read, and
        LinkRefused."""
        with self._request("GET", path) as response:
            yield response

    def post(self, path: str, body: bytes | Iterable[bytes] = b"", length: int | None = None) -> dict[str, Any]:
        """Sends bytes, in pieces if their `length` is given; the answer is a JSON object. Raises as `get` does."""
        size = len(body) if isinstance(body, bytes) else length
        # An order without a body may go through a tunnel, whose other end takes no bytes.
        headers = {"Content-Type": BYTES if body else "application/json", "Content-Length": str(size)}
        with self._request("POST", path, body, headers) as response:
            try:
                answer = json.loads(response.read())
            except ValueError:
                answer = None
        if not isinstance(answer, dict):
            raise LinkBroken(f"{self.address.node}: what answers is no node of this kind")
        return answer

    def post_again(
        self, path: str, body: bytes = b"", *, passing: Collection[int] = (NOT_NOW,), lasting: int | None = None
    ) -> dict[str, Any]:
        """Posts until it is taken: again for `AWAY_SECONDS` while the node is away or refuses with one of these
        statuses, and for as long as it refuses with the one that is `lasting`. Raises as `get` does."""
        until = time.monotonic() + AWAY_SECONDS
        while True:
            try:
                return self.post(path, body)
            except LinkBroken:
                if time.monotonic() > until:
                    raise
            except LinkRefused as error:
                if error.status not in passing or (error.status != lasting and time.monotonic() > until):
                    raise
            time.sleep(PAUSE_SECONDS)

    @contextmanager
    def _request(
        self,
        method: str,
        path: str,
        body: bytes | Iterable[bytes] | None = None,
        headers: Mapping[str, str] | None = None,
    ) -> Iterator[http.client.HTTPResponse]:
        whole = False
        try:
            connection = self._connected()
            all_headers = {"Accept": "*/*", **self.address.headers, **(headers or {})}
            # A node that refuses a body says so before it has read it, and hangs up.
            with suppress(BrokenPipeError, ConnectionResetError) if body else nullcontext():
                connection.request(method, self.address.prefix + path, body, all_headers)
            response = connection.getresponse()
            if response.status != 200:
                detail = _detail(response)
                whole = True
                raise LinkRefused(response.status, detail)
            yield response
            whole = response.isclosed() or not response.read(1)
            if not whole:
                raise LinkBroken(f"{self.address.node}: there is more than was asked for")
        except (OSError, http.client.HTTPException) as error:
            raise LinkBroken(f"{self.address.node}: {error or type(error).__name__}") from None
        finally:
            if not whole or response.will_close:
                self.close()

    def _connected(self) -> http.client.HTTPConnection:
        if self._connection is None:
            connection = self.address.connect()
            connection.connect()
            connection.sock.settimeout(SILENCE_SECONDS)
            self._connection, self._socket = connection, connection.sock
        if self._ended:
            raise LinkBroken(f"{self.address.node}: it is not asked any more")
        return self._connection


class Links:
    """The links of one piece of work, which another thread can end together."""

    def __init__(self) -> None:
        self._open: set[Link] = set()
        self._lock = threading.Lock()
        self._ended = threading.Event()

    @property
    def ended(self) -> bool:
        return self._ended.is_set()

    @contextmanager
    def to(self, address: Address) -> Iterator[Link]:
        """A link that is closed at the end."""
        link = Link(address)
        with self._lock:
            self._open.add(link)
        if self.ended:
            link.end()
        try:
            yield link
        finally:
            with self._lock:
                self._open.discard(link)
            link.close()

    def wait(self, seconds: float) -> None:
        """Sleeps, unless the work ends."""
        self._ended.wait(seconds)

    def end(self) -> None:
        """Safe to repeat."""
        self._ended.set()
        with self._lock:
            for link in self._open:
                link.end()


def read_into(response: http.client.HTTPResponse, buffer: memoryview) -> None:
    """Fills the buffer. Raises IncompleteRead if the answer ends before."""
    at = 0
    while at < len(buffer):
        count = response.readinto(buffer[at:])
        if not count:
            raise http.client.IncompleteRead(b"", len(buffer) - at)
        at += count


def _detail(response: http.client.HTTPResponse) -> str:
    """The sentence of a refusal."""
    raw = response.read()
    with suppress(ValueError, AttributeError):
        return str(json.loads(raw).get("detail") or response.reason)
    return f"HTTP {response.status}"
