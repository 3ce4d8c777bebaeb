"""``dashboard``: opens the web dashboard with the current login.

A relay serves the dashboard on loopback, so that a browser needs neither the cluster's CA nor the user's token.
Each request is passed to a node on a connection that the client has verified. The page holds a random key in place of
the token, and only a request with that key is given the token. Other users of this machine therefore get nothing from
the port, and the key is worthless once the command exits. The Host and Origin headers are passed on, so the node still
rejects the pages of other sites.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import select
import socket
import threading
from contextlib import suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler
from typing import Annotated, Any

import typer

from config import submitter
from coordination.errors import CoordinationError
from coordination.http.connection import Connection
from coordination.http.endpoint import bearer
from p2p.cli.call import Invocation, command
from p2p.cli.output import terminal
from p2p.cli.port_forward import HERE, listen

app = typer.Typer()
KEY_PREFIX = "relay_"  # the dashboard's account.js recognises it in the URL
CHUNK_BYTES = 64 << 10  # more than a TLS record, so that no data is left where select cannot see it
SILENCE_SECONDS = 60.0  # while a request is read or sent, or the browser does not read the response
_LENGTH = re.compile("[0-9]{1,6}")  # the dashboard sends only small forms


@command(app, "dashboard")
def dashboard(
    call: Invocation,
    port: Annotated[
        int | None, typer.Option("--port", min=1, max=65_535, help="Local port (default: any free port).")
    ] = None,
) -> None:
    """Print a link that opens the web dashboard, signed in as you.

    The command serves the dashboard on 127.0.0.1 until Ctrl-C. It verifies the nodes with the cluster's CA and adds
    your token, so the browser needs neither. Keep the link private, because it acts as you on this machine while the
    command runs. Without a token, the command prints the node's own URL and exits.
    """
    client = call.client()
    if client.get("/whoami")["via"] == "local" or client.connection.token is None:
        _print_link(call, f"{client.url}/dashboard")
        return
    relay = DashboardRelay(client.connection)
    with suppress(KeyboardInterrupt), listen(port, 0) as listener:
        _print_link(call, f"http://{HERE}:{listener.getsockname()[1]}/dashboard#{relay.key}")
        terminal.err("open this link in your browser; it works until Ctrl-C")
        relay.serve(listener)


def _print_link(call: Invocation, url: str) -> None:
    terminal.out(json.dumps({"url": url}) if call.as_json else url)


class DashboardRelay:
    """Passes a browser's requests to the nodes of `cluster`."""

    def __init__(self, cluster: Connection) -> None:
        self.cluster = cluster
        self.key = KEY_PREFIX + secrets.token_hex(16)

    def serve(self, listener: socket.socket) -> None:
        """Never returns."""
        while True:
            threading.Thread(target=self._handle, args=listener.accept(), daemon=True).start()

    def _handle(self, browser: socket.socket, address: Any) -> None:
        with browser, suppress(OSError):  # one side closed the connection
            _Connection(browser, address, self)  # type: ignore[arg-type]


class _Connection(BaseHTTPRequestHandler):
    """One connection of the browser, which has its own connection to a node."""

    server: DashboardRelay  # type: ignore[assignment]
    protocol_version = "HTTP/1.1"  # with a handshake for each request, the page would poll a distant node too rarely
    timeout = SILENCE_SECONDS
    disable_nagle_algorithm = True
    _node: HTTPConnection | None = None

    def finish(self) -> None:
        if self._node is not None:
            self._node.close()
        super().finish()

    def _relay(self) -> None:
        given, length = self.headers.get("Authorization", ""), self.headers.get("Content-Length", "0")
        has_key = secrets.compare_digest(given.encode(), f"Bearer {self.server.key}".encode())
        if not has_key and given.startswith(f"Bearer {KEY_PREFIX}"):
            self._reject(
                401, "the link is from an earlier run of p2pctl cluster dashboard; open the one that it printed last"
            )
        elif "Transfer-Encoding" in self.headers or not _LENGTH.fullmatch(length):
            self._reject(400, "a body needs a Content-Length, and must be smaller than 1 MB")
        else:
            self._send(self._head(has_key=has_key) + self.rfile.read(int(length)))

    do_GET = do_POST = do_DELETE = _relay

    def _head(self, *, has_key: bool) -> bytes:
        # With Via, a node on this machine does not trust the request for coming from loopback.
        ours = {"Via": "1.1 p2pctl"}
        if has_key:
            ours |= bearer(self.server.cluster.token) | submitter.header_of(os.environ)
        replaced = {name.lower() for name in ours}
        headers = [
            *((name, text) for name, text in self.headers.items() if name.lower() not in replaced),
            *ours.items(),
        ]
        lines = [f"{self.command} {self.path} HTTP/1.1", *(f"{name}: {text}" for name, text in headers), "", ""]
        return "\r\n".join(lines).encode("latin-1")

    def _send(self, request: bytes) -> None:
        """Copies the response unchanged, until the browser sends its next request or either side closes."""
        try:
            self._node = self._node or self.server.cluster.connect()
        except CoordinationError as error:
            self.close_connection = True
            if self.path == "/dashboard":  # for other requests, no response makes the page report the outage
                self._reject(502, str(error))
            return
        node = self._node.sock
        node.settimeout(SILENCE_SECONDS)
        node.sendall(request)
        while self.connection not in select.select([self.connection, node], [], [])[0]:
            if not (chunk := node.recv(CHUNK_BYTES)):
                self.close_connection = True
                return
            self.connection.sendall(chunk)

    def _reject(self, status: int, detail: str) -> None:
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Connection", "close")
        self.end_headers()
        self.wfile.write(json.dumps({"status": status, "detail": detail}).encode())

    def log_message(self, *_: Any) -> None:
        """Requests are not logged."""
