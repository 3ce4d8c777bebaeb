"""HTTP requests to this host's node, over TLS if the cluster has its own CA."""

from __future__ import annotations

import contextlib
import http.client
import json
import signal
import ssl
import time
from pathlib import Path
from typing import Any

from p2p.deploy.onhost import processes
from p2p.deploy.onhost.local_host import LocalHost
from p2p.deploy.onhost.protocol import JsonObject, OrderError
from p2p.deploy.onhost.token import in_use

NO_RESPONSE = "it does not respond"
ALL_AT_ONCE = (
    "restart all nodes together, while their jobs keep running: p2pctl fleet down --keep-jobs, then p2pctl fleet up"
)


class TlsConnectionError(OSError):
    """A TLS connection failed."""


def request(
    host: LocalHost, method: str, path: str, body: Any = None, seconds: float = 10.0, token: str | None = None
) -> tuple[int, Any]:
    """The status and the JSON of the node's response. `token` defaults to the cluster's. Raises OSError, TlsError."""
    headers = {"Accept": "application/json", **host.headers}
    if token := token or in_use(host):
        headers["Authorization"] = f"Bearer {token}"
    raw = None
    if method != "GET":
        headers["Content-Type"] = "application/json"
        raw = json.dumps(body or {})
    address, ca = (host.address, host.port), host.ca
    connection = (
        http.client.HTTPConnection(*address, timeout=seconds)
        if ca is None
        else http.client.HTTPSConnection(*address, timeout=seconds, context=_tls_context(ca))
    )
    try:
        connection.request(method, path, body=raw, headers=headers)
        response = connection.getresponse()
        return response.status, json.loads(response.read() or b"null")
    except ssl.SSLCertVerificationError as error:
        raise TlsConnectionError(f"its certificate is rejected: {error.verify_message}") from None
    except ssl.SSLError as error:
        raise TlsConnectionError(f"the TLS handshake failed: {error.reason}") from None
    except (http.client.HTTPException, ValueError) as error:
        raise OSError(f"invalid response: {error or type(error).__name__}") from None
    finally:
        connection.close()


def _tls_context(ca: Path) -> ssl.SSLContext:
    """Trusts certificates of this CA under any name, as nodes do (decision 0022). Raises OSError."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.load_verify_locations(ca)
    return context


def get_page(host: LocalHost, path: str) -> Any:
    """The JSON response of an endpoint, or None unless the status is 200."""
    with contextlib.suppress(OSError):
        status, body = request(host, "GET", path, seconds=5.0)
        return body if status == 200 else None
    return None


def readiness(host: LocalHost) -> JsonObject:
    """``{"ready": bool, "reason": why not}``."""
    try:
        status, body = request(host, "GET", "/ready", seconds=5.0)
    except TlsConnectionError as error:
        return {"ready": False, "reason": str(error)}
    except OSError:
        return {"ready": False, "reason": NO_RESPONSE}
    body = body if isinstance(body, dict) else {}
    return {"ready": status == 200, "reason": body.get("reason") or body.get("detail")}


def is_in_clear(host: LocalHost) -> bool:
    """Whether the running node is one of 0.6.0 without TLS, which has no CA to serve."""
    connection = http.client.HTTPConnection(host.address, host.port, timeout=5.0)
    with contextlib.suppress(OSError, http.client.HTTPException), contextlib.closing(connection):
        connection.request("GET", "/ca.pem")
        return connection.getresponse().status == http.client.NOT_FOUND
    return False


def ask(host: LocalHost, method: str, path: str, body: Any, within: float, token: str | None = None) -> JsonObject:
    """Forwards a request to the node, but only if it runs: another program on the port must not get the token."""
    if processes.lock_holder(host.data / "node.lock") is None:
        raise OrderError("its node is not running")
    try:
        status, response = request(host, method, path, body, within, token=token)
    except OSError as error:
        raise OrderError(f"its node does not respond: {error.strerror or error}") from None
    return {"status": status, "body": response}


def shut_down(host: LocalHost) -> None:
    """Requests a shutdown over HTTP and waits up to 15 s. A service manager's SIGTERM would drain a spot node."""
    lock = host.data / "node.lock"
    pid = processes.lock_holder(lock)
    if pid is None:
        return
    try:
        status, _ = request(host, "POST", "/admin/shutdown", {}, seconds=5.0)
    except OSError:  # starting, hung or already gone
        processes.send_signal(pid, signal.SIGINT)
        return
    if status != http.client.OK:
        processes.send_signal(pid, signal.SIGINT)
    until = time.monotonic() + 15.0
    while processes.lock_holder(lock) == pid and time.monotonic() < until:
        time.sleep(processes.POLL_SECONDS)
