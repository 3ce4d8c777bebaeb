"""Connects the members of a gang to the guardian of rank 0, at the port that its node has reserved.

A member connects and names its job. The response, a line of JSON, describes how to join the engine. The connection then
stays open. The line ``over`` means that the driver has exited, and a close without it means that rank 0 is gone.

The connection uses mutual TLS (`credentials`).
"""

from __future__ import annotations

import contextlib
import json
import socket
import time
from ipaddress import ip_address
from typing import Any, Self

from p2p.features.engines.credentials import meeting_context
from p2p.features.engines.job import EngineMember

EVERYWHERE = "0.0.0.0"  # noqa: S104 - only where rank 0 is known by an address that its machine does not have
OVER = b"over\n"
LONGEST_LINE = 1 << 16
HELLO_SECONDS = 10.0
AGAIN_SECONDS = 0.2


class Door:
    """The listener of rank 0. `host` is the address at which its engine should listen."""

    def __init__(self, member: EngineMember) -> None:
        self._greeting = _greeting(member)
        self._inside: list[socket.socket] = []
        self._dismissed = False
        self.listener: socket.socket | None = None
        self.host = member.address
        self._tls = meeting_context(member.key, server=True) if member.size > 1 else None
        if member.size > 1:
            self.listener = listen(member)
            self.host = self.listener.getsockname()[0]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.dismiss()
        for connection in self._inside:
            connection.close()
        if self.listener is not None:
            self.listener.close()

    def dismiss(self) -> list[int]:
        """Notifies all members, once, that the driver has exited. Returns a file descriptor for each, which becomes
        readable when that member has stopped its worker."""
        if not self._dismissed:
            self._dismissed = True
            for connection in self._inside:
                with contextlib.suppress(OSError):
                    connection.sendall(OVER)
        return [connection.fileno() for connection in self._inside]

    def admit(self, welcome: dict[str, Any]) -> bool:
        """Accepts one connection, and returns whether it is a member of this attempt."""
        assert self.listener is not None and self._tls is not None
        connection, _ = self.listener.accept()
        connection.settimeout(HELLO_SECONDS)
        with contextlib.suppress(OSError):
            connection = self._tls.wrap_socket(connection, server_side=True)
            if _line(connection) == self._greeting:
                connection.sendall(json.dumps(welcome).encode() + b"\n")
                self._inside.append(connection)
                return True
        connection.close()
        return False


def listen(member: EngineMember) -> socket.socket:
    """Listen at the address of rank 0. Listen on all addresses if that is not one of this machine (a cloud's public
    address), or is the host's own name, which Debian and Ubuntu resolve to 127.0.1.1."""
    for host in (member.address, EVERYWHERE):
        with contextlib.suppress(OSError):
            family, _, _, _, address = socket.getaddrinfo(host, member.port, type=socket.SOCK_STREAM)[0]
            if member.on_loopback or not ip_address(address[0]).is_loopback:
                return socket.create_server((host, member.port), family=family, backlog=128)
    raise ConnectionError(f"rank 0 cannot listen at port {member.port}")


def knock(member: EngineMember) -> tuple[socket.socket, dict[str, Any]]:
    """Connects to rank 0 and returns the welcome. Retries forever: the queue stops this process if rank 0 never
    starts."""
    tls = meeting_context(member.key, server=False)
    while True:
        with contextlib.suppress(OSError):
            connection = socket.create_connection((member.address, member.port), timeout=HELLO_SECONDS)
            connection.settimeout(None)
            keep_alive(connection, idle_seconds=10, interval_seconds=5, probes=3)  # detects a vanished machine in 25 s
            connection = tls.wrap_socket(connection)
            connection.sendall(_greeting(member))
            if line := _line(connection):
                return connection, json.loads(line)
            connection.close()
        time.sleep(AGAIN_SECONDS)


def keep_alive(connection: socket.socket, *, idle_seconds: int, interval_seconds: int, probes: int) -> None:
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, idle_seconds)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval_seconds)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, probes)


def is_over(connection: socket.socket) -> bool:
    """Blocks, then returns True if the driver has exited, or False if rank 0 is gone."""
    try:
        return _line(connection) == OVER
    except OSError:
        return False


def _greeting(member: EngineMember) -> bytes:
    return json.dumps([member.job, member.attempt]).encode() + b"\n"


def _line(connection: socket.socket) -> bytes:
    """The next line, with its newline. Empty if the peer closes first."""
    line = b""
    while not line.endswith(b"\n") and len(line) < LONGEST_LINE:
        if not (more := connection.recv(1)):
            return b""
        line += more
    return line
