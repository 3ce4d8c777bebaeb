"""Requests to a cluster through any of several nodes, with failover, retries and idempotency keys.

The first request goes to the first URL, or with a login to the nearest node. Later ones go to the node that responded
last, and then to each of the others. Whether a request may be sent again depends on what became of it:

- It was not sent, or was rejected with 429, 503 or 507. Nothing was changed, so any request may be repeated.
- The response was lost, or was a 504. Reads and idempotent writes are repeated; other writes raise OutcomeUnknown.

After the second case, a later failure says nothing about the earlier attempt. Only the queue's own verdict replaces
OutcomeUnknown.
"""

from __future__ import annotations

import http.client
import json
import logging
import os
import secrets
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, TypeVar
from urllib.parse import parse_qs

from config import submitter
from coordination.errors import CoordinationError, InvalidInput, NodeUnreachable, OutcomeUnknown, Refused
from coordination.http import node_release
from coordination.http.endpoint import (
    NETWORK_ERRORS,
    OWN_LEVEL,
    Endpoint,
    JsonObject,
    abort,
    bearer,
    detect_dead_peer,
    exchange,
    json_body,
    outlast_outages,
    reason,
    time_limit,
    unreachable,
)
from coordination.http.link import Address, Login
from coordination.http.observations import SILENT_SECONDS, stored_for
from coordination.http.pool import ConnectionPool, node_of
from coordination.http.race import Race
from coordination.http.target import ContextUnreachable, Target, Urls
from coordination.releases import too_old

log = logging.getLogger("p2p.client")

PAUSE_SECONDS = 0.2
TRANSIENT = (429, 502, 503, 504)
VERDICTS = (400, 404, 409, 422)  # for a key that the queue has seen, it repeats its first response instead
# These act on the node that receives them, so they go to the first URL only. `/clean?node=` names its target.
NODE_SPECIFIC = ("/daemons", "/admin/shutdown", "/admin/election")
ADVICE = (
    ". Start a node with: nohup python scripts/p2p_orchestrator.py > logs/p2p.log 2>&1 &   or set P2P_URL to the URL "
    "of a running one"
)
CONTEXT_ADVICE = ". To use a node on this machine instead, pass its URL, or run: p2pctl cluster context use --none"
_NO_CONNECTION = "no node responds at "

T = TypeVar("T")


class Interrupted(Exception):
    """Another thread has interrupted this request."""


class _Stale(Exception):
    """A request failed with `error` on a reused connection, which says nothing about the node."""

    def __init__(self, error: CoordinationError) -> None:
        self.error = error


class NotANode(Refused):
    """The response came from a program that is not a node, such as a proxy."""


@dataclass(frozen=True, kw_only=True)
class ConnectionPolicy:
    """Timeouts and retries, in seconds. The defaults suit long-running programs."""

    connect: float = 5.0
    read: float = 30.0  # the longest silence while waiting for the response to a read
    write: float = 30.0  # the same for a write
    transfer: float | None = None  # the extra time for a response that arrives slowly; None is unlimited
    retry: float = 60.0  # how long to retry a request that had no effect; an election or a restart takes less
    resend: float = 60.0  # how long to resend an idempotent write whose outcome is unknown
    deadline: float | None = None  # the time limit that the node is given
    keep_alive: bool = True  # whether requests reuse connections
    advice: str = ADVICE  # appended to the message of NodeUnreachable


class Connection:
    """A thread-safe connection to a cluster. See `Target.of` for `urls` and `token`. `on_failover` receives one
    message for each node that fails, whichever copy of the connection notices it. Connections with the same
    target may share a `pool`. Raises InvalidInput."""

    def __init__(
        self,
        urls: Urls | Target,
        token: str | None = None,
        policy: ConnectionPolicy | None = None,
        *,
        on_failover: Callable[[str], None] = log.warning,
        pool: ConnectionPool | None = None,
    ) -> None:
        self.target = Target.of(urls, token)
        token = self.target.token
        if token is not None and not (token.isascii() and token.isprintable()):
            raise InvalidInput("token", "must be one line of printable ASCII characters")
        self.nodes, self.token, self.policy = list(self.target.nodes), token, policy or ConnectionPolicy()
        self.on_failover, self._reported = on_failover, set[Endpoint]()
        has_choice = self.target.any_order and len(self.nodes) > 1
        self._observations = stored_for(self.target.nodes) if has_choice else None
        entry = self.nodes[0] if self._observations is None else self._observations.entry
        self._preferred = self._current = entry  # the node to try first, and the one that responded last
        self._moves = 0  # a request that began before a move must not undo it
        self._bad_entries: set[Endpoint] = set()  # nodes that timed out, or won a race and then failed
        self._recent_nodes: set[Endpoint] = set()  # those that are known not to be too old
        self._has_responded = self._interrupted = False
        self.pool = pool or ConnectionPool()
        self._has_entered = self.pool.count(entry) > 0
        self._socket: socket.socket | None = None  # of the request in progress

    def another(self) -> Connection:
        """A copy for a thread whose requests other threads may `interrupt`."""
        other = Connection(self.target, policy=self.policy, on_failover=self.on_failover, pool=self.pool)
        other.nodes, other._reported = list(self.nodes), self._reported
        other._preferred, other._current, other._has_responded = self._preferred, self._current, True
        other._observations, other._recent_nodes = self._observations, self._recent_nodes
        other._has_entered = self._has_entered
        return other

    @property
    def node(self) -> Endpoint:
        """The node that responded last."""
        return self._current

    @property
    def url(self) -> str:
        """The URL of the node that responded last."""
        return self._current.url

    @property
    def urls(self) -> list[str]:
        return [node.url for node in self.nodes]

    def get(self, path: str, *, wait: float = 0.0) -> JsonObject:
        """`wait` is the number of seconds for which the node may hold back its response."""
        return self.request("GET", path, wait=wait)

    def post(self, path: str, body: Any, *, key: str | None = None) -> JsonObject:
        """Send an idempotent write: one under ``/jobs``, which the queue recognises by its key, or a name for files."""
        return self.request("POST", path, body, key=key or new_key())

    def delete(self, path: str) -> JsonObject:
        return self.request("DELETE", path, {})

    def notify(self, path: str, body: Any) -> None:
        """Send an optional, idempotent POST to the first node that accepts it, and ignore any failure."""
        data = json.dumps(body).encode()

        def attempt(node: Endpoint) -> JsonObject:
            with suppress(_Stale):
                return self._send(node, "POST", path, data, self._headers(write=True))
            return self._send(node, "POST", path, data, self._headers(write=True), new=True)

        with suppress(CoordinationError):
            self._on_any_node(attempt)

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        key: str | None = None,
        wait: float = 0.0,
        pinned: bool = False,
    ) -> JsonObject:
        """Return the JSON response. A write with an idempotency `key` is resent while its outcome is unknown. A
        `pinned` request goes to the first URL only. Raises InvalidInput, Refused, NodeUnreachable or OutcomeUnknown."""
        write = method != "GET"
        data, headers = json.dumps(body).encode() if write else None, self._headers(write=write)
        if key is not None:
            if not (key and key.isascii() and key.isprintable()):
                raise InvalidInput("idempotency_key", "must consist of printable ASCII characters")
            # Once the queue has rejected a request of this name, it also rejects copies that arrive late.
            headers |= {"Idempotency-Key": key, "X-P2P-Asked-As": new_key()}
        unknown: OutcomeUnknown | None = None
        repeatable = not write or key is not None

        def attempt(node: Endpoint, *, new: bool = not repeatable) -> JsonObject:
            nonlocal unknown
            try:
                return self._send(node, method, path, data, headers, wait, new=new)
            except _Stale as stale:
                if isinstance(stale.error, OutcomeUnknown):
                    unknown = stale.error
                    unknown.idempotency_key = key
                return attempt(node, new=True)
            except OutcomeUnknown as error:
                if write:
                    unknown, error.idempotency_key = error, key
                raise

        pinned = pinned or _is_node_specific(path)
        started = time.monotonic()
        while True:
            try:
                return self._on_any_node(attempt, pinned=pinned, repeatable=repeatable)
            except CoordinationError as error:
                elapsed = time.monotonic() - started
                if unknown is None:
                    # If no node has ever responded, the URL is probably wrong, which is reported immediately.
                    if not (self._has_responded and is_transient(error)) or elapsed >= self.policy.retry:
                        raise
                elif _is_verdict(error):
                    raise
                elif key is None or elapsed >= self.policy.resend:
                    if key is not None and path == "/jobs":
                        unknown.add_note(f"To repeat it without creating a duplicate, pass idempotency_key={key!r}.")
                    raise unknown from None
            time.sleep(PAUSE_SECONDS)

    @contextmanager
    def stream(
        self, path: str | Callable[[Endpoint], str], *, silence: float | None = None, pinned: bool = False
    ) -> Iterator[http.client.HTTPResponse]:
        """Open a long response at the first node that provides it. `path` may depend on the node. `silence` is the
        longest time without a byte. Raises as `request` does, and NETWORK_ERRORS while the response is read.
        The connection is reused if the response is read to its end."""
        head_seconds = self.policy.read if self.policy.deadline else max(self.policy.read, silence or 0.0)
        headers = self._headers() | OWN_LEVEL

        def attempt(node: Endpoint, *, new: bool = False) -> tuple[ExitStack, http.client.HTTPResponse]:
            connection = self._take(node, new=new)
            sock = connection.sock  # the connection drops it if the response is the last one
            with ExitStack() as stack:
                unfinished = stack.enter_context(ExitStack())
                unfinished.callback(connection.close)
                try:
                    sock.settimeout(head_seconds)
                    with time_limit(sock, head_seconds):
                        connection.request("GET", path if isinstance(path, str) else path(node), None, headers)
                        response = unfinished.enter_context(connection.getresponse())
                        problem = json_body(response) if response.status >= 300 else None
                    if response.status < 300:
                        sock.settimeout(silence)
                except NETWORK_ERRORS as error:
                    if self._was_stale(connection, error) and not new:
                        return attempt(node, new=True)
                    raise _no_response(node, error) from None
                outlast_outages(sock)  # from here on, the caller's `silence` decides
                unfinished.pop_all()
                stack.callback(self._finish_stream, connection, response)
                if response.status >= 300:
                    _checked(node, response.status, problem, write=False)
                return stack.pop_all(), response

        stack, response = self._on_any_node(attempt, pinned=pinned)
        with stack:
            yield response

    def _finish_stream(self, connection: http.client.HTTPConnection, response: http.client.HTTPResponse) -> None:
        is_whole = response.length == 0 or (response.isclosed() and not response.closed)
        response.close()
        if is_whole and connection.sock is not None:
            detect_dead_peer(connection.sock)
            self._give_back(connection)
        else:
            connection.close()

    def connect(self) -> http.client.HTTPConnection:
        """A new connection to the first node that accepts one, which the caller closes. Raises NodeUnreachable."""
        connection = self._on_any_node(partial(self._take, new=True))
        outlast_outages(connection.sock)
        return connection

    def check_listens(self) -> None:
        """Make sure that a connection is open for the next request. Raises NodeUnreachable."""
        self.pool.give_back(self._on_any_node(self._take), used=False)

    def open_ahead(self, count: int) -> None:
        """Start to open TLS connections for `count` concurrent requests. The requests report any failure."""
        if self._preferred.tls is None:
            return  # such a node is nearly always close, and a thread would cost more than the handshake
        if self._observations is not None and not self._has_entered:
            self._open_spares(count - 1)  # the race adds one
            with suppress(NodeUnreachable):
                self._enter()
            if not self._has_entered:
                return
        self._open_spares(count)

    def _open_spares(self, count: int) -> None:
        node = self._preferred
        self.pool.open_ahead(node, partial(self._connect, node), count)

    def port_address(self) -> Address:
        """The cluster for a `PortLink`, which has a connection of its own and repeats no request unasked."""
        return Address(
            ", ".join(self.urls),
            self.connect,
            bearer(self.token),
            alternatives=len(self.nodes) - 1,
            on_broken=lambda connection: self._avoid(node_of(connection)),
            why_too_old=self.why_too_old,
        )

    def address(self) -> Address:
        """The cluster as a source or destination of files."""
        return replace(
            self.port_address(),
            connect=partial(self._on_any_node, self._take),
            release=self._give_back,
            was_stale=self._was_stale,
            login=None if self._observations is None else Login(self._observations, self._address_of, self._move_to),
        )

    def _address_of(self, node: Endpoint) -> Address:
        policy = replace(self.policy, connect=SILENT_SECONDS, read=self.policy.connect)
        return Connection(self.target.at(node.url), policy=policy, pool=self.pool).address()

    def _move_to(self, node: Endpoint) -> None:
        self._moves += 1
        self._preferred = self._current = node
        if self._observations is not None and node in self.target.nodes:
            self._observations.choose(node)

    def _enter(self) -> None:
        """Choose among the nodes of a login, and leave a connection in the pool. Raises NodeUnreachable."""
        if self._observations is None or self._has_entered:
            return
        entrants = self._observations.entrants()
        entrants += [(node, SILENT_SECONDS) for node in self.nodes if node not in self.target.nodes]
        race = Race(entrants)
        winner = race.run(self.policy.connect)
        if winner is None:
            raise self._unreachable([_no_connection(node, race.errors[node]) for node in dict(entrants)])
        node, sock = winner
        self.pool.open(node, partial(self._connect, node, sock))
        if self._has_entered:
            return  # another thread was quicker
        if race.was_contested:
            self._move_to(node)
        self._preferred = node
        self._has_entered = True

    def why_too_old(self, node: Endpoint) -> str:
        """The message for a node that is older than the previous release. Empty for any other, and if the node does
        not say. This sends a request, so call it only after a failure."""
        if node not in self._recent_nodes:
            with suppress(CoordinationError, _Stale):
                if node_release.is_too_old(self._send(node, "GET", node_release.STATUS, None, self._headers())):
                    return too_old(f"the node at {node.url}")
                self._recent_nodes.add(node)
        return ""

    def interrupt(self) -> None:
        """Make the request in progress, or else the next one, raise Interrupted."""
        self._interrupted = True
        abort(self._socket)

    def _on_any_node(self, attempt: Callable[[Endpoint], T], *, pinned: bool = False, repeatable: bool = True) -> T:
        """Try each node once, until one gives a result or an error that the others would give too."""
        if not pinned:
            self._enter()
        first = self.nodes.index(self._preferred)
        moves = self._moves
        errors: list[CoordinationError] = []
        settled = pinned  # whether the preferred node stays as it is
        for node in self.nodes[:1] if pinned else self.nodes[first:] + self.nodes[:first]:
            try:
                result = attempt(node)
            except CoordinationError as error:
                if is_transient(error) and not concerns_another_node(error):
                    self._avoid(node)
                elif not settled and moves == self._moves:
                    self._use(node)
                    settled = True
                if _may_be_unknown(error) and (why := self.why_too_old(node)):
                    raise Refused(node_release.UPGRADE_REQUIRED, why) from None
                if not is_transient(error):
                    raise
                if isinstance(error, OutcomeUnknown) and not repeatable:
                    raise
                errors.append(error)
            else:
                if not settled and moves == self._moves:
                    self._use(node)
                return result
        for response in errors:
            if not isinstance(response, NodeUnreachable):
                raise response
        if not pinned:
            self._has_entered = False  # a race waits for all nodes at the same time
        note = "; this request concerns that node, so no other URL was tried" if len(errors) < len(self.nodes) else ""
        raise self._unreachable(errors, note)

    def _unreachable(self, errors: Sequence[CoordinationError], note: str = "") -> NodeUnreachable:
        reasons = _summary(errors) + note
        if self.target.context is None:
            failure = NodeUnreachable(reasons + self.policy.advice)
        else:
            reasons += CONTEXT_ADVICE if self.policy.advice else ""
            failure = ContextUnreachable(f"cannot reach the cluster of the context {self.target.context!r}: {reasons}")
        failures = [error for error in errors if isinstance(error, NodeUnreachable)]
        failure.tls_faults = frozenset(fault for error in failures for fault in error.tls_faults)
        return failure

    def _use(self, node: Endpoint) -> None:
        previous, self._current, self._preferred = self._current, node, node
        if node != previous and previous in self._bad_entries:
            self._bad_entries.discard(previous)
            self._move_to(node)  # or the next command would try it first again
        if node != previous and previous not in self._reported:
            self._reported.add(previous)
            self.on_failover(f"the node at {previous.url} is unavailable; using {node.url}")

    def _avoid(self, node: Endpoint) -> None:
        if node == self._preferred:
            self._preferred = self.nodes[(self.nodes.index(node) + 1) % len(self.nodes)]

    def _send(
        self,
        node: Endpoint,
        method: str,
        path: str,
        data: bytes | None,
        headers: Mapping[str, str],
        wait: float = 0.0,
        *,
        new: bool = False,
    ) -> JsonObject:
        """Send a request once. Raises _Stale only if the connection need not be `new`."""
        policy, write = self.policy, method != "GET"
        silence = (policy.write if write else policy.read) + wait
        self._check_interrupted()  # also while no node is reachable
        connection = self._take(node, new=new)
        sock = self._socket = connection.sock
        reusable = False
        try:
            self._check_interrupted()
            sock.settimeout(silence)
            with nullcontext() if policy.transfer is None else time_limit(sock, silence + policy.transfer):
                status, body = exchange(connection, method, path, headers, data)
            reusable = True
        except NETWORK_ERRORS as error:
            self._check_interrupted()
            failure = _lost_write(node, error) if write else _no_response(node, error)
            if self._was_stale(connection, error) and not new:
                raise _Stale(failure) from None
            raise failure from None
        finally:
            self._socket = None  # from here on, `interrupt` cannot abort it
            if reusable and not self._interrupted:
                self._give_back(connection)
            else:
                connection.close()
        self._has_responded = True
        return _checked(node, status, body, write=write)

    def _connect(self, node: Endpoint, sock: socket.socket | None = None) -> http.client.HTTPConnection:
        handshake_seconds = self.policy.read if len(self.nodes) == 1 else 0.0  # or else another node may be faster
        try:
            connection = self.target.connect(node, self.policy.connect, handshake_seconds, sock)
        except NETWORK_ERRORS as error:
            if sock is not None or isinstance(error, TimeoutError):
                self._bad_entries.add(node)
            raise _no_connection(node, error) from None
        detect_dead_peer(connection.sock)
        return connection

    def _take(self, node: Endpoint, *, new: bool = False) -> http.client.HTTPConnection:
        return self.pool.take(node, partial(self._connect, node), new=new or not self.policy.keep_alive)

    def _was_stale(self, connection: http.client.HTTPConnection, error: Exception) -> bool:
        """After a timeout, another node is more promising than another connection."""
        prefers_failover = isinstance(error, TimeoutError) and error.errno is None and len(self.nodes) > 1
        return self.pool.was_stale(connection, error) and not prefers_failover

    def _give_back(self, connection: http.client.HTTPConnection) -> None:
        if self.policy.keep_alive:
            self.pool.give_back(connection)
        else:
            connection.close()

    def _check_interrupted(self) -> None:
        if self._interrupted:
            self._interrupted = False
            raise Interrupted

    def _headers(self, *, write: bool = False) -> dict[str, str]:
        headers = bearer(self.token)
        if self.policy.deadline is not None:
            headers["X-P2P-Deadline-Ms"] = str(int(self.policy.deadline * 1000))
        if write:
            headers |= {"Content-Type": "application/json"} | submitter.job_header_of(os.environ)
        return headers | submitter.header_of(os.environ)


def new_key() -> str:
    """A random idempotency key."""
    return secrets.token_hex(12)


def is_transient(error: Exception) -> bool:
    """Whether another node, or the same one later, may succeed."""
    return isinstance(error, NodeUnreachable | OutcomeUnknown) or getattr(error, "status", 0) in TRANSIENT


def concerns_another_node(error: Exception) -> bool:
    """Whether the responding node works, but cannot reach a job's node or the nodes that store its log."""
    return (
        isinstance(error, Refused) and error.status in (502, 503) and error.field in ("node", "attempt", "id", "port")
    )


def _is_node_specific(path: str) -> bool:
    route, _, query = path.partition("?")
    return route.startswith(NODE_SPECIFIC) or (route == "/clean" and "node" not in parse_qs(query))


def _is_verdict(error: CoordinationError) -> bool:
    return isinstance(error, InvalidInput) or (type(error) is Refused and error.status in VERDICTS)


def _may_be_unknown(error: CoordinationError) -> bool:
    if isinstance(error, NotANode) or not isinstance(error, Refused | InvalidInput):
        return False
    return node_release.may_be_unknown(error.status, error.field)


def _no_connection(node: Endpoint, error: Exception) -> NodeUnreachable:
    return unreachable(f"{_NO_CONNECTION}{node.url}", error)


def _summary(errors: Sequence[CoordinationError]) -> str:
    """Name each node once, and list together those that accept no connection for the same reason."""
    urls_by_reason: dict[str, list[str]] = {}
    others = []
    for text in dict.fromkeys(map(str, errors)):
        if text.startswith(_NO_CONNECTION):
            url, _, why = text.removeprefix(_NO_CONNECTION).partition(": ")
            urls_by_reason.setdefault(why, []).append(url)
        else:
            others.append(text)
    return "; ".join(others + [f"{_NO_CONNECTION}{', '.join(urls)}: {why}" for why, urls in urls_by_reason.items()])


def _lost_write(node: Endpoint, error: Exception) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"the connection to the node at {node.url} was lost after the request was sent ({reason(error)}): "
        "it may have been done"
    )


def _no_response(node: Endpoint, error: Exception) -> NodeUnreachable:
    return unreachable(f"the node at {node.url} does not respond", error)


def _checked(node: Endpoint, status: int, body: JsonObject | None, *, write: bool) -> JsonObject:
    """Return the body of a successful response, or raise the error that the response stands for."""
    if body is not None and status < 300:
        return body
    detail = f"the server at {node.url} is not a node of this kind (HTTP {status})"
    if write and (status == 502 or (status == 504 and body is None)):  # a proxy lost its connection to the node
        raise OutcomeUnknown(f"{(body or {}).get('detail', detail)}: it may have been done")
    if body is None:
        raise NotANode(status, detail)
    detail, field = str(body.get("detail") or f"HTTP {status}"), str(body.get("field") or "")
    if status in (400, 422) and field:
        raise InvalidInput(field, detail, status=status)
    raise OutcomeUnknown(detail) if status == 504 else Refused(status, detail, field=field)
