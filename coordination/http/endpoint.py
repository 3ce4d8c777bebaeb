"""The HTTP endpoint of one node: its URL, its TLS settings, and a single request without retries."""

from __future__ import annotations

import http.client
import json
import os
import re
import socket
import ssl
import threading
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlsplit

from config.access import DEFAULT_PORT
from coordination.errors import InvalidInput, NodeUnreachable
from coordination.releases import LEVEL, LEVEL_HEADER

OWN_LEVEL = {LEVEL_HEADER: str(LEVEL)}  # among the headers of every request
MAX_RESPONSE_BYTES = 256 << 20
NETWORK_ERRORS = (OSError, http.client.HTTPException)
TOKEN_CA = "p2p token CA "  # noqa: S105 - begins the name of the CA of a cluster token
# The codes in `NodeUnreachable.tls_faults`.
UNTRUSTED = "untrusted"
NOT_TLS = "not_tls"
# Each system has some of these. The last is in milliseconds, and also limits how long sent data stays unacknowledged.
_KEEPALIVE_OPTIONS = ("TCP_KEEPIDLE", "TCP_KEEPALIVE", "TCP_KEEPINTVL", "TCP_KEEPCNT", "TCP_USER_TIMEOUT")
_QUICK_KEEPALIVE = (10, 10, 2, 5, 20_000)
_USUAL_KEEPALIVE = (7200, 7200, 75, 9, 0)

JsonObject = dict[str, Any]


class HandshakeTimeout(TimeoutError):
    """The machine has accepted the connection, but its program does not respond."""


@dataclass(frozen=True)
class Endpoint:
    """Where a node listens. `tls` is None for plain HTTP."""

    host: str
    port: int
    tls: ssl.SSLContext | None = field(default=None, compare=False)

    @classmethod
    def parse(cls, url: str, tls: ssl.SSLContext | None = None, *, default_scheme: str = "http") -> Endpoint:
        """Parse ``[http[s]://]HOST[:PORT]``. An https URL uses `tls`, or else the system's CAs. Raises InvalidInput."""
        with suppress(ValueError):
            parts = urlsplit(url if "//" in url else f"{default_scheme}://{url}")
            extra = parts.path.strip("/") or parts.username or parts.query
            if parts.hostname and not extra and not any(char <= " " for char in url):
                if parts.scheme == "http":
                    return cls(parts.hostname, 80 if parts.port is None else parts.port)
                if parts.scheme == "https":
                    tls = tls or tls_context(None)
                    return cls(parts.hostname, 443 if parts.port is None else parts.port, tls)
        shown = re.sub(r"(?s)^(\w+://)?.*@", r"\1***@", url)  # a malformed URL may have a password anywhere before @
        raise InvalidInput("url", f"{shown!r} is not a node URL such as http://127.0.0.1:{DEFAULT_PORT}")

    @property
    def scheme(self) -> str:
        return "http" if self.tls is None else "https"

    @property
    def address(self) -> str:
        """``HOST:PORT``."""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        return f"{self.scheme}://{self.address}"

    def connect(
        self, seconds: float, handshake_seconds: float = 0.0, sock: socket.socket | None = None
    ) -> http.client.HTTPConnection:
        """Open a connection, waiting for at most `seconds`. A machine that accepts it is alive, so the TLS handshake of
        a busy node may take `handshake_seconds` if that is longer. `sock` is already connected. Raises OSError."""
        connection = (
            http.client.HTTPConnection(self.host, self.port, timeout=seconds)
            if self.tls is None
            else http.client.HTTPSConnection(self.host, self.port, timeout=seconds, context=self.tls)
        )
        try:
            connection.sock = sock or socket.create_connection((self.host, self.port), seconds)
        except UnicodeError as error:  # the host name cannot be encoded
            raise OSError(str(error)) from None
        connection.sock.settimeout(seconds)
        with suppress(OSError):
            connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)  # or a body waits for its head's ACK
        if self.tls is not None:
            connection.sock.settimeout(max(seconds, handshake_seconds))
            with connection.sock:  # the TLS socket takes over its descriptor
                try:
                    connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=self.host)
                except TimeoutError as error:
                    raise HandshakeTimeout(*error.args) from None
        return connection

    def probe(self, path: str, seconds: float) -> tuple[int, JsonObject] | None:
        """Return the status and body of a GET without a token, or None if nothing responds."""
        try:
            with closing(self.connect(seconds)) as connection:
                status, body = exchange(connection, "GET", path, {})
        except NETWORK_ERRORS:
            return None
        return status, body or {}


def tls_context(ca: str | os.PathLike[str] | None) -> ssl.SSLContext:
    """Trust the CA in the file `ca` under any host name, because only the cluster's nodes have its certificates.
    Without a file, trust the system's CAs and check the host name. Raises InvalidInput."""
    try:
        context = ssl.create_default_context(cafile=ca or None)
    except OSError as error:
        raise InvalidInput("P2P_TLS_CA", f"{ca}: {error.strerror or 'there is no certificate in it'}") from None
    context.check_hostname = not ca
    return context


def trusting(pem: str) -> ssl.SSLContext:
    """Like `tls_context`, for the certificates in PEM text. Raises InvalidInput."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # the cluster's CA may itself have an issuer
    try:
        context.load_verify_locations(cadata=pem)
    except (OSError, ValueError, TypeError):
        raise InvalidInput("ca", "is not a valid certificate") from None
    return context


def bearer(token: str | None) -> dict[str, str]:
    """The header that carries the cluster's token, if there is one."""
    return {"Authorization": f"Bearer {token}"} if token else {}


def exchange(
    connection: http.client.HTTPConnection,
    method: str,
    path: str,
    headers: Mapping[str, str],
    body: bytes | None = None,
) -> tuple[int, JsonObject | None]:
    """Send one request and return the response's status and `json_body`. Raises NETWORK_ERRORS."""
    connection.request(method, path, body, {"Accept": "application/json", **OWN_LEVEL, **headers})
    with connection.getresponse() as response:
        return response.status, json_body(response)


def json_body(response: http.client.HTTPResponse) -> JsonObject | None:
    """Read a JSON object, or return None for any other content. Raises IncompleteRead if the body is truncated."""
    raw = response.read(MAX_RESPONSE_BYTES)
    if response.length and len(raw) < MAX_RESPONSE_BYTES:
        raise http.client.IncompleteRead(raw, response.length)
    try:
        body = json.loads(raw)
    except (ValueError, RecursionError):
        return None
    return body if isinstance(body, dict) else None


def detect_dead_peer(sock: socket.socket) -> None:
    """Make the socket fail after 20 s without a packet from the other machine, whose kernel responds even if the node
    is busy. The probes also keep a NAT from forgetting the connection."""
    _set_keepalive(sock, _QUICK_KEEPALIVE)


def outlast_outages(sock: socket.socket) -> None:
    """Undo `detect_dead_peer`, for a connection whose work cannot be resumed on another."""
    _set_keepalive(sock, _USUAL_KEEPALIVE)


def _set_keepalive(sock: socket.socket, values: tuple[int, ...]) -> None:
    with suppress(OSError):
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in zip(_KEEPALIVE_OPTIONS, values, strict=True):
            if hasattr(socket, name):
                sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)


def abort(sock: socket.socket | None) -> None:
    """Make the reads and writes of another thread on this socket fail."""
    if sock is not None:
        with suppress(OSError):
            socket.socket.shutdown(sock, socket.SHUT_RDWR)  # the TLS method is unsafe during a read


@contextmanager
def time_limit(sock: socket.socket, seconds: float) -> Iterator[None]:
    """Raise TimeoutError if the block takes longer than `seconds`. A socket's own timeout applies to each read, so a
    server that sends an occasional byte never exceeds it."""
    expired = threading.Event()

    def expire() -> None:
        expired.set()
        abort(sock)

    timer = threading.Timer(seconds, expire)
    timer.daemon = True
    timer.start()
    try:
        yield
    except NETWORK_ERRORS:
        if not expired.is_set():
            raise
    finally:
        timer.cancel()
    if expired.is_set():
        raise TimeoutError


def unreachable(what: str, error: Exception) -> NodeUnreachable:
    """The exception for a network error. `what` is the beginning of its message."""
    failure = NodeUnreachable(f"{what}: {reason(error)}")
    if isinstance(error, ssl.SSLCertVerificationError):
        failure.tls_faults = frozenset({UNTRUSTED})
    elif _is_not_tls(error):
        failure.tls_faults = frozenset({NOT_TLS})
    return failure


def _is_not_tls(error: Exception) -> bool:
    return isinstance(error, ssl.SSLError) and error.reason in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")


def reason(error: Exception) -> str:
    """Describe a network error."""
    if isinstance(error, TimeoutError):
        return "no response in time"
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"certificate verify failed ({error.verify_message})"
    if _is_not_tls(error):
        return "it does not speak TLS"
    return getattr(error, "strerror", None) or str(error) or type(error).__name__
