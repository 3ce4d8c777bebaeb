"""Accepts TLS and plain HTTP on one port. `plain_http` then decides which plain requests are served.

The listener peeks at the first byte, which is 22 in a TLS handshake. Asyncio's own server drops a failed handshake
silently, while this one logs it with the peer's address and the cause.
"""

from __future__ import annotations

import asyncio
import contextlib
import logging
import socket
import ssl
from collections.abc import Callable

from coordination.retries import STEADY
from p2p.system.tasks import cancel_all
from p2p.system.tls import describe_error

log = logging.getLogger(__name__)

HANDSHAKE = 22  # RFC 8446 §5.1: the type of the first record
FIRST_BYTE_SECONDS = 10.0  # shorter than aiohttp's idle timeout, which applies after the handshake
HANDSHAKE_SECONDS = 20.0  # longer than a node waits for one (`p2p.cluster.slow_peers`)
MAX_HANDSHAKES = 512  # limit on concurrent handshakes; beyond it the oldest is closed


class TlsListener:
    """Accepts connections on the event loop. `new_protocol` creates the protocol of a connection, and
    `log_refusal` receives the cause and a message for each rejected connection."""

    def __init__(
        self,
        listener: socket.socket,
        new_protocol: Callable[[], asyncio.BaseProtocol],
        context: ssl.SSLContext,
        *,
        log_refusal: Callable[[str, str], None],
    ) -> None:
        self._listener, self._new_protocol = listener, new_protocol
        self._context, self._log_refusal = context, log_refusal
        self._loop = asyncio.get_running_loop()
        self._handshakes: dict[asyncio.Task[None], None] = {}  # the oldest first
        self._accepting: asyncio.Task[None] | None = None

    def open(self) -> None:
        self._listener.setblocking(False)
        self._accepting = asyncio.create_task(self._accept(), name="accept-tls")

    async def close(self) -> None:
        """Stops accepting. Connections that completed their handshake belong to the server and stay open."""
        await cancel_all([*self._handshakes, *([self._accepting] if self._accepting is not None else [])])
        self._listener.close()

    async def _accept(self) -> None:
        while True:
            try:
                connection, address = await self._loop.sock_accept(self._listener)
            except OSError as error:  # probably too many open files, which is temporary
                log.error("cannot accept connections: %s", error.strerror or error)
                await asyncio.sleep(STEADY.pause_seconds())
                continue
            if len(self._handshakes) >= MAX_HANDSHAKES:
                next(iter(self._handshakes)).cancel()
                self._log_refusal(
                    "crowded",
                    f"{MAX_HANDSHAKES} TLS handshakes are incomplete; the newest is from {_host_of(address)}",
                )
            task = asyncio.create_task(self._handshake(connection, _host_of(address)), name="meet-tls")
            self._handshakes[task] = None
            task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[None]) -> None:
        self._handshakes.pop(task, None)

    async def _handshake(self, connection: socket.socket, host: str) -> None:
        """Handles a connection until it is passed to the server or rejected."""
        connection.setblocking(False)
        is_tls = False
        try:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            async with asyncio.timeout(FIRST_BYTE_SECONDS):
                first = await self._peek(connection)
            is_tls = bool(first) and first[0] == HANDSHAKE
            if is_tls:
                await self._loop.connect_accepted_socket(
                    self._new_protocol, connection, ssl=self._context, ssl_handshake_timeout=HANDSHAKE_SECONDS
                )
                return
            if first:
                await self._loop.connect_accepted_socket(self._new_protocol, connection)
                return
        except ssl.SSLError as error:
            cause = describe_error(error)
            self._log_refusal(cause, f"refused {host}: {cause}")
        except (OSError, TimeoutError):
            # A connection without a first byte is a port scanner or a peer that died, and not worth a line in the log.
            # Python's own clients hang up without an alert if they do not trust the certificate.
            if is_tls:
                self._log_refusal(
                    "broken off",
                    f"{host} broke off the handshake: it timed out, or it does not trust this node's certificate",
                )
        except asyncio.CancelledError:
            connection.close()
            raise
        with contextlib.suppress(OSError):
            connection.close()

    async def _peek(self, connection: socket.socket) -> bytes:
        """Returns the first byte without consuming it, or nothing if the connection is closed."""
        ready = asyncio.Event()
        self._loop.add_reader(connection, ready.set)
        try:
            await ready.wait()
        finally:
            self._loop.remove_reader(connection)
        return connection.recv(1, socket.MSG_PEEK)


def _host_of(address: object) -> str:
    return str(address[0]) if isinstance(address, tuple) else str(address)
