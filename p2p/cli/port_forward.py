"""Forwards the connections of this user and root to a port of a job."""

from __future__ import annotations

import select
import socket
import sys
import threading
from collections.abc import Callable
from contextlib import suppress

from coordination.http.endpoint import NETWORK_ERRORS, abort
from coordination.http.link import LinkBroken, LinkRefused
from coordination.http.local_accounts import why_not_served
from coordination.http.ports import JobPort, PortLink
from p2p.cli.client import CliClient
from p2p.cli.output import terminal
from p2p.system.errors import CliError, Usage

HERE = "127.0.0.1"
CHUNK_BYTES = 64 << 10


def listen(port: int | None, preferred: int) -> socket.socket:
    """Listen on loopback: on `port` if given, else on `preferred` if it is free, else on any port. Raises Usage."""
    try:
        return socket.create_server((HERE, port or preferred))
    except OSError as error:
        if port is not None:
            raise Usage(f"port {port} here: {error.strerror}") from None
        return socket.create_server((HERE, 0))


def accept(listener: socket.socket) -> socket.socket:
    """The next connection of this user or root. Others are closed, because they would use this user's login."""
    while True:
        ours, _ = listener.accept()
        if not (why := why_not_served(ours)):
            return ours
        ours.close()
        terminal.err(f"p2pctl: {why}")


def serve(client: CliClient, listener: socket.socket, find: Callable[[], JobPort], say: Callable[[str], None]) -> None:
    """Forward each connection to the job's current location, which `find` returns. Never returns."""
    while True:
        threading.Thread(target=carry, args=(client, accept(listener), find, say), daemon=True).start()


def carry(client: CliClient, ours: socket.socket, find: Callable[[], JobPort], say: Callable[[str], None]) -> None:
    """Forward one connection until either side closes it."""
    with ours:
        try:
            relay(client, ours, find())
        except CliError as error:
            say(error.sentence)


def relay(
    client: CliClient,
    ours: socket.socket,
    target: JobPort,
    on_open: Callable[[Callable[[], None]], None] = lambda abort: None,
) -> None:
    """Connect to the target, and copy data until either side closes. `on_open` receives a function with which another
    thread can abort the connection. Raises CliError if the target cannot be reached, and has read nothing then."""
    link = PortLink(client.connection.port_address(), target)
    with (
        suppress(*NETWORK_ERRORS),  # one side closed the connection
        client.stream(link.path) as answer,
        socket.fromfd(answer.fileno(), socket.AF_INET, socket.SOCK_STREAM) as theirs,
    ):

        def abort_both() -> None:
            link.end()
            abort(ours)
            abort(theirs)

        on_open(abort_both)
        threading.Thread(target=_send, args=(link, ours), daemon=True).start()
        try:
            while chunk := answer.read1(CHUNK_BYTES):
                ours.sendall(chunk)
        except NETWORK_ERRORS:
            abort_both()  # closing `ours` would not reach an idle program while `_send` waits for its data
            raise
        ours.shutdown(socket.SHUT_WR)


def has_hung_up(ours: socket.socket) -> bool:
    """Whether the local program has closed a connection whose data is still unread. Only Linux can tell."""
    if sys.platform != "linux" or not hasattr(select, "POLLRDHUP"):
        return False
    poll = select.poll()
    poll.register(ours, select.POLLRDHUP)
    return bool(poll.poll(0))


def _send(link: PortLink, ours: socket.socket) -> None:
    """Send local data to the job until the end of the stream."""
    try:
        while chunk := ours.recv(CHUNK_BYTES):
            link.send(chunk, retry=True)
        link.send(b"", retry=True)
    except (OSError, LinkBroken, LinkRefused):
        with suppress(OSError):
            ours.shutdown(socket.SHUT_RDWR)  # data was lost, so the stream cannot continue
    finally:
        link.close()
