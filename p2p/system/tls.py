"""The SSL contexts of a node whose cluster has its own CA, and readable TLS errors.

Any peer with a certificate from the cluster's CA is a node, whatever its address, unless the certificate is that of a
removed node (docs/decisions/0022). Clients check the node's certificate as usual, and authenticate with the token.
`p2p.api.server.security` decides which requests need a node's certificate.

The port requests a client certificate and rejects an invalid one, but accepts a connection without one, because users
have none. A node verifies its own certificate at startup, and new connections use renewed files within ten seconds.
"""

from __future__ import annotations

import hashlib
import math
import os
import ssl
from collections.abc import Callable, Container, Mapping
from pathlib import Path
from typing import Any, Self

from coordination.releases import IN_CLEAR

POOL_SUBJECT = "pool "  # starts the common name of a certificate that a pool's nodes share; no node id has a space

_ALERTS = {
    "UNKNOWN_CA": "it does not accept this node's certificate: not of its CA",
    "CERTIFICATE_EXPIRED": "it does not accept this node's certificate: expired, by its clock",
    "CERTIFICATE_REQUIRED": "it asks for a node's certificate",
    "BAD_CERTIFICATE": "it does not accept this node's certificate",
    "DECRYPT_ERROR": "it does not accept this node's certificate: not of its CA",
    "UNSUPPORTED_CERTIFICATE": "it does not accept this node's certificate: not made for this use",
    "WRONG_VERSION_NUMBER": IN_CLEAR,
    "RECORD_LAYER_FAILURE": IN_CLEAR,
    "UNEXPECTED_EOF_WHILE_READING": "it broke off in the middle of the handshake",
    "NO_SHARED_CIPHER": "there is no cipher that both sides know",
    "UNSUPPORTED_PROTOCOL": "it speaks only versions of TLS older than 1.3",
}


NOT_OURS = "its certificate is refused: it has another token or CA than this node"
# X509_V_ERR_…: signed by a CA of the same name, self-signed, signed by an unknown one.
_OTHER_ISSUER = (7, 18, 19, 20, 21)
_REVOKED, _LOCKED_OUT = 23, "it belongs to a removed node"


class TlsError(Exception):
    """The TLS settings are unusable. The message names the setting, the file and the cause."""


class Delegating(ssl.SSLContext):
    """Delegates each new connection to the latest context, so that holders of this object get renewed certificates."""

    newest: Callable[[], ssl.SSLContext]

    @classmethod
    def to(cls, newest: Callable[[], ssl.SSLContext]) -> Self:
        context = cls(ssl.PROTOCOL_TLS_CLIENT)
        context.newest = newest
        return context

    def wrap_bio(self, *args: Any, **named: Any) -> ssl.SSLObject:
        return self.newest().wrap_bio(*args, **named)

    def wrap_socket(self, *args: Any, **named: Any) -> ssl.SSLSocket:
        return self.newest().wrap_socket(*args, **named)


def certificate_id(certificate: Mapping[str, Any]) -> str:
    """Identifies a result of ``getpeercert`` by signed fields. A hash of the whole certificate would not do, because
    its holder can encode an ECDSA signature in a second valid way."""
    signed = [certificate.get(name) for name in ("serialNumber", "issuer", "subject", "notBefore")]
    return hashlib.sha256(repr(signed).encode()).hexdigest()[:16]


def _reject_locked_out(context: ssl.SSLContext, tls: Tls) -> None:
    """Makes a client's handshake fail with a removed node, before any request and its token is sent."""

    def check(certificate: Mapping[str, Any] | None) -> None:
        if tls.locked_out and certificate and certificate_id(certificate) in tls.locked_out:
            error = ssl.SSLCertVerificationError(_LOCKED_OUT)
            error.verify_code, error.verify_message = _REVOKED, _LOCKED_OUT
            raise error

    class Object(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()
            check(self.getpeercert())

    class Socket(ssl.SSLSocket):
        def do_handshake(self, block: bool = False) -> None:
            super().do_handshake(block)
            check(self.getpeercert())

    context.sslobject_class, context.sslsocket_class = Object, Socket


class Tls:
    """The SSL contexts of one node: `server` for incoming connections, `client` for outgoing ones. Raises TlsError.

    An untrusted node has no certificate, and can use only `client`.
    """

    _server: ssl.SSLContext
    _client: ssl.SSLContext

    def __init__(self, cert: Path | None, key: Path | None, ca: Path) -> None:
        self._cert, self._key, self._ca = cert, key, ca
        self.server = Delegating.to(lambda: self._server)
        self.client = Delegating.to(lambda: self._client)
        self.expires_at = math.inf  # unix seconds
        self.certificate = ""  # the id of this node's
        self.locked_out: Container[str] = ()  # the ids of the certificates of removed nodes
        self._seen: tuple[object, ...] = ()
        self.refresh()

    def refresh(self) -> bool:
        """Reads the files again if they have changed; returns whether they had. Existing connections are left alone.
        Blocks. Raises TlsError, once for each change, and keeps the contexts that it had."""
        stamp = tuple(_stat(path) for path in (self._cert, self._key, self._ca) if path)
        if stamp == self._seen:
            return False
        self._seen = stamp
        if self._cert is None or self._key is None:
            _check_readable(("tls_ca", self._ca))
            _reject_locked_out(client := self._client_context(), self)
            self._client = client
            return True
        self._server, self._client, certificate = self._contexts(self._cert, self._key)
        self.expires_at = float(ssl.cert_time_to_seconds(str(certificate["notAfter"])))
        self.certificate = certificate_id(certificate)
        return True

    def _contexts(self, cert: Path, key: Path) -> tuple[ssl.SSLContext, ssl.SSLContext, dict[str, Any]]:
        """New server and client contexts, and this node's certificate. A trial handshake finds what a peer would
        reject."""
        _check_readable(("tls_cert", cert), ("tls_key", key), ("tls_ca", self._ca))
        if key.stat().st_mode & 0o077:
            raise TlsError(f"tls_key {key} can be read by others; run: chmod 600 {key}")
        server, client = self._verifying(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)), self._client_context()
        for context in (server, client):
            try:
                context.load_cert_chain(cert, key, password=_no_password)
            except ssl.SSLError as error:
                raise TlsError(f"tls_cert {cert}, tls_key {key}: {_describe_files(error)}") from None
        try:
            certificate = _shake_hands(server, client)
        except ssl.SSLError as error:
            raise TlsError(
                f"tls_cert {self._cert} would be refused by this cluster's nodes: {describe_error(error)}"
            ) from None
        server.verify_mode = ssl.CERT_OPTIONAL  # clients have no certificate
        _reject_locked_out(client, self)
        return server, client, certificate

    def _client_context(self) -> ssl.SSLContext:
        client = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        client.check_hostname = False  # nodes are checked by their CA, not by name (docs/decisions/0022)
        return self._verifying(client)

    def _verifying(self, context: ssl.SSLContext) -> ssl.SSLContext:
        context.minimum_version, context.verify_mode = ssl.TLSVersion.TLSv1_3, ssl.CERT_REQUIRED
        try:
            context.load_verify_locations(self._ca)
        except ssl.SSLError:
            raise TlsError(f"tls_ca {self._ca}: there is no certificate in it") from None
        return context


def describe_error(error: BaseException) -> str:
    """Why a connection to a peer failed, as a phrase: TLS's reason, else the system's, without the text that aiohttp
    and asyncio put around it (``Cannot connect to host … ssl:default [Connect call failed …]``)."""
    inner = _find_ssl_error(error)
    if inner is None:
        cause = getattr(error, "os_error", None) or error
        if isinstance(cause, OSError) and cause.errno is not None:  # negative if a name was not found
            return os.strerror(cause.errno) if cause.errno > 0 else str(cause.strerror)
        return str(cause) or type(cause).__name__
    if isinstance(inner, ssl.SSLCertVerificationError):
        if inner.verify_code in _OTHER_ISSUER:
            return NOT_OURS
        return f"its certificate is refused: {inner.verify_message or inner.reason}"
    reason = str(inner.reason or "").upper()
    known = next((phrase for name, phrase in _ALERTS.items() if name in reason), None)
    return known or f"no TLS with it: {reason.lower().replace('_', ' ') or 'no reason given'}"


def _find_ssl_error(error: BaseException) -> ssl.SSLError | None:
    """The error of Python's ssl module. aiohttp's errors inherit from it too, and have the original inside."""
    inside = (getattr(error, "certificate_error", None), getattr(error, "os_error", None), error.__cause__, error)
    return next((part for part in inside if isinstance(part, ssl.SSLError)), None)


def _check_readable(*files: tuple[str, Path]) -> None:
    for name, path in files:
        try:
            with path.open("rb"):
                pass
        except OSError as error:
            raise TlsError(f"{name} {path}: {error.strerror}") from None


def _no_password() -> bytes:
    """Keeps OpenSSL from asking at the terminal for the password of an encrypted key."""
    return b""


def _describe_files(error: ssl.SSLError) -> str:
    reason = str(error.reason or "").upper()
    if "KEY_VALUES_MISMATCH" in reason:
        return "the key is not the certificate's"
    return "they are not a certificate and its unencrypted key in PEM format"


def _stat(path: Path) -> object:
    try:
        found = os.stat(path)  # noqa: PTH116 - its fields, whatever the path is
    except OSError:
        return None
    return found.st_mtime_ns, found.st_size, found.st_ino


def _shake_hands(server: ssl.SSLContext, client: ssl.SSLContext) -> dict[str, Any]:
    """Does a whole handshake in memory and returns the server's certificate. Raises ssl.SSLError."""
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    client_side = client.wrap_bio(to_client, to_server)
    other = server.wrap_bio(to_server, to_client, server_side=True)
    unfinished = [client_side, other]
    for _ in range(10):
        for side in list(unfinished):
            try:
                side.do_handshake()
                unfinished.remove(side)
            except ssl.SSLWantReadError:
                pass  # it is the other's turn
        if not unfinished:
            return dict(client_side.getpeercert() or {})
    raise ssl.SSLError("the handshake does not finish")
