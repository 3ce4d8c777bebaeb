"""HTTP to the cluster for programs: connections that are kept, and requests that are sent again while a node is away.

Raises the errors of `coordination.errors`, each with the node's own sentence. Reads may be sent again, and so may
orders of ``/jobs``: they carry a key by which the queue recognises them.
"""

from __future__ import annotations

import http.client
import json
import os
import secrets
import socket
import threading
import time
import urllib.parse
import weakref
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

from config import submitter
from config.access import DEFAULT_PORT, read_token
from coordination.errors import InvalidInput, NodeUnreachable, Refused
from coordination.http.link import Address
from coordination.live import client_tls, error_of

CONNECT_SECONDS, ANSWER_SECONDS = 5.0, 30.0
PATIENCE_SECONDS = 60.0  # a node that starts anew, or an election, takes less
PAUSE_SECONDS = 0.2
NOT_NOW = (429, 503)  # nothing was done


class Interrupted(Exception):
    """Another thread has broken off this request."""


class _Kept:
    """A thread's connection to the node of this number. It is closed when the thread ends, or nobody needs it more."""

    def __init__(self, at: int, connection: http.client.HTTPConnection) -> None:
        self.at, self.connection = at, connection
        weakref.finalize(self, connection.close)


class Connection:
    """To any of `urls`; the next one is asked when one does not answer. Each thread has a socket of its own."""

    def __init__(self, urls: Sequence[str], token: str | None) -> None:
        self.urls = [_parsed(url) for url in urls]
        self._tls = client_tls() if any(url.scheme == "https" for url in self.urls) else None
        self.token = token
        self._at = 0  # which of them is asked
        self._has_answered = False
        self._own = threading.local()
        self._newest: http.client.HTTPConnection | None = None
        self._interrupted = False

    def another(self) -> Connection:
        """The same way to the cluster, for a thread whose requests others may `interrupt`."""
        other = Connection([url.geturl() for url in self.urls], self.token)
        other._at, other._has_answered = self._at, True
        return other

    @classmethod
    def to(cls, url: str | Sequence[str] | None, token: str | None) -> Connection:
        """As `p2pctl` finds its node: P2P_URL, or the one on this machine."""
        urls = url or os.environ.get("P2P_URL") or f"http://127.0.0.1:{DEFAULT_PORT}"
        return cls([urls] if isinstance(urls, str) else urls, token or read_token(os.environ, None))

    @property
    def url(self) -> str:
        """Of the node that is asked."""
        return self.urls[self._at].geturl()

    def get(self, path: str, *, wait: float = 0.0) -> dict[str, Any]:
        """`wait`: the node may hold the answer back for so long."""
        return self._until_answered("GET", path, None, {}, ANSWER_SECONDS + wait)

    def post(self, path: str, body: Any) -> dict[str, Any]:
        headers = {"Idempotency-Key": (key := secrets.token_hex(12)), "X-P2P-Asked-As": key}
        headers |= submitter.header_of(os.environ)
        return self._until_answered("POST", path, json.dumps(body).encode(), headers, ANSWER_SECONDS)

    def notify(self, path: str, body: Any) -> None:
        """Sends an optional POST once, and ignores the response and any failure."""
        with suppress(OSError, http.client.HTTPException):
            self._exchange("POST", path, json.dumps(body).encode(), {}, ANSWER_SECONDS)

    def delete(self, path: str) -> dict[str, Any]:
        return self._until_answered("DELETE", path, b"{}", {}, ANSWER_SECONDS)

    def _until_answered(
        self, method: str, path: str, body: bytes | None, headers: dict[str, str], seconds: float
    ) -> dict[str, Any]:
        deadline = time.monotonic() + PATIENCE_SECONDS
        while True:
            try:
                status, raw = self._exchange(method, path, body, headers, seconds)
                self._has_answered = True
                if status not in NOT_NOW or time.monotonic() > deadline:
                    return _body_of(status, raw, self.url)
            except (OSError, http.client.HTTPException) as error:
                self._at = (self._at + 1) % len(self.urls)
                patient = self._has_answered or self._at  # a wrong address is said at once
                if not patient or time.monotonic() > deadline:
                    raise NodeUnreachable(
                        f"no node answers at {self.url} ({error or type(error).__name__}); set P2P_URL, or name one: "
                        f"Client('http://HOST:{DEFAULT_PORT}')"
                    ) from None
            time.sleep(PAUSE_SECONDS)

    def _exchange(
        self, method: str, path: str, body: bytes | None, headers: dict[str, str], seconds: float
    ) -> tuple[int, bytes]:
        connection, used = self._kept()
        try:
            if not used:
                connection.connect()
            connection.sock.settimeout(seconds)
            self._check_interrupted()
            connection.request(method, path, body, {**self._headers(), **headers})
            response = connection.getresponse()
            return response.status, response.read()
        except (OSError, http.client.HTTPException):
            connection.close()
            self._check_interrupted()
            if used and method == "GET":  # the node had closed it meanwhile
                return self._exchange(method, path, body, headers, seconds)
            raise

    def _kept(self) -> tuple[http.client.HTTPConnection, bool]:
        """This thread's connection, and whether it was used before."""
        kept = getattr(self._own, "kept", None)
        if kept is None or kept.at != self._at:
            kept = self._own.kept = _Kept(self._at, self._new(CONNECT_SECONDS))
        self._newest = kept.connection
        return kept.connection, kept.connection.sock is not None

    def interrupt(self) -> None:
        """The request that is under way, or else the next one, raises Interrupted."""
        self._interrupted = True
        if self._newest is not None and (sock := self._newest.sock) is not None:
            with suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # TLS's own may not be called while somebody reads

    def _check_interrupted(self) -> None:
        if self._interrupted:
            self._interrupted = False
            raise Interrupted

    def _new(self, seconds: float) -> http.client.HTTPConnection:
        url = self.urls[self._at]
        host, port = str(url.hostname), url.port or (443 if url.scheme == "https" else 80)
        if url.scheme == "https":
            return http.client.HTTPSConnection(host, port, timeout=seconds, context=self._tls)
        return http.client.HTTPConnection(host, port, timeout=seconds)

    def _headers(self) -> dict[str, str]:
        headers = {"Accept": "application/json", "Content-Type": "application/json"}
        return headers | ({"Authorization": f"Bearer {self.token}"} if self.token else {})

    @contextmanager
    def stream(self, path: str, *, silence: float) -> Iterator[http.client.HTTPResponse]:
        """A long answer, to be read as it comes. While it is read: OSError and http.client.HTTPException."""
        connection = self._new(silence)
        try:
            connection.request("GET", path, headers={**self._headers(), "Accept": "*/*"})
            response = connection.getresponse()
            if response.status >= 300:
                _body_of(response.status, response.read(), self.url)
            yield response
        finally:
            connection.close()

    def address(self) -> Address:
        """The node as files are sent to it."""
        headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        return Address(self.url, lambda: self._new(CONNECT_SECONDS), headers)


def _parsed(url: str) -> urllib.parse.SplitResult:
    """Raises InvalidInput."""
    try:
        parts = urllib.parse.urlsplit(url if "//" in url else f"http://{url}")
        sound = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0 and not parts.path.strip("/")
    except ValueError:
        sound = False
    if not sound:
        raise InvalidInput("url", f"{url!r} is no address of a node, which looks like http://127.0.0.1:{DEFAULT_PORT}")
    return parts


def _body_of(status: int, raw: bytes, url: str) -> dict[str, Any]:
    """The answer. Raises InvalidInput, Refused or OutcomeUnknown if it is an error."""
    try:
        body = json.loads(raw)
    except ValueError:
        body = None
    if not isinstance(body, dict):
        raise Refused(status, f"what answers at {url} is no node of this kind (HTTP {status})")
    if status < 300:
        return body
    raise error_of(status, body)
