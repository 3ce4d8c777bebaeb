"""The servers through which the API server and the stand-in's Pods reach each other."""

from __future__ import annotations

import contextlib
import http.server
import select
import socket
import socketserver
import ssl
import urllib.parse
from collections.abc import Callable
from typing import Any

from tests.kubernetes.control_plane import ControlPlane


def log_server(plane: ControlPlane, log_of: Callable[[str], str]) -> http.server.HTTPServer:
    """Serves ``/containerLogs/NAMESPACE/POD/CONTAINER``, to which the API server forwards ``kubectl logs``."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urllib.parse.urlsplit(self.path)
            tail = int(dict(urllib.parse.parse_qsl(url.query)).get("tailLines", 0))
            self.send_response(200)
            self.end_headers()
            self.wfile.write("".join(log_of(url.path.split("/")[3]).splitlines(True)[-tail:]).encode())

        def log_message(self, *_: Any) -> None:
            pass

    server, tls = http.server.HTTPServer(("127.0.0.1", 0), Handler), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(*plane.authority.issue("kubelet"))
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    return server


def api_relay(plane: ControlPlane, address: str) -> socketserver.TCPServer:
    """Stands in for the Service `kubernetes`, because the API server listens only on loopback."""

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", plane.port)) as server:
                other = {self.request: server, server: self.request}
                while data := (source := select.select(other, [], [])[0][0]).recv(1 << 16):
                    other[source].sendall(data)

    relay = socketserver.ThreadingTCPServer((address, plane.port), Handler)
    relay.daemon_threads = True  # a Pod that is killed may not close its connection
    return relay
