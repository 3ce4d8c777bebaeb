"""The backends of the operators' API: direct calls inside a node, and HTTP from any other process.

`OperationBackend.call(name, **arguments)` runs an operation of `coordination.operations`. A node installs the live
backend when it starts. Every other process calls the cluster that `coordination.http.target.resolve` finds.
"""

from __future__ import annotations

import asyncio
import ssl
import threading
import urllib.parse
from collections.abc import Callable, Coroutine
from functools import lru_cache
from typing import Any, Protocol

from coordination.answers import Answer
from coordination.http.connection import Connection, ConnectionPolicy, new_key
from coordination.http.target import Target, resolve, with_own_token

TIMEOUT_SECONDS, RESEND_SECONDS = 60.0, 30.0

# operation -> (method, path); a name in braces is an argument that becomes part of the path
ROUTES: dict[str, tuple[str, str]] = {
    "status": ("GET", "/status"),
    "queue_status": ("GET", "/work_queue_status"),
    "assignment_status": ("GET", "/work_assignment_status"),
    "history": ("GET", "/work_queue/history"),
    "stuck": ("GET", "/work_queue/stuck"),
    "failures": ("GET", "/work_queue/failures"),
    "reasons": ("GET", "/work_queue/reasons"),
    "job": ("GET", "/jobs/{id}"),
    "list_jobs": ("GET", "/jobs"),
    "submit": ("POST", "/jobs"),
    "cancel": ("POST", "/jobs/{id}/cancel"),
    "release": ("POST", "/jobs/{id}/release"),
    "retry": ("POST", "/jobs/{id}/retry"),
    "retry_failed": ("POST", "/work_queue/retry_failed"),
    "schedules": ("GET", "/schedules"),
    "schedule": ("GET", "/schedules/{name}"),
    "put_schedule": ("POST", "/schedules"),
    "drop_schedule": ("DELETE", "/schedules/{name}"),
    "clear": ("POST", "/work_queue/clear"),
    "purge_failed": ("POST", "/work_queue/purge_failed"),
    "clear_inactive_workers": ("POST", "/work_queue/clear_inactive_workers"),
    "release_stuck": ("POST", "/work_queue/release_stuck"),
    "populator": ("GET", "/populator"),
    "populate": ("POST", "/populator/populate"),
    "daemons": ("GET", "/daemons"),
    "daemon_restart": ("POST", "/daemons/{type}/restart"),
    "daemon_start": ("POST", "/daemons/{type}/start"),
    "daemon_stop": ("POST", "/daemons/{type}/stop"),
    "raise_alert": ("POST", "/alerts"),
    "clear_alert": ("POST", "/alerts/clear"),
}


READ_OPERATIONS = frozenset(name for name, (method, _) in ROUTES.items() if method == "GET")
NODE_OPERATIONS = frozenset({"status", "daemons", "daemon_restart", "daemon_start", "daemon_stop"})


class OperationBackend(Protocol):
    """Runs one operation, blocking until it is done, and returns its JSON result."""

    def call(self, operation: str, **arguments: Any) -> Answer: ...


class LiveBackend:
    """Runs operations in this process. Each call uses a short-lived event loop in its own thread, so that a call from
    the node's event loop cannot deadlock.

    `elsewhere(operation)` returns the leader's backend if this node cannot run the operation itself, and None
    otherwise. It may raise Refused (503).
    """

    def __init__(
        self, operations: Any, *, elsewhere: Callable[[str], OperationBackend | None] = lambda operation: None
    ) -> None:
        self._operations, self._elsewhere = operations, elsewhere

    def call(self, operation: str, **arguments: Any) -> Answer:
        remote = self._elsewhere(operation)
        if remote is not None:
            return remote.call(operation, **arguments)
        method: Callable[..., Coroutine[Any, Any, dict[str, Any]]] = getattr(self._operations, operation)
        outcome: list[Any] = []

        def run() -> None:
            try:
                outcome.append(asyncio.run(method(**arguments)))
            except BaseException as error:
                outcome.append(error)

        thread = threading.Thread(target=run, name=f"operators-{operation}")
        thread.start()
        thread.join()
        if isinstance(outcome[0], BaseException):
            raise outcome[0]
        return Answer(outcome[0])


class HttpBackend:
    """Calls the HTTP API of a client's `Target`, or of the peer at `url` with a node's `token` and `tls`.
    NODE_OPERATIONS go to the first URL only. An idempotent write whose outcome is unknown is resent for `resend`
    seconds."""

    def __init__(
        self, url: str | Target, token: str | None = None, *, tls: ssl.SSLContext | None = None, resend: float = 0.0
    ) -> None:
        policy = ConnectionPolicy(
            read=TIMEOUT_SECONDS, write=TIMEOUT_SECONDS, retry=0.0, resend=resend, keep_alive=False
        )
        target = url if isinstance(url, Target) else Target((url,), token, tls)
        self._connection = Connection(target, policy=policy)

    def call(self, operation: str, **arguments: Any) -> Answer:
        """Raises NodeUnreachable, InvalidInput, Refused or OutcomeUnknown."""
        method, path = ROUTES[operation]
        key = arguments.pop("key", None) or new_key() if method == "POST" and path.startswith("/jobs") else None
        for name in ("id", "type", "name"):
            if f"{{{name}}}" in path:
                path = path.replace(f"{{{name}}}", urllib.parse.quote(str(arguments.pop(name)), safe=""))
        if method == "GET" and (query := {name: value for name, value in arguments.items() if value is not None}):
            path += f"?{urllib.parse.urlencode(query)}"
        body = arguments.get("body", arguments)
        return Answer(self._connection.request(method, path, body, key=key, pinned=operation in NODE_OPERATIONS))


def on_loop(loop: asyncio.AbstractEventLoop | None) -> bool:
    """Whether the caller runs inside this event loop."""
    try:
        return asyncio.get_running_loop() is loop
    except RuntimeError:
        return False


_live: OperationBackend | None = None


def set_live(backend: OperationBackend | None) -> None:
    """Sets the backend of this process. The node calls this at its start and at its stop."""
    global _live  # noqa: PLW0603 - the one documented singleton behind get_work_queue() and its siblings
    _live = backend


def is_live() -> bool:
    """Whether this process is a node."""
    return _live is not None


def backend() -> OperationBackend:
    """The backend to use: the live objects inside a node, else the cluster of the variables or the context."""
    if _live is not None:
        return _live
    return _http_backend(with_own_token(resolve()))


@lru_cache(maxsize=1)
def _http_backend(target: Target) -> HttpBackend:
    """Cached for each set of settings, so that later calls skip a node that is down."""
    return HttpBackend(target, resend=RESEND_SECONDS)
