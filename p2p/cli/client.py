"""The HTTP client: one request to a node, and its response, or an error that says whether the request may have been
carried out.

Decides which requests may be repeated: reads, and orders with an idempotency key. The response is checked, because any
program may listen at the address.
"""

from __future__ import annotations

import http.client
import json
import os
import secrets
import socket
import ssl
import threading
import time
import urllib.parse
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from typing import Any

from config import submitter
from config.access import DEFAULT_PORT
from coordination.http.link import Address

CONNECT_SECONDS = 5.0
READ_SECONDS, ORDER_SECONDS = 10.0, 90.0  # a node answers sooner: adding a voter waits until it has caught up
PATIENCE_SECONDS = 30.0  # an order with an idempotency key is sent again for so long
WHOLE_SECONDS = 60.0  # extra time for a response that arrives slowly; none if the person gave a deadline
PAUSE_SECONDS = 0.5
MAX_ANSWER_BYTES = 256 << 20
SLACK_SECONDS = 2.0  # a node answers within the deadline it was given; the way back takes a moment

_MAIN = threading.main_thread()

Busy = Callable[[str], AbstractContextManager[None]]
Say = Callable[[str], None]


class CliError(Exception):
    """An error that is shown to a person: a sentence, what to do about it, and the exit code."""

    code = 1

    def __init__(self, sentence: str, hint: str = "") -> None:
        super().__init__(sentence)
        self.sentence, self.hint = sentence, hint
        self.each: dict[str, str] = {}  # if several hosts failed: host -> sentence
        self.in_document = False  # it has already been printed as part of a JSON document


class Usage(CliError):
    """The command line, the environment or a file it names is wrong."""

    code = 2


class Unreachable(CliError):
    """No node answered. An order was not sent."""

    code = 3


class Unknown(CliError):
    """The request was sent, and its outcome is unknown."""

    code = 4


def connection_to(scheme: str, host: str, port: int, seconds: float) -> http.client.HTTPConnection:
    """A connection that is not open yet. Over TLS the node's certificate must be signed by the CA in the file
    P2P_TLS_CA; its name is not checked. Without that variable the system's CAs and the name count. Raises Usage."""
    if scheme == "http":
        return http.client.HTTPConnection(host, port, timeout=seconds)
    ca = os.environ.get("P2P_TLS_CA") or None
    try:
        context = ssl.create_default_context(cafile=ca)
    except OSError as error:
        raise Usage(f"P2P_TLS_CA: {ca}: {error.strerror or 'there is no certificate in it'}") from None
    context.check_hostname = ca is None
    return http.client.HTTPSConnection(host, port, timeout=seconds, context=context)


class Failed(CliError):
    """The node refused the request or failed; nothing was changed. `status` is the HTTP status; `field` is the field of
    the request that is wrong, if the node named one."""

    def __init__(self, sentence: str, hint: str = "", *, status: int = 0, field: str = "") -> None:
        super().__init__(sentence, hint)
        self.status, self.field = status, field


class Client:
    """Sends requests to the node at `url`. `seconds` is the deadline sent to the node; None: the node's own. `busy` is
    a context manager around every request but a stream, which shows a person that it is waiting. `say` prints notes
    beside a response. `quiet`: files travel without a bar."""

    def __init__(
        self,
        url: str,
        token: str | None,
        seconds: float | None = None,
        *,
        busy: Busy = lambda what: nullcontext(),
        say: Say = lambda text: None,
        quiet: bool = False,
    ) -> None:
        try:
            parts = urllib.parse.urlsplit(url if "//" in url else f"http://{url}")
            self._host, self._port = parts.hostname, parts.port or (443 if parts.scheme == "https" else 80)
        except ValueError:
            self._host = None
            parts = urllib.parse.urlsplit("")
        if (
            parts.scheme not in ("http", "https")
            or not self._host
            or parts.path.strip("/")
            or parts.username
            or parts.query
        ):
            raise Usage(f"--url: {url!r} is no address of a node", f"it looks like http://127.0.0.1:{DEFAULT_PORT}")
        if token is not None and not (token.isascii() and token.isprintable()):
            raise Usage("the cluster's token has characters that no token has", "look at its file: one printable line")
        self.scheme = parts.scheme
        self.url = f"{self.scheme}://{parts.netloc}"
        self._token, self._seconds, self._busy, self._say = token, seconds, busy, say
        self.quiet = quiet
        self._reads_copy = False  # there was no leader, so the node's copy is read
        self.has_written = False  # an order was sent, and may have been carried out
        self.under_way = False  # an order was sent and has no response yet
        self.connect_seconds, self.slack_seconds = CONNECT_SECONDS, SLACK_SECONDS

    def check_listens(self) -> None:
        """For an order that has much to do before its first request. Raises Unreachable."""
        self._connect().close()

    def get(self, path: str) -> dict[str, Any]:
        """Raises Unreachable, Failed."""
        return self._ask("GET", path, None)

    def read(self, path: str) -> dict[str, Any]:
        """Like `get`, for pages of the queue, which have an ``as_of``. Without a leader it reads the node's own copy,
        now and for all later reads, and tells `say` once how old the copy is. Raises Unreachable, Failed."""
        if not self._reads_copy:
            try:
                return self.get(path)
            except Failed as error:
                if error.status != 503:
                    raise
                refused = error
        try:
            response = self.get(f"{path}{'&' if '?' in path else '?'}consistency=stale")
        except Failed:
            if self._reads_copy:
                raise
            raise refused from None
        if not self._reads_copy:
            self._reads_copy = True
            age = response["as_of"]["age_seconds"]
            since = "of unknown age" if age is None else f"{age:.0f} s old"
            self._say(f"p2pctl: {refused.sentence.partition(';')[0]}: this is a copy, {since}")
        return response

    def post(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Raises Unreachable, Failed, Unknown."""
        return self._ask("POST", path, body)

    def delete(self, path: str) -> dict[str, Any]:
        """Raises Unreachable, Failed, Unknown."""
        return self._ask("DELETE", path, {})

    def post_once(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Like `post`, for orders that are carried out at most once however often they are sent: those of ``/jobs…``,
        because they have an idempotency key, and a name for files, which has these already the second time. It is sent
        again while its outcome is unknown."""
        key, until, maybe_done = secrets.token_hex(12), time.monotonic() + PATIENCE_SECONDS, False
        while True:
            try:
                return self._ask("POST", path, body, key=key)
            except Unknown as error:
                maybe_done, last = True, error
            except Unreachable:
                if not maybe_done:
                    raise
            except Failed as error:
                if not maybe_done or error.status not in (429, 503, 507):
                    raise  # the queue has decided, on whichever attempt
            if time.monotonic() > until:
                raise last
            time.sleep(PAUSE_SECONDS)

    @contextmanager
    def stream(self, path: str, *, silence: float | None = None) -> Iterator[http.client.HTTPResponse]:
        """A long response that is read as it arrives. It must begin within the usual time limit, or within `silence` if
        that is longer. After that `silence` limits the time without any byte. Raises Unreachable, Failed; while it is
        read, OSError and http.client.HTTPException."""
        connection = self._connect()
        sock = connection.sock  # the connection drops it once it knows that this is its last response
        begins = max(READ_SECONDS, silence or 0.0) if self._seconds is None else self._seconds + self.slack_seconds
        try:
            sock.settimeout(begins)
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            try:
                with _time_limit(begins, sock):
                    connection.request("GET", path, headers=self._headers())
                    response = connection.getresponse()
                    if response.status >= 300:
                        self._checked(response.status, response.read(MAX_ANSWER_BYTES), path)
            except (OSError, http.client.HTTPException) as error:
                raise self._unreachable(error) from None
            sock.settimeout(silence)
            yield response
        finally:
            connection.close()

    def way(self) -> Address:
        """The node as files are sent to it and fetched from it."""
        headers = {"Authorization": f"Bearer {self._token}"} if self._token else {}
        return Address(
            self.url, lambda: connection_to(self.scheme, str(self._host), self._port, self.connect_seconds), headers
        )

    def _headers(self) -> dict[str, str]:
        headers = {"Accept": "application/json"}
        if self._seconds is not None:
            headers["X-P2P-Deadline-Ms"] = str(int(self._seconds * 1000))
        if self._token:
            headers["Authorization"] = f"Bearer {self._token}"
        return headers

    def _ask(self, method: str, path: str, body: dict[str, Any] | None, *, key: str | None = None) -> dict[str, Any]:
        with self._busy(f"waiting for {self.url}") if threading.current_thread() is _MAIN else nullcontext():
            return self._exchange(method, path, body, key)

    def _exchange(self, method: str, path: str, body: dict[str, Any] | None, key: str | None) -> dict[str, Any]:
        connection = self._connect()
        default = READ_SECONDS if method == "GET" else ORDER_SECONDS
        silence = default if self._seconds is None else self._seconds + self.slack_seconds
        connection.sock.settimeout(silence)
        headers = self._headers()
        if body is not None:
            headers["Content-Type"] = "application/json"
            headers |= submitter.header_of(os.environ)
        if key is not None:
            headers["Idempotency-Key"] = key
            headers["X-P2P-Asked-As"] = key  # once one request of this name is refused, later ones are refused too
        try:
            self.has_written = self.has_written or method != "GET"
            self.under_way = method != "GET"
            with _time_limit(silence + (WHOLE_SECONDS if self._seconds is None else 0.0), connection.sock):
                connection.request(method, path, body=json.dumps(body) if body is not None else None, headers=headers)
                response = connection.getresponse()
                status, raw = response.status, _read_whole(response)
        except (OSError, http.client.HTTPException) as error:
            if method == "GET":
                raise self._unreachable(error) from None
            raise Unknown(
                f"the node at {self.url} went away before it had answered ({_reason(error)}): it may have been done",
                _where_to_look(path),
            ) from None
        finally:
            connection.close()
        self.under_way = False
        return self._checked(status, raw, path, wrote=method != "GET")

    def _unreachable(self, error: Exception) -> Unreachable:
        return Unreachable(f"the node at {self.url} does not answer: {_reason(error)}", "ask another node: --url")

    def _connect(self) -> http.client.HTTPConnection:
        connection = connection_to(self.scheme, str(self._host), self._port, self.connect_seconds)
        try:
            connection.connect()
        except (OSError, UnicodeError) as error:
            raise Unreachable(
                f"no node answers at {self.url}: {getattr(error, 'strerror', None) or error}",
                "set --url or P2P_URL to another node; `p2pctl fleet tunnel` finds a live one. To start a node here, "
                "run `p2pctl node start`, or in a checkout: nohup python scripts/p2p_orchestrator.py &",
            ) from None
        return connection

    def _checked(self, status: int, raw: bytes, path: str = "", *, wrote: bool = False) -> dict[str, Any]:
        try:
            body = json.loads(raw)
        except (ValueError, RecursionError):
            body = None
        if not isinstance(body, dict):
            sentence = f"what answers at {self.url} is no node of this kind (HTTP {status})"
            if status in (502, 504) and wrote:  # a proxy that does not know what became of the request
                raise Unknown(f"{sentence}: it may have been done", _where_to_look(path))
            raise Failed(sentence, "correct --url or P2P_URL")
        if status < 300:
            return body
        detail = str(body.get("detail") or f"HTTP {status}")
        field = str(body.get("field") or "")
        if status == 504:
            raise Unknown(detail, _where_to_look(path))
        raise Failed(detail, _hint(status, path), status=status, field=field)


def ask_until(
    ask: Callable[[], dict[str, Any]], is_done: Callable[[dict[str, Any]], bool], *, patience: float = PATIENCE_SECONDS
) -> dict[str, Any]:
    """Sends an order that may be repeated until its answer is the last one. The node may be away for `patience`
    seconds: perhaps it starts anew. Raises CliError."""
    until = time.monotonic() + patience
    while True:
        try:
            told = ask()
            if is_done(told):
                return told
            until = time.monotonic() + patience
        except (Unreachable, Unknown, Failed) as error:
            if time.monotonic() > until or (isinstance(error, Failed) and error.status != 503):
                raise
            time.sleep(PAUSE_SECONDS)


def _read_whole(response: http.client.HTTPResponse) -> bytes:
    """The body. Raises IncompleteRead if it ends before its length: the outcome of an order is then unknown."""
    raw = response.read(MAX_ANSWER_BYTES)
    if response.length and len(raw) < MAX_ANSWER_BYTES:
        raise http.client.IncompleteRead(raw, response.length)
    return raw


@contextmanager
def _time_limit(seconds: float, sock: socket.socket) -> Iterator[None]:
    """Limits the whole request. A socket's own timeout is for each read, so a server that sends one byte now and then
    never exceeds it. Raises TimeoutError."""
    expired = threading.Event()

    def end() -> None:
        expired.set()
        with suppress(OSError):
            sock.shutdown(socket.SHUT_RDWR)

    timer = threading.Timer(seconds, end)
    timer.daemon = True
    timer.start()
    try:
        yield
    except (OSError, http.client.HTTPException):
        if expired.is_set():
            raise TimeoutError from None
        raise
    finally:
        timer.cancel()
    if expired.is_set():
        raise TimeoutError


def _reason(error: Exception) -> str:
    return "no answer in time" if isinstance(error, TimeoutError) else str(error) or type(error).__name__


def _where_to_look(path: str) -> str:
    """The hint how to find out whether an order was carried out."""
    if path.startswith(("/admin/", "/peer/")):
        return "look before you repeat it: p2pctl voters list, p2pctl leader"
    if path.startswith(("/nodes", "/files")):
        return f"look before you repeat it: p2pctl {path.split('/')[1]}"
    return "look before you repeat it: p2pctl jobs, p2pctl stats"


def _hint(status: int, path: str) -> str:
    match status:
        case 401:
            return (
                "name the file with the cluster's token: --token-file, or RINGRIFT_CLUSTER_AUTH_TOKEN_FILE; without "
                "one, run this as the node's own user"
            )
        case 403:
            return "use the node's address, or a name it knows, in --url"
        case 404:
            return _listing(path)
        case 429 | 507:
            return "wait a moment and try again; p2pctl stats shows how full the queue is"
        case 503:
            return (
                "see who is there: p2pctl status; docs/runbooks/P2P_LEADER_FAILOVER.md says what to do without a leader"
            )
    return ""


_LISTINGS = {
    "/jobs": "jobs",
    "/files": "files",
    "/nodes": "nodes",
    "/schedules": "schedules list",
    "/daemons": "daemons",
}


def _listing(path: str) -> str:
    found = next((order for start, order in _LISTINGS.items() if path.startswith(start)), None)
    return f"see what there is: p2pctl {found}" if found else "see who there is: p2pctl status"
