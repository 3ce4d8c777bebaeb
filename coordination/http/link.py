"""HTTP for bulk data: a reusable connection that blocks the calling thread.

A node's event loop has heartbeats and votes to send, so incoming files never pass through it. A thread reads them from
its own socket, hashes them and writes them, all of which releases the GIL.
"""

from __future__ import annotations

import http.client
import socket
import ssl
import threading
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from coordination.errors import InvalidInput
from coordination.http.endpoint import NETWORK_ERRORS, OWN_LEVEL, Endpoint, abort, bearer, json_body
from coordination.http.node_release import UPGRADE_REQUIRED, may_be_unknown
from coordination.http.observations import Observations
from coordination.http.pool import node_of

SILENCE_SECONDS = 20.0
CONNECT_SECONDS = 3.0
AWAY_SECONDS, PAUSE_SECONDS = 30.0, 0.2  # see `Link.post_again`
NOT_NOW = 503
BYTES = "application/octet-stream"
DIRECT = "X-P2P-Direct"  # the receiving node must not forward the request


class LinkBroken(Exception):
    """The node does not respond, or its response was cut short."""


class LinkLate(LinkBroken):
    """The node has not begun to respond within the time that the caller allowed."""


class LinkRefused(Exception):
    """The node rejected the request with this status and message."""

    def __init__(self, status: int, detail: str) -> None:
        super().__init__(detail)
        self.status = status


class Login(NamedTuple):
    """The nodes among which a client may choose. After `move_to`, its new links and requests go to that node."""

    observations: Observations
    address_of: Callable[[Endpoint], Address]
    move_to: Callable[[Endpoint], None]


@dataclass(frozen=True)
class Address:
    """How to reach a node. `connect` returns an open connection. `prefix` precedes each path if another node relays the
    requests. A client may have `alternatives`, a number of other nodes: after it has passed a failed connection to
    `on_broken`, `connect` prefers the next node. `release` receives a connection that can be reused. If a request fails
    on a connection that `was_stale`, it is repeated on another. `why_too_old` is that of a client's `Connection`."""

    node: str
    connect: Callable[[], http.client.HTTPConnection]
    headers: Mapping[str, str] = field(default_factory=dict)
    prefix: str = ""
    alternatives: int = 0
    on_broken: Callable[[http.client.HTTPConnection], None] = lambda connection: None
    release: Callable[[http.client.HTTPConnection], None] = lambda connection: connection.close()
    was_stale: Callable[[http.client.HTTPConnection, Exception], bool] = lambda connection, error: False
    login: Login | None = None
    why_too_old: Callable[[Endpoint], str] = lambda node: ""


def address(
    node: str, host_and_port: str, *, token: str | None, tls: ssl.SSLContext | None, prefix: str = ""
) -> Address:
    """The address at which one node reaches another."""

    def connect() -> http.client.HTTPConnection:
        try:
            endpoint = Endpoint.parse(f"{'https' if tls else 'http'}://{host_and_port}", tls)
            return endpoint.connect(CONNECT_SECONDS, SILENCE_SECONDS)
        except InvalidInput as error:
            raise OSError(error.detail) from None

    return Address(node, connect, {DIRECT: "1"} | bearer(token), prefix)


class Link:
    """One connection to one node, for one thread. Only `end` may be called by others."""

    def __init__(self, address: Address) -> None:
        self.address = address
        self.node: Endpoint | None = None  # of the latest connection
        self._connection: http.client.HTTPConnection | None = None
        self._socket: socket.socket | None = None
        self._ended = False
        self._is_reusable = False

    def close(self) -> None:
        connection = self._connection
        self._connection = self._socket = None  # from here on, `end` cannot abort it
        if connection is None:
            return
        if self._is_reusable and not self._ended:
            self.address.release(connection)
        else:
            connection.close()

    def end(self) -> None:
        """Make the current request, and all later ones, fail."""
        self._ended = True
        abort(self._socket)

    def check_not_ended(self) -> None:
        if self._ended:
            raise LinkBroken(f"{self.address.node}: the transfer was cancelled")

    @contextmanager
    def get(self, path: str, *, late_seconds: float | None = None) -> Iterator[http.client.HTTPResponse]:
        """A 200 response, which must be read to its end. Raises LinkRefused, and LinkBroken, also while it is read.
        Raises LinkLate if it has not begun after `late_seconds`."""
        with ExitStack() as stack:
            for tries_left in range(self.address.alternatives, -1, -1):
                try:
                    response = stack.enter_context(self._request("GET", path, late_seconds=late_seconds))
                    break
                except LinkBroken:
                    if not tries_left:
                        raise
            yield response

    def post(self, path: str, body: bytes | Iterable[bytes] = b"", length: int | None = None) -> dict[str, Any]:
        """Send bytes, or chunks of the given total `length`, and return the JSON response. Raises as `get` does."""
        size = len(body) if isinstance(body, bytes) else length
        # A request without a body may go through a tunnel, which does not accept binary content.
        headers = {"Content-Type": BYTES if body else "application/json", "Content-Length": str(size)}
        with self._request("POST", path, body, headers) as response:
            result = json_body(response)
        if result is None:
            raise LinkBroken(f"{self.address.node}: the server is not a node of this kind")
        return result

    def post_again(
        self, path: str, body: bytes = b"", *, passing: Collection[int] = (NOT_NOW,), lasting: int | None = None
    ) -> dict[str, Any]:
        """Like `post`, but retries for `AWAY_SECONDS` while the node is unreachable or responds with a status in
        `passing`, and without a limit while it responds with the status `lasting`."""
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
        late_seconds: float | None = None,
    ) -> Iterator[http.client.HTTPResponse]:
        whole = False
        self._is_reusable = False
        try:
            headers = {"Accept": "*/*", **OWN_LEVEL, **self.address.headers, **(headers or {})}
            response = self._send(method, path, body, headers, late_seconds)
            if response.status != 200:
                problem = json_body(response) or {}
                whole = True
                raise self._rejection(response.status, problem)
            yield response
            whole = response.isclosed() or not response.read(1)
            if not whole:
                raise LinkBroken(f"{self.address.node}: the response is longer than requested")
        except NETWORK_ERRORS as error:
            if self._connection is not None and not self._ended:
                self.address.on_broken(self._connection)
            raise LinkBroken(f"{self.address.node}: {error or type(error).__name__}") from None
        finally:
            self._is_reusable = whole and not response.will_close
            if not self._is_reusable:
                self.close()

    def _rejection(self, status: int, problem: Mapping[str, Any]) -> LinkRefused:
        is_suspect = may_be_unknown(status, problem.get("field") or "")
        if is_suspect and self.node is not None and (why := self.address.why_too_old(self.node)):
            return LinkRefused(UPGRADE_REQUIRED, why)
        return LinkRefused(status, str(problem.get("detail") or f"HTTP {status}"))

    def _send(
        self,
        method: str,
        path: str,
        body: bytes | Iterable[bytes] | None,
        headers: Mapping[str, str],
        late_seconds: float | None,
    ) -> http.client.HTTPResponse:
        may_repeat = True
        while True:
            connection = self._connected()
            try:
                # A node that rejects a body responds before it has read it, and closes the connection.
                with suppress(BrokenPipeError, ConnectionResetError) if body else nullcontext():
                    connection.request(method, self.address.prefix + path, body, headers)
                return self._response(connection, late_seconds)
            except NETWORK_ERRORS as error:
                if self._ended or not may_repeat or not self.address.was_stale(connection, error):
                    raise
                may_repeat = False
                self.close()
                if not isinstance(body, bytes | None):  # the chunks are consumed, so the caller must resume
                    raise

    def _response(self, connection: http.client.HTTPConnection, late_seconds: float | None) -> http.client.HTTPResponse:
        if late_seconds is None:
            return connection.getresponse()
        sock = connection.sock
        sock.settimeout(late_seconds)
        try:
            response = connection.getresponse()
        except TimeoutError:
            raise LinkLate(f"{self.address.node}: no response within {late_seconds:g} s") from None
        sock.settimeout(SILENCE_SECONDS)
        return response

    def _connected(self) -> http.client.HTTPConnection:
        if self._connection is None:
            connection = self.address.connect()
            connection.sock.settimeout(SILENCE_SECONDS)
            self._connection, self._socket = connection, connection.sock
            self.node = node_of(connection)
        self.check_not_ended()
        return self._connection


class Links:
    """The links of one task, which another thread can cancel together."""

    def __init__(self) -> None:
        self._open: set[Link] = set()
        self._lock = threading.Lock()
        self._ended = threading.Event()

    @property
    def ended(self) -> bool:
        return self._ended.is_set()

    @contextmanager
    def to(self, address: Address) -> Iterator[Link]:
        """A link that is closed when the block exits."""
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
        """Sleep, unless the task is cancelled."""
        self._ended.wait(seconds)

    def end(self) -> None:
        """Safe to repeat."""
        self._ended.set()
        with self._lock:
            for link in self._open:
                link.end()


def read_in_pieces(response: http.client.HTTPResponse, buffer: memoryview, piece_bytes: int) -> Iterator[int]:
    """Like `read_into`, but yield the size of each piece when it has arrived."""
    for start in range(0, len(buffer), piece_bytes):
        piece = buffer[start : start + piece_bytes]
        read_into(response, piece)
        yield len(piece)


def read_into(response: http.client.HTTPResponse, buffer: memoryview) -> None:
    """Fill the buffer. Raises IncompleteRead if the response is too short."""
    at = 0
    while at < len(buffer):
        count = response.readinto(buffer[at:])
        if not count:
            raise http.client.IncompleteRead(b"", len(buffer) - at)
        at += count
